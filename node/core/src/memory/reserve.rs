//! Memory that a new Raft group is going to take.

use std::time::Duration;

/// openraft gives each group a ring of 4,096 commands of 160 bytes. Its pages become resident as heartbeats pass through it.
const RING_BYTES: usize = 640 << 10;
/// An idle group, with a heartbeat every 400 ms, takes 27 minutes to go once around the ring.
const FILL_SECONDS: u64 = 1800;

/// What to charge to [`Pool::Reserved`](super::Pool::Reserved) for a group that has been awake for `age`. Without it, a node
/// would admit streams up to its threshold and then grow past its limit while idle.
pub fn raft_group_reserve(age: Duration) -> usize {
    RING_BYTES * FILL_SECONDS.saturating_sub(age.as_secs()) as usize / FILL_SECONDS as usize
}
