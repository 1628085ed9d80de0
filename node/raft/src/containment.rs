//! Contains panics: a panic in one of a group's tasks ends only that group (ADR 4). A stream's group is then reopened
//! on its storage. If the catalog's group ends, the node restarts.
//!
//! The process's panic hook aborts unless [`is_in_group_task`] or another exemption applies. The tasks that openraft
//! starts inherit the containment of the task that starts them. A call that changes state which outlives the group,
//! such as the WAL, runs outside the containment, because a panic could leave that state half updated.

use std::any::Any;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::{Arc, OnceLock};

use futures::FutureExt as _;
use futures::future::Either;

tokio::task_local! {
    static CURRENT: Option<Containment>;
}

/// The message of the first panic among one group's tasks.
#[derive(Clone, Default)]
pub(crate) struct Containment(Arc<OnceLock<String>>);

impl Containment {
    /// Runs `work` as part of the group. After a panic, it returns the payload.
    pub(crate) fn run<F: Future>(self, work: F) -> impl Future<Output = std::thread::Result<F::Output>> {
        let first = Arc::clone(&self.0);
        CURRENT.scope(Some(self), AssertUnwindSafe(work).catch_unwind()).inspect(move |result| {
            if let Err(panic) = result {
                first.get_or_init(|| format!("panicked: {}", panic_message(&**panic)));
            }
        })
    }

    pub(crate) fn panic(&self) -> Option<String> {
        self.0.get().cloned()
    }
}

/// Makes a new task part of the calling task's group, if that has one.
pub(crate) fn inherit<F: Future>(task: F) -> impl Future<Output = F::Output> {
    match CURRENT.try_with(Clone::clone).ok().flatten() {
        // openraft learns of the panic from the task's handle.
        Some(group) => Either::Left(group.run(task).map(|result| result.unwrap_or_else(|panic| resume_unwind(panic)))),
        None => Either::Right(task),
    }
}

/// Runs a call that changes the WAL or the replica.
pub(crate) fn uncontained<T>(call: impl FnOnce() -> T) -> T {
    CURRENT.sync_scope(None, call)
}

/// As [`uncontained`], for a call that waits.
pub(crate) fn uncontained_future<F: Future>(call: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(None, call)
}

/// Whether a panic at this point ends only a group.
pub fn is_in_group_task() -> bool {
    CURRENT.try_with(Option::is_some).unwrap_or(false)
}

/// The text of a panic's payload.
pub fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("see the log")
}

#[cfg(test)]
mod tests {
    use openraft::rt::AsyncRuntime as _;

    use super::*;
    use crate::runtime::Runtime;

    fn block_on(test: impl Future<Output = ()>) {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(test);
    }

    #[test]
    fn only_the_tasks_that_openraft_starts_for_a_group_are_contained() {
        block_on(async {
            assert!(!Runtime::spawn(async { is_in_group_task() }).await.unwrap());
            let in_group = Containment::default().run(async {
                let nested = Runtime::spawn(async { Runtime::spawn(async { is_in_group_task() }).await.unwrap() });
                let ours = tokio::spawn(async { is_in_group_task() });
                let calls = [uncontained(is_in_group_task), uncontained_future(async { is_in_group_task() }).await];
                (nested.await.unwrap(), ours.await.unwrap(), calls, is_in_group_task())
            });
            assert_eq!(in_group.await.unwrap(), (true, false, [false, false], true));
            assert!(!is_in_group_task());
        });
    }

    #[test]
    fn a_panic_in_any_task_is_recorded_for_its_group_only() {
        block_on(async {
            let (group, other) = (Containment::default(), Containment::default());
            let fails = async { Runtime::spawn(async { assert!(!is_in_group_task(), "entry {}", 7) }).await };
            assert!(Runtime::is_panic(&group.clone().run(fails).await.unwrap().unwrap_err()));
            other.clone().run(async { Runtime::spawn(async {}).await.unwrap() }).await.unwrap();
            assert_eq!((group.panic().as_deref(), other.panic()), (Some("panicked: entry 7"), None));
        });
    }
}
