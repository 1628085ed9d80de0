//! Tokio's tasks, which a simulator can suspend and kill.

use tokio::sync::oneshot;
pub use tokio::task::*;

use crate::sim::{self, Task};

/// See [`tokio::spawn`].
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    let Some(simulator) = sim::current() else { return tokio::spawn(future) };
    let (sender, output) = oneshot::channel();
    let future: Task<F::Output> = Box::pin(future);
    join(simulator.adopt(Box::pin(async move { drop(sender.send(future.await)) })), output)
}

/// See [`tokio::task::spawn_blocking`].
pub fn spawn_blocking<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let Some(simulator) = sim::current() else { return tokio::task::spawn_blocking(job) };
    let (sender, output) = oneshot::channel();
    join(simulator.adopt(simulator.blocking(Box::new(move || drop(sender.send(job()))))), output)
}

fn join<T: Send + 'static>(task: Task, output: oneshot::Receiver<T>) -> JoinHandle<T> {
    tokio::spawn(async move {
        task.await;
        match output.await {
            Ok(output) => output,
            // The task was killed with its process.
            Err(_) => std::future::pending().await,
        }
    })
}
