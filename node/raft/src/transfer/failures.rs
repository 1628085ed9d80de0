//! A member's recently failed transfers, for its status.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use headwater_core::ids::RaftNodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A failure is shown for this long, unless a transfer succeeds first. A transfer that keeps failing does so sooner,
/// and an attempt that has run this long is making progress.
const SHOWN_FOR: Duration = Duration::from_secs(90);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Direction {
    FromLeader,
    To(RaftNodeId),
}

/// The time and the error of the last transfer in each direction, if it failed.
#[derive(Default)]
pub(crate) struct Failures(Mutex<BTreeMap<Direction, (Instant, String)>>);

impl Failures {
    pub(crate) fn record(&self, direction: Direction, error: &io::Error) {
        let mut failures = self.0.lock();
        failures.retain(|_, (at, _)| at.elapsed() < SHOWN_FOR);
        failures.insert(direction, (Instant::now(), error.to_string()));
    }

    pub(crate) fn clear(&self, direction: Direction) {
        self.0.lock().remove(&direction);
    }

    /// The text has no count and no time, so that a status does not change with each attempt.
    pub(crate) fn describe(&self, name: impl Fn(RaftNodeId) -> String) -> Option<String> {
        let failures = self.0.lock().clone();
        let recent = failures.into_iter().filter(|(_, (at, _))| at.elapsed() < SHOWN_FOR);
        let texts = recent.map(|(direction, (_, why))| match direction {
            Direction::FromLeader => format!("a snapshot transfer from the leader failed: {why}"),
            Direction::To(member) => format!("a snapshot transfer to {} failed: {why}", name(member)),
        });
        texts.reduce(|all, text| format!("{all}; {text}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_failure_is_shown_until_a_success_or_until_it_is_old() {
        let (failures, to) = (Failures::default(), |id| Direction::To(RaftNodeId::new(id)));
        let shown = || failures.describe(|id| format!("n{id}"));
        for id in [2, 3] {
            failures.record(to(id), &io::Error::other("no route"));
        }
        failures.clear(to(2));
        assert_eq!(shown().unwrap(), "a snapshot transfer to n3 failed: no route");
        tokio::time::advance(SHOWN_FOR).await;
        assert_eq!(shown(), None);
    }
}
