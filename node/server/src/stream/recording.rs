//! Tells a stream replica's [`Recorder`](super::recorder::Recorder) when a recovery begins and how it proceeds.

use headwater_core::catalog::{NodeName, StreamEntry};
use headwater_core::ids::{LogPosition, StreamId};
use headwater_core::recovery::Phase;
use headwater_crds::status::RecoveryCause;
use headwater_plan::wire::{Contents, ReplicaDetails};

use super::recorder::{Start, cause_of};
use super::replica::{Inner, StreamReplica};
use crate::node::Context;

/// Whether the catalog places a replica on a store that this node had before its current one.
pub(super) fn is_on_former_store(context: &Context, entry: &StreamEntry) -> bool {
    let here = entry.replica_on(&context.config.name);
    here.is_some_and(|replica| entry.incarnation_of(replica) != context.node_id)
}

/// Begins a repair if the replica takes the place of one on this node's former store. A replica of a new stream, or one
/// that moves here later, recovers from nothing. `is_new` says that this node has just learned of the stream.
pub(super) fn begin_if_store_replaced(context: &Context, entry: &StreamEntry, is_new: bool) {
    // The catalog may assign the replica to the new store before this node has a copy of the catalog.
    let is_reassigned = !context.last_run.known && entry.replaced && (is_new || !context.meta.replica.is_current());
    let had_store = || {
        let name = NodeName::new(&*context.config.name);
        context.meta.read(|c| c.node(&name).is_some_and(|node| !node.past.is_empty()))
    };
    let is_here = entry.replica_on(&context.config.name).is_some();
    if is_on_former_store(context, entry) || (is_here && is_reassigned && had_store()) {
        context.streams.recorder(entry.id).lock().begin(RecoveryCause::Repair, Start::of_process());
    }
}

/// The replica has files from the node's previous run.
pub(super) fn begin_restart(context: &Context, id: StreamId) {
    context.streams.recorder(id).lock().begin(cause_of(context.last_run.stop), Start::of_process());
}

/// The replica's files are corrupt.
pub(super) fn begin_repair(context: &Context, id: StreamId) {
    context.streams.recorder(id).lock().begin(RecoveryCause::Repair, Start::now());
}

impl StreamReplica {
    /// Counts an applied entry, and checks the async snapshot's digest at exactly its entry.
    pub(super) fn record_applied(&self, inner: &mut Inner, at: LogPosition, bytes: usize) {
        if inner.phase.is_recovered() {
            return;
        }
        self.recorder.lock().applied(at, if inner.leading.is_some() { 0 } else { bytes });
        if inner.flushing.mark().is_some_and(|mark| mark.at == at) {
            self.prove_snapshot(inner);
            if inner.failed.is_none() {
                self.recorder.lock().verified();
            }
        }
    }

    /// Ends the recovery, or begins a repair, as the phase says.
    pub(super) fn record_phase(&self, inner: &Inner) {
        match inner.phase.phase() {
            Phase::Recovered if inner.failed.is_none() => self.recorder.lock().finish(&self.spec.name),
            Phase::Repairing | Phase::Failed { .. } => self.recorder.lock().begin(RecoveryCause::Repair, Start::now()),
            _ => {}
        }
    }

    /// This replica's last recovery and counts, for `GET /v1/recovery`.
    pub(crate) fn details(&self) -> ReplicaDetails {
        let inner = self.lock();
        let state = &inner.state;
        let contents =
            Contents { messages: state.messages(), bytes: state.bytes(), consumers: state.consumers().len() as u64 };
        let last_recovery = self.recorder.lock().last();
        ReplicaDetails { last_recovery, contents: Some(contents) }
    }
}
