//! Tokio's tasks, which a simulator can suspend and kill.

use std::future::poll_fn;

use tokio::sync::oneshot;
pub use tokio::task::*;

use crate::runtime::Handle;
use crate::sim::{self, OnThread, Task};

/// See [`tokio::spawn`].
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    tokio::spawn(adopted(Box::pin(future)))
}

/// See [`tokio::task::spawn_blocking`].
pub fn spawn_blocking<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let Some(simulator) = sim::current() else { return tokio::task::spawn_blocking(job) };
    let (sender, output) = oneshot::channel();
    tokio::spawn(join(simulator.adopt(simulator.blocking(Box::new(move || drop(sender.send(job()))))), output))
}

/// See [`tokio::task::JoinSet`].
#[doc(hidden)]
#[derive(derive_more::Deref, derive_more::DerefMut)]
pub struct JoinSet<T>(tokio::task::JoinSet<T>);

impl<T: Send + 'static> JoinSet<T> {
    #[must_use]
    #[expect(clippy::new_without_default, reason = "only what the node uses is wrapped")]
    pub fn new() -> Self {
        Self(tokio::task::JoinSet::new())
    }

    pub fn spawn(&mut self, future: impl Future<Output = T> + Send + 'static) -> AbortHandle {
        self.0.spawn(adopted(Box::pin(future)))
    }

    pub fn spawn_on(&mut self, future: impl Future<Output = T> + Send + 'static, runtime: &Handle) -> AbortHandle {
        let _entered = runtime.enter();
        self.spawn(future)
    }
}

/// In a simulation, makes `future` a task of the calling process and of its calling thread.
fn adopted<T: Send + 'static>(mut future: Task<T>) -> Task<T> {
    let Some(simulator) = sim::current() else { return future };
    let ((sender, output), thread) = (oneshot::channel(), sim::thread());
    let on_thread = poll_fn(move |context| {
        let _thread = OnThread::enter(thread);
        future.as_mut().poll(context)
    });
    join(simulator.adopt(Box::pin(async move { drop(sender.send(on_thread.await)) })), output)
}

fn join<T: Send + 'static>(task: Task, output: oneshot::Receiver<T>) -> Task<T> {
    Box::pin(async move {
        task.await;
        match output.await {
            Ok(output) => output,
            // The task was killed with its process.
            Err(_) => std::future::pending().await,
        }
    })
}
