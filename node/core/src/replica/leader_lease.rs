//! How long a leader can be sure that no other has been elected.
//!
//! A follower rejects candidates for a while after it has heard from its leader, and the lease is shorter than that. So
//! no other leader is elected within one lease of a request that a quorum acknowledged. A leadership transfer bypasses
//! that wait, so the caller must also check that it has not started one.

/// Proposals wait this long for a silent quorum. By then publishers have timed out.
pub const PROPOSAL_WAIT_MS: u64 = 5_000;

/// What Raft knows about a member's contact with its quorum.
#[derive(Clone, Copy, Debug)]
pub struct QuorumContact {
    /// Whether the member believes that it is the leader.
    pub is_leader: bool,
    /// The number of voters.
    pub voters: usize,
    /// The age of the newest request that a quorum acknowledged. `None` if there is none.
    pub acked_ms_ago: Option<u64>,
}

impl QuorumContact {
    /// What is left of a lease of `lease_ms`. At zero the member must not answer for the stream.
    pub fn lease_left_ms(self, lease_ms: u64) -> u64 {
        match self.acked_ms_ago {
            _ if !self.is_leader => 0,
            // No other member can be elected.
            _ if self.voters == 1 => lease_ms,
            Some(age) => lease_ms.saturating_sub(age),
            None => 0,
        }
    }

    /// Whether to hold proposals back. Raft rejects them without a lease, as when the followers' disks stall, and
    /// publishers are better served by a short wait than by an error.
    pub fn delays_proposals(self, lease_ms: u64) -> bool {
        self.is_leader
            && self.lease_left_ms(lease_ms) == 0
            && self.acked_ms_ago.is_some_and(|age| age < PROPOSAL_WAIT_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lease_runs_from_the_last_quorum_ack_and_proposals_wait_briefly_after_it() {
        for (is_leader, voters, acked_ms_ago, left, delays) in [
            (true, 3, Some(0), 1000, false),
            (true, 3, Some(999), 1, false),
            (true, 3, Some(1000), 0, true),
            (true, 3, Some(4999), 0, true),
            (true, 3, Some(5000), 0, false),
            (true, 3, None, 0, false),
            (true, 1, None, 1000, false),
            (true, 1, Some(2000), 1000, false),
            (false, 3, Some(0), 0, false),
            (false, 1, None, 0, false),
        ] {
            let contact = QuorumContact { is_leader, voters, acked_ms_ago };
            assert_eq!((contact.lease_left_ms(1000), contact.delays_proposals(1000)), (left, delays), "{contact:?}");
        }
    }
}
