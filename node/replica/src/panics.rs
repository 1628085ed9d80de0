//! What a panic ends: the process, or only the work that it came in.

use std::any::Any;
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};

/// The message of a contained panic.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("panicked: {0}")]
pub struct Panic(String);

thread_local! {
    static CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// A panic may leave what many share half changed, and nobody may go on from that: the process ends from now on, and starts
/// again from its disk.
pub fn end_on_panic() {
    let report = take_hook();
    set_hook(Box::new(move |panic| {
        report(panic);
        // openraft's assertions end a group's task, and the group is opened anew.
        let in_raft = panic.location().is_some_and(|at| at.file().contains("openraft"));
        if !in_raft && !CONTAINED.get() {
            std::process::abort();
        }
    }));
}

/// Runs work whose panic ends nothing else. The caller gives up all that the work may have changed.
///
/// # Errors
/// What the panic said.
pub fn contain<T>(work: impl FnOnce() -> T) -> Result<T, Panic> {
    let outer = CONTAINED.replace(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    CONTAINED.set(outer);
    result.map_err(|panic| Panic(said(&*panic).to_owned()))
}

fn said(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("see the log")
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
