//! Typed helpers on top of the ports.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::future::join_all;
use headwater_core::catalog::{Catalog, StreamEntry};
use headwater_core::ids::{RaftNodeId, StreamId};
use headwater_core::rejoin::Standing;
use tokio::sync::oneshot;

use crate::inquiry::Inquiry;
use crate::ports::Env;

pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// The body of a peer message that consists of numbers.
pub(crate) fn encode_numbers<const N: usize>(numbers: [u64; N]) -> Bytes {
    numbers.map(u64::to_le_bytes).concat().into()
}

/// Reads the start of a body that [`encode_numbers`] wrote.
pub(crate) fn decode_numbers<const N: usize>(mut body: &[u8]) -> Option<[u64; N]> {
    (body.len() >= N * 8).then(|| std::array::from_fn(|_| body.get_u64_le()))
}

impl Env {
    pub(crate) fn read_catalog<T>(&self, read: impl FnOnce(&Catalog) -> T) -> T {
        let (mut read, mut result) = (Some(read), None);
        self.catalog.with(&mut |catalog| result = read.take().map(|read| read(catalog)));
        result.expect("the port calls back once")
    }

    pub(crate) fn entry(&self, stream: StreamId) -> Option<StreamEntry> {
        self.read_catalog(|catalog| catalog.stream(stream).cloned())
    }

    /// Whether these are the files and the log of streams that live in memory.
    pub(crate) fn is_in_memory(&self) -> bool {
        self.wal.withholds()
    }

    /// A stream's directory is named by its id, because names are reused.
    pub(crate) fn dir_of(&self, stream: StreamId) -> PathBuf {
        self.node.store_dir.join("streams").join(stream.to_string())
    }

    /// A new member id: not zero, and of at most 52 bits, so that it is exact as a JSON number.
    pub(crate) fn random_id(&self) -> RaftNodeId {
        RaftNodeId::new((self.host.random() >> 12) | 1)
    }

    pub(crate) fn spawn(&self, stream: StreamId, task: impl Future<Output = ()> + Send + 'static) {
        self.host.spawn(stream, Box::pin(task));
    }

    /// Runs work that waits for the disk on another thread.
    pub(crate) async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Arc<Self>) -> T + Send + 'static,
    ) -> T {
        let (env, (done, result)) = (Arc::clone(self), oneshot::channel());
        self.host.spawn_blocking(Box::new(move || {
            let _cancelled = done.send(work(&env));
        }));
        if let Ok(result) = result.await {
            return result;
        }
        // Work is dropped only when the process ends.
        std::future::pending().await
    }

    /// Sleeps, but not past shutdown.
    pub(crate) async fn pause(&self, time: Duration) {
        self.stopping.run_until_cancelled(tokio::time::sleep(time)).await;
    }

    /// Asks every other replica of a stream for its [`Standing`]: whether it is healthy, and where its log ends. A
    /// replica that does not answer maps to `None`.
    pub(crate) async fn ask_standings(
        &self,
        entry: &StreamEntry,
        own: RaftNodeId,
    ) -> BTreeMap<RaftNodeId, Option<Standing>> {
        let others = entry.members().filter(|replica| replica.raft_id != own);
        let answers = join_all(others.map(|replica| async {
            let answer = self.inquire(entry.node_of(replica), entry.id, replica.raft_id, Inquiry::Standing).await;
            (replica.raft_id, answer.and_then(|json| serde_json::from_slice::<Option<Standing>>(&json).ok()?))
        }));
        answers.await.into_iter().collect()
    }
}
