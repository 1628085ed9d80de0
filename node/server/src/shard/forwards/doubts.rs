//! Settles forwarded publishes whose acks may never arrive (ADR 82).
//!
//! The stream's leader says which of them were stored, and those get their acks. The others are passed on again, in
//! order. If it cannot tell, only a message id makes that safe, and the rest get an error.

use std::time::{Duration, Instant};

use headwater_broker::{ConnHandle, Inbound};
use headwater_core::ids::StreamId;
use headwater_protocol::headers::HeaderBlock;
use headwater_replica::PublishOutcome;
use headwater_replica::forward::read_batch;
use headwater_replica::verdict::{Query, Verdict};

use super::{Forwards, Line};
use crate::shard::held::OwnedMessage;
use crate::shard::publisher::Retry;
use crate::shard::tenure::Tenure;

/// A publish is not passed on again after this long. Clients give up after 5 s, and may then repeat it themselves.
pub(crate) const RETRY_FOR: Duration = Duration::from_secs(4);
/// The part of the duplicate window that must be left, because a retry may wait before the leader admits it.
const WINDOW_MARGIN: Duration = Duration::from_secs(10);
/// A batch that lacks acks after this long is in doubt, even if its leader seems well.
const BATCH_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Raised,
    /// A task is settling it.
    Claimed,
}

/// A stream's publishes in doubt.
pub(crate) struct Doubt {
    pub(crate) tenure: Tenure,
    pub(crate) oldest: Instant,
    /// `None` if no leader can answer it.
    pub(crate) query: Option<Query>,
}

/// A publish to pass on again.
pub(crate) struct Repeated {
    pub(crate) conn: Option<ConnHandle>,
    pub(crate) retry: Retry,
    pub(crate) msg: OwnedMessage,
}

/// What is known of a publish that has no ack.
#[derive(Clone, Copy)]
struct Facts {
    /// This attempt was certainly not stored.
    is_absent: bool,
    /// An earlier attempt may be stored.
    was_in_doubt: bool,
    /// A later publish is stored, so a retry would change their order.
    is_overtaken: bool,
    /// A retry would go to a leader that cannot answer it.
    is_futile: bool,
    has_id: bool,
    age: Duration,
}

#[derive(Debug, PartialEq, Eq)]
enum Fate {
    Retry { may_be_stored: bool },
    NotStored,
    Unknown,
}

impl Facts {
    fn fate(self, duplicate_window: Duration) -> Fate {
        let may_be_stored = self.was_in_doubt || !self.is_absent;
        let is_safe = !may_be_stored || (self.has_id && self.age + WINDOW_MARGIN <= duplicate_window);
        if is_safe && !self.is_overtaken && !self.is_futile && self.age < RETRY_FOR {
            Fate::Retry { may_be_stored }
        } else if may_be_stored || self.is_overtaken {
            // The messages of an atomic batch are stored with a later one.
            Fate::Unknown
        } else {
            Fate::NotStored
        }
    }
}

impl Forwards {
    pub(super) fn raise_doubt(&self, line: &mut Line) {
        if line.doubt.is_none() {
            line.doubt = Some(Stage::Raised);
            self.routes.signal_disruption();
        }
    }

    /// The streams that have newly fallen into doubt. The caller must [settle](Self::settle) each on its home thread.
    pub(crate) fn claim_doubts(&self) -> Vec<StreamId> {
        let mut claimed = Vec::new();
        for shard in &self.shards {
            let inner = &mut *shard.lock();
            for (stream, line) in inner.lines.iter_mut().filter(|(_, line)| line.doubt != Some(Stage::Claimed)) {
                let oldest = line.unanswered.front().and_then(|number| inner.sent.get(number)).map(|sent| sent.at);
                let is_lost =
                    |at: Instant| at.elapsed() > BATCH_TIMEOUT || self.routes.is_in_doubt(*stream, line.tenure, at);
                if line.doubt.is_some() || oldest.is_some_and(is_lost) {
                    line.doubt = Some(Stage::Claimed);
                    claimed.push(*stream);
                }
            }
        }
        claimed.sort_unstable();
        claimed
    }

    /// `None` if all acks have arrived after all. Until it is settled, the stream gets no further batch.
    pub(crate) fn doubt(&self, stream: StreamId) -> Option<Doubt> {
        let inner = &mut *self.of_stream(stream)?;
        self.send(inner, stream);
        let Line { tenure, unanswered, after, .. } = inner.lines.get(&stream)?;
        let (first, last) = (*unanswered.front()?, *unanswered.back()?);
        let query = tenure.fence.map(|fence| Query { stream, fence, after: *after, batches: first..=last });
        Some(Doubt { tenure: *tenure, oldest: inner.sent.get(&first)?.at, query })
    }

    /// Ends the doubt. Every publisher is answered, except those that are returned. The caller must put these ahead of
    /// the stream's other publishes before it yields.
    pub(crate) fn settle(&self, stream: StreamId, verdict: &Verdict) -> Vec<Repeated> {
        let (window, mut answers, mut repeated) = (self.duplicate_window(stream), Vec::new(), Vec::new());
        let Some(mut inner) = self.of_stream(stream) else { return repeated };
        self.send(&mut inner, stream);
        let tenure = inner.lines[&stream].tenure;
        let is_futile = self.routes.is_repetition_futile(stream, tenure);
        for run in &verdict.stored {
            let count =
                inner.sent.get(&run.batch).filter(|sent| sent.stream == stream).map_or(0, |it| it.waiting.len());
            self.take_acks(&mut inner, tenure.node, run.batch, run.acks().take(count), &mut answers);
        }
        let line = inner.lines.remove(&stream).expect("`of_stream` has found it");
        self.line_count(stream).fetch_sub(1, super::Relaxed);
        for number in line.unanswered {
            let Some(sent) = inner.sent.remove(&number) else { continue };
            self.in_flight_bytes.remove(sent.bytes);
            let (_, _, messages) = read_batch(sent.body).expect("this node has built it");
            for ((message, m), waiting) in (0..).zip(&messages).zip(sent.waiting) {
                let Some(waiting) = waiting else { continue };
                let first_sent = waiting.retry.map_or(sent.at, |retry| retry.first_sent);
                let facts = Facts {
                    is_absent: verdict.is_complete || waiting.has_missed_leader,
                    was_in_doubt: waiting.publisher().may_be_stored(),
                    is_overtaken: line.last_stored > Some((number, message)),
                    is_futile,
                    has_id: HeaderBlock(&m.headers).get("Nats-Msg-Id").is_some_and(|id| !id.is_empty()),
                    age: first_sent.elapsed(),
                };
                match facts.fate(window) {
                    Fate::Retry { may_be_stored } => {
                        let (subject, headers, payload) = (&*m.subject, &*m.headers, &*m.payload);
                        let msg =
                            OwnedMessage::new(&Inbound { subject, reply: Some(&waiting.reply), headers, payload });
                        repeated.push(Repeated { conn: waiting.conn, retry: Retry { first_sent, may_be_stored }, msg });
                    }
                    Fate::NotStored => answers.push((waiting, PublishOutcome::not_ready())),
                    Fate::Unknown => answers.push((waiting, PublishOutcome::unknown_error())),
                }
            }
        }
        drop(inner);
        let failed = answers.iter().filter(|(_, outcome)| matches!(outcome, PublishOutcome::Refused(_))).count();
        if failed > 0 {
            tracing::warn!(stream_id = %stream, failed, "publishes that a leader has not answered got an error");
        }
        self.relay(stream, answers);
        repeated
    }

    /// The batches of the shard that has the stream's line. A deleted stream has lost its home, so all are searched.
    fn of_stream(&self, stream: StreamId) -> Option<parking_lot::MutexGuard<'_, super::Inner>> {
        let is_claimed = |line: &Line| line.doubt == Some(Stage::Claimed);
        self.shards.iter().map(|shard| shard.lock()).find(|inner| inner.lines.get(&stream).is_some_and(is_claimed))
    }

    fn duplicate_window(&self, stream: StreamId) -> Duration {
        let ns = self.meta.read(|c| Some(c.config(stream)?.ok()?.api.duplicate_window));
        Duration::from_nanos(ns.and_then(|ns| u64::try_from(ns).ok()).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_publish_is_repeated_only_if_that_can_neither_duplicate_nor_reorder_it() {
        let (window, age) = (Duration::from_secs(120), Duration::from_secs(1));
        let absent =
            Facts { is_absent: true, was_in_doubt: false, is_overtaken: false, is_futile: false, has_id: false, age };
        let doubtful = Facts { is_absent: false, ..absent };
        let with_id = Facts { has_id: true, ..doubtful };
        for (facts, window, fate) in [
            (absent, Duration::ZERO, Fate::Retry { may_be_stored: false }),
            (Facts { age: RETRY_FOR, ..absent }, window, Fate::NotStored),
            (Facts { is_overtaken: true, ..absent }, window, Fate::Unknown),
            (Facts { was_in_doubt: true, ..absent }, window, Fate::Unknown),
            (Facts { is_futile: true, ..absent }, window, Fate::NotStored),
            (Facts { is_futile: true, ..with_id }, window, Fate::Unknown),
            (doubtful, window, Fate::Unknown),
            (with_id, window, Fate::Retry { may_be_stored: true }),
            (with_id, WINDOW_MARGIN, Fate::Unknown),
            (Facts { is_overtaken: true, ..with_id }, window, Fate::Unknown),
            (Facts { is_absent: true, was_in_doubt: true, ..with_id }, window, Fate::Retry { may_be_stored: true }),
        ] {
            assert_eq!(facts.fate(window), fate);
        }
    }
}
