//! Fails a run if a node leaves a request unanswered, although nothing keeps it from answering.
//!
//! An error is an answer too, so neither partitions nor failed peers are an excuse. A pause of the node is, and so is a
//! disk that is slow or hangs, because a leader waits for it.

use std::sync::{Arc, Weak};

use anyhow::anyhow;

use super::{Inbox, REQUEST_TIMEOUT_MS};
use crate::machine::Node;
use crate::world::World;

/// The time that a node has for its answer, not counting the time for which it is excused.
const ANSWER_MS: u64 = 15_000;
/// The creation or update of a stream waits for the catalog first, and then for the stream's leader.
const STREAM_CHANGE_MS: u64 = 25_000;
const STEP_MS: u64 = 250;
const SLOW_FSYNC_MS: u64 = 200;

/// The process at the other end of a connection.
#[derive(Clone)]
pub(super) struct Server {
    pub(super) host: usize,
    world: Weak<World>,
    node: Weak<Node>,
}

impl Server {
    pub(super) fn on(world: &Weak<World>, host: usize) -> Self {
        let node = world.upgrade().and_then(|world| world.node(host));
        Self { host, world: Weak::clone(world), node: node.as_ref().map_or_else(Weak::new, Arc::downgrade) }
    }

    /// `None` if the process has ended.
    fn is_excused(&self) -> Option<bool> {
        let world = self.world.upgrade()?;
        let node = world.node(self.host).filter(|node| self.node.ptr_eq(&Arc::downgrade(node)))?;
        let is_slow = |host: usize| {
            let sync_ms = world.host(host).sync_ms;
            sync_ms >= SLOW_FSYNC_MS || world.node(host).is_some_and(|node| node.process.is_disk_hung())
        };
        Some(!node.process.is_running() || world.hosts().any(is_slow))
    }

    /// Keeps waiting for the answer to a request that its client has given up.
    pub(super) async fn await_overdue(self, subject: String, mut inbox: Inbox) {
        let changes_stream = ["CREATE", "UPDATE"].iter().any(|it| subject.starts_with(&format!("$JS.API.STREAM.{it}")));
        let (mut waited_ms, limit_ms) = (REQUEST_TIMEOUT_MS, if changes_stream { STREAM_CHANGE_MS } else { ANSWER_MS });
        while waited_ms < limit_ms {
            let is_over = inbox.next(STEP_MS).await.is_some() || inbox.is_closed();
            let Some(is_excused) = self.is_excused().filter(|_| !is_over) else { return };
            waited_ms += if is_excused { 0 } else { STEP_MS };
        }
        if let Some(world) = self.world.upgrade() {
            world.journal.check(Err(anyhow!("n{} has not answered {subject} within {limit_ms} ms", self.host)));
        }
    }
}
