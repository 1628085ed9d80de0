//! The states of an open replica. Reopening its files creates a new replica, which starts from the defaults.

/// Why a replica stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The text for logs and status.
    pub why: String,
    /// Reopening may help, as after a full disk.
    pub is_transient: bool,
}

impl Failure {
    /// A failure that reopening may fix.
    pub fn transient(why: impl Into<String>) -> Self {
        Self { why: why.into(), is_transient: true }
    }

    /// A failure that needs a peer's data or an administrator.
    pub fn permanent(why: impl Into<String>) -> Self {
        Self { why: why.into(), is_transient: false }
    }
}

/// A replica moves down this list, possibly skipping states, and never back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Lifecycle {
    /// Applies entries and may lead.
    #[default]
    Running,
    /// Applies entries and does not start to lead.
    Draining,
    /// As `Draining`, and a task will stop it once everything is persisted. Only an R1 stream retires: no Raft log
    /// holds what it has acknowledged.
    Retiring,
    /// Serves nothing. Its supervisor decides whether to reopen it.
    Stopped(Failure),
    /// Serves nothing and is not reopened.
    Closed,
}

impl Lifecycle {
    /// Whether it may start to lead.
    pub fn may_lead(&self) -> bool {
        *self == Self::Running
    }

    /// Whether it is stopped or closed.
    pub fn has_ended(&self) -> bool {
        matches!(self, Self::Stopped(_) | Self::Closed)
    }

    /// Why it has ended, if it has.
    pub fn failure(&self) -> Option<Failure> {
        match self {
            Self::Running | Self::Draining | Self::Retiring => None,
            Self::Stopped(failure) => Some(failure.clone()),
            Self::Closed => Some(Failure::permanent("the stream is closed here")),
        }
    }

    /// Gives up the right to lead.
    pub fn drain(&mut self) {
        if *self == Self::Running {
            *self = Self::Draining;
        }
    }

    /// True for the one caller that must persist and stop the replica.
    pub fn retire(&mut self) -> bool {
        let begins = matches!(self, Self::Running | Self::Draining);
        if begins {
            *self = Self::Retiring;
        }
        begins
    }

    /// True if this call ended it. The first reason is kept, but any permanent failure makes the stop permanent.
    pub fn stop(&mut self, failure: Failure) -> bool {
        let ends = !self.has_ended();
        match self {
            Self::Running | Self::Draining | Self::Retiring => *self = Self::Stopped(failure),
            Self::Stopped(first) => first.is_transient &= failure.is_transient,
            Self::Closed => {}
        }
        ends
    }

    /// Ends it permanently.
    pub fn close(&mut self) {
        *self = Self::Closed;
    }
}

/// Whether a Raft member asks for votes. It is restricted while a group resumes after most of its replicas may have
/// lost acknowledged entries; see [`crate::rejoin`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Candidacy {
    /// It may start an election.
    #[default]
    Eligible,
    /// It only votes and follows, so that the member with the most up-to-date log wins.
    Deferring,
    /// Its Raft task must restart, to forget what it knew about the other members' logs, which may have become shorter.
    Restarting {
        /// Whether it is eligible afterwards.
        eligible: bool,
    },
}

impl Candidacy {
    /// Whether it must not ask for votes.
    pub fn elections_disabled(self) -> bool {
        matches!(self, Self::Deferring | Self::Restarting { eligible: false })
    }

    /// Enables or disables elections. A requested restart stays requested.
    pub fn set_eligible(&mut self, eligible: bool) {
        *self = match self {
            Self::Restarting { .. } => Self::Restarting { eligible },
            _ if eligible => Self::Eligible,
            _ => Self::Deferring,
        };
    }

    /// The Raft task has ended. True if that was requested.
    pub fn take_restart(&mut self) -> bool {
        let Self::Restarting { eligible } = *self else { return false };
        *self = if eligible { Self::Eligible } else { Self::Deferring };
        true
    }
}

/// Whether a replica's files read back as they were written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Integrity {
    /// No corruption is known.
    #[default]
    Intact,
    /// The replica serves what it can read.
    Corrupt(String),
    /// As `Corrupt`, and a task waits until the other members are a healthy majority. It then stops this one, which
    /// rejoins with their data. An R1 stream has no peers and never gets here.
    AwaitingRepair(String),
}

impl Integrity {
    /// The latest corruption found.
    pub fn corruption(&self) -> Option<&str> {
        match self {
            Self::Intact => None,
            Self::Corrupt(why) | Self::AwaitingRepair(why) => Some(why),
        }
    }

    /// Records corruption.
    pub fn report(&mut self, why: String) {
        match self {
            Self::Intact => *self = Self::Corrupt(why),
            Self::Corrupt(known) | Self::AwaitingRepair(known) => *known = why,
        }
    }

    /// True for the one caller that must start the repair.
    pub fn begin_repair(&mut self) -> bool {
        let Self::Corrupt(why) = self else { return false };
        *self = Self::AwaitingRepair(std::mem::take(why));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lifecycle_never_moves_back() {
        use Lifecycle::{Closed, Draining, Retiring, Running, Stopped};
        let failure = Failure::transient("disk full");
        let states = [Running, Draining, Retiring, Stopped(failure.clone()), Closed];
        for (from, start) in states.iter().enumerate() {
            assert_eq!((start.may_lead(), start.has_ended()), (from == 0, from >= 3));
            for to in 1..states.len() {
                let mut state = start.clone();
                match to {
                    1 => state.drain(),
                    2 => assert_eq!(state.retire(), from < to),
                    3 => assert_eq!(state.stop(failure.clone()), from < to),
                    _ => state.close(),
                }
                assert_eq!(state, states[from.max(to)]);
            }
        }
    }

    #[test]
    fn a_permanent_failure_outlasts_transient_ones() {
        let mut state = Lifecycle::Running;
        for failure in [Failure::transient("first"), Failure::permanent("second"), Failure::transient("third")] {
            state.stop(failure);
        }
        assert_eq!(state.failure(), Some(Failure::permanent("first")));
    }

    #[test]
    fn a_restart_happens_once_and_keeps_the_latest_eligibility() {
        for eligible in [false, true] {
            let mut candidacy = Candidacy::Restarting { eligible: !eligible };
            assert_eq!(candidacy.elections_disabled(), eligible);
            candidacy.set_eligible(eligible);
            assert_eq!([candidacy.take_restart(), candidacy.take_restart()], [true, false]);
            assert_eq!(candidacy.elections_disabled(), !eligible);
        }
    }

    #[test]
    fn repeated_corruption_starts_one_repair() {
        let mut integrity = Integrity::Intact;
        assert!(!integrity.begin_repair());
        integrity.report("block 1".into());
        assert!(integrity.begin_repair());
        integrity.report("block 2".into());
        assert!(!integrity.begin_repair());
        assert_eq!(integrity.corruption(), Some("block 2"));
    }
}
