//! Kept for API compatibility: a new Raft group reserves no memory.

use std::time::Duration;

/// Always 0: a Raft group takes its memory when it starts, and the node measures it.
#[doc(hidden)]
pub fn raft_group_reserve(_age: Duration) -> usize {
    0
}
