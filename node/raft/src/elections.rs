//! Keeps elections from overtaking each other.
//!
//! An election takes three fsyncs in a row: the candidate's vote, a voter's, and the winner's, which openraft saves
//! again once a quorum has granted it. If they outlast the election timeout, each election is overtaken by the next and
//! none ever finishes. A member whose vote was slow to sync therefore gives that election time to end. For two to four
//! times as long as the fsync took, it neither starts another nor grants a pre-vote. That pause ends early if it hears a
//! leader, or if its disk proves to be fast again.
//!
//! The followers of a failed node all start a `takeover` at the same moment, and would split the vote. Each therefore
//! *backs* only the best candidate that it knows of, which may be itself. A rival that it has just backed may already be
//! saving its own vote, so the member *yields* to it for a moment, even if its own claim is better.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::types::LogId;

/// An fsync counts as slow from this duration on. Three faster ones fit into the shortest election timeout.
const SLOW_SYNC: Duration = Duration::from_millis(200);
/// Caps the measured duration, so that a disk that has hung once does not delay elections for long.
const SLOW_SYNC_MAX: Duration = Duration::from_secs(5);
/// How often a member that pauses tests its disk.
const RETEST_EVERY: Duration = Duration::from_secs(1);

/// How long a member backs a candidate: time for a slow round trip, in which the vote request arrives.
const BACKING: Duration = Duration::from_millis(500);
/// How long a member yields: time for the rival's fsync and vote request. A rival that cannot win costs no more.
const YIELDING: Duration = Duration::from_millis(100);

/// The end of a candidate's log, and a number that breaks ties. The greater claim is the better one.
pub(super) type Claim = (Option<LogId>, u64);

/// The candidate that a member backs.
#[derive(Default)]
pub(super) struct Backing(Mutex<Option<Backed>>);

#[derive(Clone, Copy)]
struct Backed {
    claim: Claim,
    since: Instant,
    renewed: Instant,
}

impl Backing {
    /// Backs `claim`, unless a better one is backed already.
    pub(super) fn offer(&self, claim: Claim) -> bool {
        let mut backed = self.0.lock();
        let rival = backed.filter(|rival| rival.renewed.elapsed() < BACKING);
        let is_best = rival.is_none_or(|rival| claim >= rival.claim);
        if is_best {
            let now = Instant::now();
            let since = rival.filter(|rival| rival.claim == claim).map_or(now, |same| same.since);
            *backed = Some(Backed { claim, since, renewed: now });
        }
        is_best
    }

    /// Offers the member's own `claim`, unless it yields to a rival.
    pub(super) fn offer_own(&self, claim: Claim) -> bool {
        let yields = self.0.lock().is_some_and(|rival| rival.claim != claim && rival.since.elapsed() < YIELDING);
        !yields && self.offer(claim)
    }

    /// Stops backing `claim`. Returns false if a better one has replaced it.
    pub(super) fn release(&self, claim: Claim) -> bool {
        self.0.lock().take_if(|backed| backed.claim == claim).is_some()
    }
}

/// How long a member's last vote took to sync.
#[derive(Clone, Default)]
pub(super) struct VoteSyncs(Arc<Mutex<Syncs>>);

#[derive(Default)]
struct Syncs {
    last: VoteSync,
    /// The term of the last slow fsync that has ended, or was expected to be slow.
    slow_term: Option<u64>,
    term: u64,
}

#[derive(Clone, Copy, Default)]
enum VoteSync {
    #[default]
    Fast,
    Running {
        since: Instant,
        term: u64,
    },
    Slow {
        ended: Instant,
        pause: Duration,
    },
}

/// The fsync of a vote, which ends when this is dropped.
pub(super) struct Syncing {
    syncs: VoteSyncs,
    since: Instant,
    term: u64,
}

impl VoteSyncs {
    pub(super) fn begin(&self, term: u64) -> Syncing {
        let since = Instant::now();
        let syncs = &mut *self.0.lock();
        (syncs.last, syncs.term) = (VoteSync::Running { since, term }, term);
        Syncing { syncs: self.clone(), since, term }
    }

    /// The term of the last vote that the member has begun to save since it started.
    pub(super) fn term(&self) -> u64 {
        self.0.lock().term
    }

    /// The latest term whose vote has had to wait for a slow disk. openraft handles no message meanwhile, and reports
    /// the state from before that vote until some time after the fsync. So this never decreases, or a former leader
    /// would seem to lead again.
    pub(super) fn stuck_term(&self) -> Option<u64> {
        let syncs = self.0.lock();
        match syncs.last {
            VoteSync::Running { since, term } if since.elapsed() >= SLOW_SYNC => Some(term),
            _ => syncs.slow_term,
        }
    }

    /// Counts a running fsync as stuck at once, for a disk that is known to be slow.
    pub(super) fn expect_slow(&self) {
        let syncs = &mut *self.0.lock();
        if let VoteSync::Running { term, .. } = syncs.last {
            syncs.slow_term = Some(term);
        }
    }

    /// When the slow fsync of the last vote ended, if the pause after it lasts until another test of the disk.
    pub(super) fn long_pause_since(&self) -> Option<Instant> {
        match self.0.lock().last {
            VoteSync::Slow { ended, pause } if ended.elapsed() + RETEST_EVERY < pause => Some(ended),
            _ => None,
        }
    }

    /// Ends the pause that began at `since` once two fsyncs in a row are fast. Even a slow disk answers quickly now and
    /// then. `test` does one, and returns false if it has failed.
    pub(super) async fn end_pause_when_fast<F: Future<Output = bool>>(self, since: Instant, test: impl Fn() -> F) {
        while self.long_pause_since() == Some(since) {
            tokio::time::sleep(RETEST_EVERY).await;
            let began = Instant::now();
            if test().await && began.elapsed() < SLOW_SYNC && test().await && began.elapsed() < SLOW_SYNC {
                let last = &mut self.0.lock().last;
                if matches!(*last, VoteSync::Slow { ended, .. } if ended == since) {
                    *last = VoteSync::Fast;
                }
            }
        }
    }

    /// Whether the election of the last vote may still be waiting for a disk.
    pub(super) fn is_election_slow(&self, heard_leader_within: impl FnOnce(Duration) -> bool) -> bool {
        let sync = self.0.lock().last;
        match sync {
            VoteSync::Fast => false,
            VoteSync::Running { since, .. } => since.elapsed() >= SLOW_SYNC,
            VoteSync::Slow { ended, pause } => ended.elapsed() < pause && !heard_leader_within(ended.elapsed()),
        }
    }
}

impl Drop for Syncing {
    fn drop(&mut self) {
        let mut syncs = self.syncs.0.lock();
        let took = self.since.elapsed().min(SLOW_SYNC_MAX);
        syncs.last = if took < SLOW_SYNC {
            VoteSync::Fast
        } else {
            syncs.slow_term = Some(self.term);
            // Random, so that the candidates of a split vote do not start the next election together.
            let percent = 200 + (tokio::random() % 200) as u32;
            VoteSync::Slow { ended: Instant::now(), pause: took * percent / 100 }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_member_yields_briefly_to_a_worse_rival_that_it_has_backed() {
        let (backing, rival, own) = (Backing::default(), (None, 1), (None, 2));
        assert!(backing.offer(rival));
        assert!(!backing.offer_own(own));
        tokio::time::sleep(YIELDING).await;
        // The rival's further attempts do not prolong it.
        assert!(backing.offer(rival));
        assert!(backing.offer_own(own));
        assert!(!backing.offer(rival));
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_does_not_return_to_the_term_that_it_left_while_its_disk_hung() {
        let syncs = VoteSyncs::default();
        let vote = syncs.begin(2);
        assert_eq!(syncs.stuck_term(), None);
        tokio::time::sleep(SLOW_SYNC).await;
        assert_eq!(syncs.stuck_term(), Some(2));
        drop(vote);
        assert_eq!(syncs.stuck_term(), Some(2));
        let committed_vote = syncs.begin(2);
        assert_eq!(syncs.stuck_term(), Some(2));
        drop(committed_vote);
        assert_eq!(syncs.stuck_term(), Some(2));
    }
}
