//! Copies a stream's record of losses, and their acceptance, to all of its replicas.
//!
//! The record is not in the Raft log, so replicas exchange it directly, whoever leads. One that has a record sends it
//! to each member until that member has saved it, and starts again when the record changes or the replica reopens.
//! Records only [merge](Losses::merge), so neither order nor repetition matters. An accepted loss stays in the record
//! and is copied too, which keeps an outdated copy from reviving it. A stream without a record copies nothing.
//!
//! A node that no longer hosts the stream keeps its record until a replica has saved it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use headwater_core::ids::{NodeId, RaftNodeId, StreamId};
use headwater_core::loss::Losses;
use headwater_storage::{FileError, loss_file};
use tokio::time::Instant;

use super::Driver;
use crate::inquiry::Inquiry;
use crate::machine::Machine;
use crate::ports::Env;

/// The least time between two attempts to reach the members that lack the record.
const RETRY: Duration = Duration::from_secs(1);

/// Which members have this replica's record.
#[derive(Default)]
pub(super) struct LossCopies {
    losses: Losses,
    saved_by: BTreeSet<RaftNodeId>,
    tried_at: Option<Instant>,
}

impl Driver {
    /// Runs [`copy_losses`](Self::copy_losses) in the background, unless it is running or has just run.
    pub(super) fn copy_losses_later(self: &Arc<Self>) {
        let Ok(mut copies) = self.loss_copies.try_lock() else { return };
        if copies.tried_at.is_none_or(|at| at.elapsed() >= RETRY) {
            copies.tried_at = Some(Instant::now());
            let this = Arc::clone(self);
            self.spawn(async move {
                this.copy_losses().await;
            });
        }
    }

    /// Sends the record once to each member that lacks it, and adopts the records that they answer with. False
    /// while this replica may have the only copy.
    pub(crate) async fn copy_losses(self: &Arc<Self>) -> bool {
        let (env, stream) = (&*self.env, self.spec.stream);
        let mut copies = self.loss_copies.lock().await;
        let losses = self.read(Machine::current_losses);
        if copies.losses != losses {
            copies.losses = losses;
            copies.saved_by.clear();
        }
        let mut lacking = other_members(env, stream);
        // A later group of an in-memory stream may have started empty, and the record would not apply to it.
        if env.is_in_memory() && env.entry(stream).is_none_or(|entry| entry.group != self.spec.group) {
            return true;
        }
        lacking.retain(|(_, member)| !copies.losses.is_empty() && !copies.saved_by.contains(member));
        let answers = join_all(lacking.iter().map(|to| send(env, stream, *to, &copies.losses))).await;
        for ((_, member), answer) in lacking.into_iter().zip(answers) {
            if let Some(theirs) = answer {
                copies.saved_by.insert(member);
                self.adopt_losses(theirs).await;
            }
        }
        copies.losses.is_empty() || !copies.saved_by.is_empty()
    }

    /// Adopts the records of the members that answer, without waiting for them to send their copies.
    pub(super) async fn fetch_losses(self: &Arc<Self>) {
        let (env, stream, none) = (&*self.env, self.spec.stream, Losses::default());
        let answers = join_all(other_members(env, stream).into_iter().map(|to| send(env, stream, to, &none))).await;
        for theirs in answers.into_iter().flatten() {
            self.adopt_losses(theirs).await;
        }
    }

    /// Merges another replica's record into this one. Returns the result once it is on disk, and `None` if it is not.
    pub(crate) async fn adopt_losses(self: &Arc<Self>, theirs: Losses) -> Option<Losses> {
        let (this, in_use) = (Arc::clone(self), self.turn(|machine, _| machine.adopt_losses(theirs))?);
        let save = move |_: &Arc<Env>| {
            let saved = this.save_losses();
            drop(in_use);
            saved
        };
        self.env.blocking(save).await.ok()?;
        Some(self.read(Machine::current_losses))
    }
}

/// Sends the record that a former replica has left on this node to the stream's members. True if it may be deleted,
/// because one of them has saved it or there is nothing to save.
pub(crate) async fn pass_on_losses(env: &Arc<Env>, stream: StreamId) -> bool {
    match env.blocking(move |env| loss_file::load(&*env.disk, &env.node.store_dir, stream)).await {
        Ok(losses) if losses.is_empty() => true,
        Ok(losses) => {
            let answers = join_all(other_members(env, stream).into_iter().map(|to| send(env, stream, to, &losses)));
            answers.await.iter().any(Option::is_some)
        }
        Err(FileError::Io { .. }) => false,
        Err(error) => {
            tracing::error!(%stream, %error, "the record of earlier losses cannot be read");
            true
        }
    }
}

/// The stream's members on other nodes, each after its node.
fn other_members(env: &Env, stream: StreamId) -> Vec<(NodeId, RaftNodeId)> {
    env.read_catalog(|catalog| {
        let Some(entry) = catalog.stream(stream) else { return Vec::new() };
        let members = entry.members().map(|member| (entry.node_of(member), member.raft_id));
        members.filter(|(node, _)| *node != env.own_id()).collect()
    })
}

/// Returns the member's record once it has saved `losses`. An older build answers with its standing, which is no list.
async fn send(env: &Env, stream: StreamId, (node, member): (NodeId, RaftNodeId), losses: &Losses) -> Option<Losses> {
    let answer = env.inquire(node, stream, member, Inquiry::Losses(losses.clone())).await?;
    serde_json::from_slice(&answer).ok()
}
