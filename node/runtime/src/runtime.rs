//! Tokio's runtimes. A simulation has only one, so a handle also names the simulated thread that it stands for.

pub use tokio::runtime::*;
use tokio::task::JoinHandle;

use crate::sim::{self, OnThread};

/// See [`tokio::runtime::Handle`].
#[derive(Clone, Debug, derive_more::Deref)]
pub struct Handle {
    #[deref]
    runtime: tokio::runtime::Handle,
    thread: Option<usize>,
}

impl Handle {
    #[must_use]
    pub fn current() -> Self {
        Self { runtime: tokio::runtime::Handle::current(), thread: sim::thread() }
    }

    /// A handle to a simulated data thread.
    #[must_use]
    pub fn simulated(thread: usize) -> Self {
        Self { thread: Some(thread), ..Self::current() }
    }

    pub fn enter(&self) -> (EnterGuard<'_>, OnThread) {
        (self.runtime.enter(), OnThread::enter(self.thread))
    }

    pub fn spawn<F>(&self, future: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let _entered = self.enter();
        crate::spawn(future)
    }

    pub fn spawn_blocking<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
        let _entered = self.enter();
        crate::task::spawn_blocking(job)
    }
}

impl From<tokio::runtime::Handle> for Handle {
    fn from(runtime: tokio::runtime::Handle) -> Self {
        Self { runtime, thread: None }
    }
}
