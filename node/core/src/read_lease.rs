//! When a follower may answer a direct get from its own replica.
//!
//! It may if it asked the leader for a [`ReadIndex`] less than [`LEASE`] ago, and the replica has applied that index
//! and every write that this node acknowledged to a client. Such a read is not linearizable: it can miss a write that
//! was acknowledged through another node within the last [`LEASE`]. But a client sees its own writes for as long as it
//! stays on this node.
//!
//! Times are durations since any fixed instant.

use std::time::Duration;

use crate::ids::{LogIndex, StreamSeq};

/// The longest time by which a follower's answer can be out of date.
pub const LEASE: Duration = Duration::from_secs(2);

/// A position in a stream's history.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ReadIndex {
    /// The last log entry.
    pub index: LogIndex,
    /// The last message.
    pub seq: StreamSeq,
}

/// Which replica answers a read.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ReadFrom {
    /// The local replica.
    Replica,
    /// The leader, because the replica may be behind.
    Leader,
    /// Neither, because there is no lease or it has expired. The read waits for a renewal.
    Nobody,
}

/// One follower's lease on one stream.
#[derive(Clone, Debug, Default)]
pub struct ReadLease {
    /// The highest sequence whose acknowledgement this node has relayed to a client.
    acknowledged: Option<StreamSeq>,
    /// When [`Self::changed`] was last called.
    changed_at: Option<Duration>,
    /// When the leader was last asked, and its answer.
    renewed: Option<(Duration, ReadIndex)>,
}

impl ReadLease {
    /// Records that this node relayed the acknowledgement of a message to a client.
    pub fn acknowledged(&mut self, seq: StreamSeq) {
        self.acknowledged = self.acknowledged.max(Some(seq));
    }

    /// A client of this node may know of a change whose position is unknown here, such as a purge. The leader answers
    /// reads until a renewal that was requested after `now` has arrived.
    pub fn changed(&mut self, now: Duration) {
        self.changed_at = Some(now);
    }

    /// Records the leader's answer to a request that was sent at `asked_at`. The lease counts from then, so a delayed
    /// answer cannot extend it.
    pub fn renew(&mut self, asked_at: Duration, index: ReadIndex) {
        self.renewed = Some((asked_at, index));
    }

    /// Whether to ask the leader now. Renewal starts early, so that steady readers never wait for it.
    pub fn needs_renewal(&self, now: Duration) -> bool {
        self.renewed.is_none_or(|(at, _)| now >= at + LEASE / 4 || self.changed_at >= Some(at))
    }

    /// Which replica answers a read while the local one is at `applied`.
    pub fn read_from(&self, now: Duration, applied: ReadIndex) -> ReadFrom {
        let Some((at, leader)) = self.renewed.filter(|(at, _)| now < *at + LEASE) else { return ReadFrom::Nobody };
        let is_behind = applied.index < leader.index || applied.seq < leader.seq;
        if is_behind || Some(applied.seq) < self.acknowledged || self.changed_at >= Some(at) {
            ReadFrom::Leader
        } else {
            ReadFrom::Replica
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64, seq: u64) -> ReadIndex {
        ReadIndex { index: LogIndex::new(index), seq: StreamSeq::new(seq) }
    }

    #[test]
    fn a_follower_answers_only_while_its_lease_lasts() {
        let mut lease = ReadLease::default();
        assert_eq!(lease.read_from(Duration::ZERO, at(9, 9)), ReadFrom::Nobody);
        lease.renew(Duration::ZERO, at(5, 3));
        let found = [at(4, 3), at(5, 2), at(5, 3)].map(|applied| lease.read_from(LEASE / 2, applied));
        assert_eq!(found, [ReadFrom::Leader, ReadFrom::Leader, ReadFrom::Replica]);
        assert!(!lease.needs_renewal(LEASE / 8) && lease.needs_renewal(LEASE / 2));
        assert_eq!(lease.read_from(LEASE, at(9, 9)), ReadFrom::Nobody);
    }

    #[test]
    fn a_follower_never_answers_from_before_a_write_that_it_acknowledged() {
        let (mut lease, ms) = (ReadLease::default(), Duration::from_millis);
        lease.renew(ms(0), at(5, 3));
        for seq in [4, 2] {
            lease.acknowledged(StreamSeq::new(seq));
        }
        assert_eq!(lease.read_from(ms(1), at(5, 3)), ReadFrom::Leader);
        assert_eq!(lease.read_from(ms(1), at(6, 4)), ReadFrom::Replica);
        lease.changed(ms(3));
        lease.renew(ms(2), at(6, 4));
        assert!(lease.needs_renewal(ms(4)), "the leader was asked before the change");
        assert_eq!(lease.read_from(ms(4), at(6, 4)), ReadFrom::Leader);
        lease.renew(ms(4), at(7, 4));
        assert_eq!(lease.read_from(ms(5), at(7, 4)), ReadFrom::Replica);
    }
}
