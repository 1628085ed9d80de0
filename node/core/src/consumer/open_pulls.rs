//! What is left of the pulls of one inbox, as the client's node infers it from the messages that pass.
//!
//! A delivery does not say which pull it serves, and the leader takes them in turn. Here the oldest pull is charged
//! first. The totals are the same, and they are all that a client can tell apart.

use std::collections::VecDeque;
use std::time::Duration;

use headwater_protocol::pull::PullRequest;
use serde_json::json;

use super::status::{Status, Unserved};

/// A leader drops some pulls without a status. They are forgotten this long after they have expired.
const EXPIRED_FOR: Duration = Duration::from_secs(5);

#[derive(Debug)]
struct OpenPull {
    request: PullRequest,
    messages: u32,
    /// With a byte limit, only the bytes decide when the pull has ended: unless they run out, a status follows.
    bytes: Option<u64>,
    expires: Option<Duration>,
}

impl OpenPull {
    fn has_ended(&self) -> bool {
        self.bytes.map_or(self.messages == 0, |bytes| bytes == 0)
    }

    fn unserved(&self) -> Unserved {
        Unserved { messages: self.messages, bytes: self.bytes.unwrap_or(0) }
    }

    fn renewal(&self, now: Duration) -> Renewal {
        let left = self.expires.map(|expires| expires.saturating_sub(now));
        if self.messages == 0 {
            return Renewal::End(Status::BatchCompleted(self.unserved()));
        }
        if left == Some(Duration::ZERO) || (self.request.no_wait && i64::from(self.messages) < self.request.batch) {
            return Renewal::End(Status::RequestTimeout(self.unserved()));
        }
        let PullRequest { no_wait, idle_heartbeat, group, min_pending, min_ack_pending, id, priority, .. } =
            &self.request;
        let expires = left.map_or(0, |left| i64::try_from(left.as_nanos()).unwrap_or(i64::MAX));
        let body = json!({
            "batch": self.messages,
            "max_bytes": self.bytes.unwrap_or(0),
            "expires": expires,
            // An interval above half of `expires` is a bad request.
            "idle_heartbeat": (*idle_heartbeat).min(expires / 2),
            "no_wait": no_wait,
            "group": group,
            "min_pending": min_pending,
            "min_ack_pending": min_ack_pending,
            "id": id,
            "priority": priority,
        });
        Renewal::Pull(body.to_string())
    }
}

/// How a pull continues once its leader is gone.
#[derive(Debug, Eq, PartialEq)]
pub enum Renewal {
    /// The body of the request for the next leader.
    Pull(String),
    /// It is over, and its client is told so.
    End(Status),
}

/// The open pulls of one inbox, oldest first. Times count from any fixed instant.
#[derive(Debug, Default)]
pub struct OpenPulls(VecDeque<OpenPull>);

impl OpenPulls {
    /// How many are open.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether none is open.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A pull was passed to the leader.
    pub fn add(&mut self, request: PullRequest, now: Duration) {
        let positive = |number: i64| u64::try_from(number).ok().filter(|number| *number > 0);
        self.0.push_back(OpenPull {
            messages: u32::try_from(request.batch).unwrap_or(u32::MAX),
            bytes: positive(request.max_bytes),
            expires: positive(request.expires).map(|ns| now + Duration::from_nanos(ns)),
            request,
        });
    }

    /// A message has passed. `bytes` counts its subject, reply subject, headers and payload.
    pub fn delivered(&mut self, bytes: u64) {
        if let Some(pull) = self.0.iter_mut().find(|pull| pull.messages > 0) {
            pull.messages -= 1;
        }
        self.charge(Unserved { messages: 0, bytes });
    }

    /// A status has ended a pull. One without pending counts answers a pull as it arrives.
    pub fn ended(&mut self, unserved: Option<Unserved>) {
        match unserved {
            Some(Unserved { messages, bytes: 0 }) => self.charge(Unserved { messages, bytes: 0 }),
            Some(Unserved { bytes, .. }) => self.charge(Unserved { messages: 0, bytes }),
            None => drop(self.0.pop_back()),
        }
    }

    fn charge(&mut self, Unserved { mut messages, mut bytes }: Unserved) {
        self.0.retain_mut(|pull| {
            match &mut pull.bytes {
                Some(left) => (*left, bytes) = (left.saturating_sub(bytes), bytes.saturating_sub(*left)),
                None => {
                    (pull.messages, messages) =
                        (pull.messages.saturating_sub(messages), messages.saturating_sub(pull.messages));
                }
            }
            !pull.has_ended()
        });
    }

    /// Whether the pulls can account for statuses that report so many messages as pending.
    pub fn may_lack(&self, messages: u64) -> bool {
        self.0.iter().any(|pull| pull.bytes.is_some())
            || messages <= self.0.iter().map(|pull| u64::from(pull.messages)).sum()
    }

    /// When the first of them expires.
    pub fn first_expiry(&self) -> Option<Duration> {
        self.0.iter().filter_map(|pull| pull.expires).min()
    }

    /// Forgets the pulls that have long expired.
    pub fn forget_expired(&mut self, now: Duration) {
        self.0.retain(|pull| pull.expires.is_none_or(|expires| now < expires + EXPIRED_FOR));
    }

    /// What to do with each pull. Those that end are removed.
    pub fn renew(&mut self, now: Duration) -> Vec<Renewal> {
        let renewals: Vec<Renewal> = self.0.iter().map(|pull| pull.renewal(now)).collect();
        let mut continues = renewals.iter().map(|renewal| matches!(renewal, Renewal::Pull(_)));
        self.0.retain(|_| continues.next() == Some(true));
        renewals
    }

    /// Removes all pulls, and returns what each still lacked.
    pub fn end(&mut self) -> Vec<Unserved> {
        self.0.drain(..).map(|pull| pull.unserved()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn open(bodies: &[&str]) -> OpenPulls {
        let mut pulls = OpenPulls::default();
        for body in bodies {
            pulls.add(PullRequest::parse_grouped(&[], body.as_bytes()).unwrap(), Duration::ZERO);
        }
        pulls
    }

    fn renewed(pulls: &mut OpenPulls, now: Duration) -> Vec<PullRequest> {
        let parse = |renewal| match renewal {
            Renewal::Pull(body) => PullRequest::parse_grouped(&[], body.as_bytes()).unwrap(),
            Renewal::End(status) => panic!("it ended with {status:?}"),
        };
        pulls.renew(now).into_iter().map(parse).collect()
    }

    #[test]
    fn a_renewal_asks_for_what_is_left_of_the_batch_the_bytes_and_the_time() {
        let mut pulls = open(&[r#"{"batch":10,"max_bytes":1000,"expires":5000000000,"idle_heartbeat":2000000000,
            "group":"g","id":"pin","min_pending":3,"min_ack_pending":4,"priority":5}"#]);
        (0..3).for_each(|_| pulls.delivered(100));
        let [left] = &renewed(&mut pulls, 2 * SECOND)[..] else { panic!("one pull is open") };
        assert_eq!(
            (left.batch, left.max_bytes, left.expires, left.idle_heartbeat),
            (7, 700, 3_000_000_000, 1_500_000_000)
        );
        assert_eq!(
            (&*left.group, &*left.id, left.min_pending, left.min_ack_pending, left.priority),
            ("g", "pin", 3, 4, 5)
        );
    }

    #[test]
    fn pulls_that_the_leader_serves_in_turn_end_when_it_has_ended_them() {
        let mut pulls = open(&["4", "6"]);
        (0..6).for_each(|_| pulls.delivered(50));
        // The leader gave three messages to each.
        pulls.ended(Some(Unserved { messages: 1, bytes: 0 }));
        assert_eq!(renewed(&mut pulls, SECOND).iter().map(|pull| pull.batch).sum::<i64>(), 3);
        assert!(pulls.may_lack(3) && !pulls.may_lack(4));
        (0..3).for_each(|_| pulls.delivered(50));
        assert!(pulls.is_empty());
    }

    #[test]
    fn the_end_of_one_pull_with_a_byte_limit_leaves_the_other_open() {
        let mut pulls = open(&[r#"{"batch":1000000,"max_bytes":300}"#, r#"{"batch":1000000,"max_bytes":900}"#]);
        (0..4).for_each(|_| pulls.delivered(110));
        pulls.ended(Some(Unserved { messages: 999_998, bytes: 80 }));
        assert_eq!(renewed(&mut pulls, SECOND).iter().map(|pull| pull.max_bytes).collect::<Vec<_>>(), [680]);
    }

    #[test]
    fn a_pull_that_is_over_ends_with_the_status_that_its_leader_owed() {
        let lacks = |messages, bytes| Unserved { messages, bytes };
        for (body, status) in [
            (r#"{"batch":5,"expires":1000000000}"#, Status::RequestTimeout(lacks(4, 0))),
            (r#"{"batch":5,"no_wait":true}"#, Status::RequestTimeout(lacks(4, 0))),
            (r#"{"batch":1,"max_bytes":100}"#, Status::BatchCompleted(lacks(0, 60))),
        ] {
            let mut pulls = open(&[body]);
            pulls.delivered(40);
            assert_eq!(pulls.renew(SECOND), [Renewal::End(status)], "{body}");
            assert!(pulls.is_empty(), "{body}");
        }
    }

    #[test]
    fn a_rejected_or_long_expired_pull_is_forgotten() {
        let mut pulls = open(&[r#"{"batch":2,"expires":1000000000}"#, "3", "4"]);
        pulls.ended(None);
        pulls.forget_expired(5 * SECOND);
        assert_eq!(pulls.len(), 2);
        pulls.forget_expired(6 * SECOND);
        assert_eq!(pulls.end(), [Unserved { messages: 3, bytes: 0 }]);
    }
}
