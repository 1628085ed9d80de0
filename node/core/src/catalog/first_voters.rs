//! Keeps the voters that a stream was created with, in case its replicas change before its Raft group is bootstrapped.
//!
//! A group may be bootstrapped only with its *first voters*. Every member then writes the same first entry, and those
//! with empty logs cannot elect a leader once a majority has committed anything. New members take no part, so they
//! cannot outvote the ones that hold the data.

use std::collections::BTreeSet;

use super::Catalog;
use super::stream::StreamEntry;
use crate::format_level::FormatLevel;
use crate::ids::{RaftNodeId, StreamId};

impl Catalog {
    /// The first voters of a stream whose replicas have changed. `None` if its group is known to have been
    /// bootstrapped, or if the first change was made below format level 4.
    #[doc(hidden)]
    pub fn first_voters(&self, id: StreamId) -> Option<&BTreeSet<RaftNodeId>> {
        self.first_voters.get(&id)
    }

    /// The voters of a replicated stream whose replicas have never changed.
    pub(super) fn unchanged_voters(&self, id: StreamId) -> Option<BTreeSet<RaftNodeId>> {
        let stream = self.streams.get(&id).filter(|stream| stream.is_replicated() && !stream.replaced)?;
        Some(stream.replicas.iter().map(|replica| replica.raft_id).collect())
    }

    /// Updates the record after a command. `before` is what [`Self::unchanged_voters`] returned before that command.
    pub(super) fn track_first_voters(&mut self, id: StreamId, before: Option<BTreeSet<RaftNodeId>>) {
        if !self.streams.get(&id).is_some_and(needs_first_voters) {
            self.first_voters.remove(&id);
        } else if let Some(voters) = before.filter(|_| self.format_level >= FormatLevel::FIRST_VOTERS) {
            self.first_voters.insert(id, voters);
        }
    }
}

/// Only a leader promotes a member, and a later group is bootstrapped from one replica's data.
fn needs_first_voters(stream: &StreamEntry) -> bool {
    stream.replaced && stream.regrouped.is_none() && !stream.rejoined.values().any(|member| member.votes)
}
