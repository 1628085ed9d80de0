//! Decides whether a panic ends the process, or only the work in which it happened.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};

use headwater_raft::{is_in_group_task, panic_message};

/// The message of a contained panic.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("panicked: {0}")]
pub struct Panic(String);

thread_local! {
    static CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// Installs a hook that aborts the process on a panic, because shared state may be left half updated. The restarted
/// process recovers from its disk. The exceptions are [`contain`] and the tasks of a Raft group, which is reopened.
pub fn end_on_panic() {
    let report = take_hook();
    set_hook(Box::new(move |panic| {
        report(panic);
        if !is_in_group_task() && !CONTAINED.get() {
            std::process::abort();
        }
    }));
}

/// Runs `work`, and turns a panic into an error. The caller must then discard everything that `work` may have changed.
///
/// # Errors
/// The panic's message.
pub fn contain<T>(work: impl FnOnce() -> T) -> Result<T, Panic> {
    let outer = CONTAINED.replace(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    CONTAINED.set(outer);
    result.map_err(|panic| Panic(panic_message(&*panic).to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_contained_panic_says_why() {
        assert_eq!(contain(|| 1), Ok(1));
        assert_eq!(contain(|| -> u8 { panic!("entry {}", 7) }), Err(Panic("entry 7".to_owned())));
        assert_eq!(contain(|| -> u8 { panic!("plain") }), Err(Panic("plain".to_owned())));
        assert!(!CONTAINED.get());
    }
}
