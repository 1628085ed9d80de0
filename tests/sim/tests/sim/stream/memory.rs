//! Samples and reads an in-memory stream's replicas for its audit.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use headwater_core::ids::{StreamSeq, Timestamp};
use headwater_core::stream::Records as _;
use headwater_raft::Role;
use headwater_replica::{Replica, View};

use super::Stream;
use crate::world::{HEAL_MS, name_of};

/// What a replica holds.
#[derive(PartialEq, Eq)]
pub(crate) struct Contents {
    pub(crate) created: Timestamp,
    /// The checksum of each payload, by sequence.
    pub(crate) messages: BTreeMap<u64, u32>,
    pub(crate) consumers: usize,
}

impl fmt::Display for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { created, messages, consumers } = self;
        let last = messages.keys().next_back();
        write!(f, "{} messages up to {last:?} and {consumers} consumers, created at {created}", messages.len())
    }
}

/// `None` if the replica stops first.
async fn read(replica: &Replica) -> Option<Result<Contents>> {
    let (mut messages, mut next) = (BTreeMap::new(), StreamSeq::FIRST);
    let mut read_on = |view: &View<'_>| -> Result<Option<Contents>> {
        for seq in view.state.live_from(next) {
            next = seq;
            if !view.store.is_ready(seq) {
                return Ok(None);
            }
            let record = view.store.record(seq)?.with_context(|| format!("message {seq} is missing"))?;
            messages.insert(seq.get(), crc32c::crc32c(record.payload()));
        }
        let (created, consumers) = (view.state.created(), view.state.consumers().len());
        Ok(Some(Contents { created, messages: std::mem::take(&mut messages), consumers }))
    };
    replica.read_in_slices(|view, _| read_on(view).transpose()).await
}

impl Stream {
    /// [`Stream::poll`] of an in-memory stream.
    pub(super) fn poll_memory(&self) -> Result<()> {
        for (host, replica) in self.replicas() {
            self.sample_memory(host, &replica).with_context(|| name_of(host))?;
        }
        self.audit.lock().memory.check_reported(self.world.now_ms())
    }

    fn sample_memory(&self, host: usize, replica: &Replica) -> Result<()> {
        let (spec, mut audit) = (replica.spec(), self.audit.lock());
        // I-4
        replica.watermarks().check()?;
        replica.read(|view| audit.memory.sampled(host, spec, view.state));
        if audit.memory.has_regrouped() {
            audit.memory.note_losses(replica.read(|view| view.state.created()), &replica.report().losses);
        }
        match replica.raft().map(|raft| raft.role_state()) {
            Some(raft_state) if raft_state.role == Role::Leader => audit.leads(spec, raft_state.term),
            _ => Ok(()),
        }
    }

    /// Whether the stream is healthy, and every replica has applied all that any of them has accepted.
    fn is_caught_up(&self) -> bool {
        let marks = self.replicas().map(|(_, replica)| replica.watermarks());
        self.is_healthy() && BTreeSet::from_iter(marks.flat_map(|marks| [marks.applied, marks.accepted])).len() == 1
    }

    /// Waits until an in-memory stream without load has caught up, and compares every replica with the audit.
    pub(crate) async fn contents(&self) -> Result<Contents> {
        let what = format!("every replica of {} is healthy and has caught up", self.name);
        self.world.until(HEAL_MS, &what, || self.is_caught_up()).await?;
        let mut all = Vec::new();
        for (host, replica) in self.replicas() {
            // The balancer can remove a replica meanwhile.
            let Some(found) = read(&replica).await.transpose().with_context(|| name_of(host))? else { continue };
            self.audit.lock().memory.check_messages(found.created, &found.messages).with_context(|| name_of(host))?;
            all.push(found);
        }
        all.into_iter().min_by_key(|found| found.messages.len()).context("every replica has stopped")
    }

    /// The last message shows whether the end of the stream was lost, because it then takes a sequence again.
    pub(crate) async fn audit_memory(self: &Arc<Self>) -> Result<()> {
        self.stop_load();
        if self.config().subjects.contains(&format!("{}.>", self.name)) {
            self.publish_now("c.last", 0).await?;
        }
        self.contents().await?;
        self.world.until(HEAL_MS, "the loss is reported", || !self.audit.lock().memory.awaits_report()).await?;
        let file = self.any_file();
        ensure!(file.is_none(), "a host has a file of this in-memory stream: {file:?}");
        Ok(())
    }
}
