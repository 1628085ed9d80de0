//! Helpers for tasks on a data thread: yielding, blocking work, waiting for a lease, shutdown and stall detection.

mod lease;
mod machine;
mod shared;
mod shutdown;
mod time_slice;
pub(crate) mod watchdog;

use futures::FutureExt as _;
use headwater_core::ids::RaftNodeId;
use tokio::task::JoinHandle;

pub(crate) use self::lease::confirm_lease;
pub use self::machine::Machine;
pub(crate) use self::shared::shared;
pub(crate) use self::shutdown::Shutdown;
pub(crate) use self::time_slice::{TimeSlice, join_sliced};

/// As [`tokio::spawn`], which is compiled four times for each type of future. Here all futures have one type.
pub(crate) fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task.boxed())
}

/// Runs disk IO or a long computation off the data thread.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let work = || {
        let result = work();
        headwater_host::memory::release_if_short();
        result
    };
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down and is about to drop this task too.
        Err(_cancelled) => std::future::pending().await,
    }
}

/// A new Raft id or incarnation. It has 52 bits, so it is exact as a JSON number, and is never 0.
pub(crate) fn random_id() -> RaftNodeId {
    RaftNodeId::new((rand::random::<u64>() >> 12) | 1)
}
