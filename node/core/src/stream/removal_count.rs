//! Counts the messages that an edit would remove, without making it.
//!
//! Each [`Rule`] is counted by itself, in slices. A caller that runs out of time still gets an estimate or an upper bound.

use std::collections::BTreeMap;

use super::history::Load;
use super::limits::{Discard, Limits, Retention, Settings};
use super::{Records, StreamState};
use crate::budget::Budget;
use crate::consumer::{ConsumerId, ConsumerState, Filters};
use crate::ids::{StreamSeq, Timestamp};
use crate::subject_index::{Excess, PerSubject, Selection};

/// Beyond this many bytes of the oldest messages, the count for `max_bytes` assumes that the rest have equal sizes.
const MEASURED_BYTES_MAX: u64 = 64 << 20;

/// The result of a count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removed {
    Exactly(u64),
    /// An estimate. It is zero only if nothing is removed.
    About(u64),
    AtMost(u64),
}

impl Removed {
    pub fn count(self) -> u64 {
        let (Self::Exactly(count) | Self::About(count) | Self::AtMost(count)) = self;
        count
    }
}

/// One reason for a removal, and how far it is counted.
#[derive(Debug)]
enum Rule {
    /// Interest retention removes what no consumer needs.
    Unneeded {
        selection: Box<Selection>,
        edited: ConsumerEdits,
    },
    PerSubject {
        excess: Excess,
        max: u64,
    },
    /// The messages from `next` on have yet to give up `excess` bytes. `rest` is their number and size.
    Bytes {
        next: StreamSeq,
        excess: u64,
        rest: (u64, u64),
    },
    /// A binary search for the first message after `cutoff`.
    Age {
        cutoff: Timestamp,
        low: u64,
        high: u64,
    },
}

/// The new filters of each edited consumer, or `None` if it is deleted.
pub type ConsumerEdits = BTreeMap<ConsumerId, Option<Filters>>;

/// A count in progress. Messages may be stored and removed between its slices.
#[derive(Debug)]
pub struct RemovalCount {
    messages: u64,
    bytes: u64,
    rules: Vec<Rule>,
    /// What `max_msgs` removes, which the other rules can only do in its place.
    above_max_msgs: u64,
    /// The most that another rule removes from the start of the stream.
    oldest: u64,
    /// What each rule removes anywhere in the stream.
    scattered: Vec<u64>,
    is_estimate: bool,
}

impl RemovalCount {
    /// For a change of the stream's settings and consumers at `now`, in any order. What the present age limit is about
    /// to remove does not count.
    pub fn new(state: &StreamState, next: &Settings, edited: ConsumerEdits, now: Timestamp) -> Self {
        let (messages, bytes, rules, scattered) = (state.messages, state.bytes, Vec::new(), Vec::new());
        let mut count = Self { messages, bytes, rules, above_max_msgs: 0, oldest: 0, scattered, is_estimate: false };
        let (current, Limits { max_msgs, max_bytes, max_age_ns, .. }) = (&state.settings, next.limits);
        let is_lower = |new: u64, old: Option<u64>| old.is_none_or(|old| new < old);
        if next.discard == Discard::Old {
            count.above_max_msgs = max_msgs.map_or(0, |max| messages.saturating_sub(max));
            let excess = max_bytes.map(|max| bytes.saturating_sub(max)).filter(|excess| *excess > 0);
            count.rules.extend(excess.map(|excess| Rule::Bytes {
                next: state.first_seq,
                excess,
                rest: (messages, bytes),
            }));
        }
        if let Some(max) = removing_per_subject(next).filter(|max| is_lower(*max, removing_per_subject(current))) {
            count.rules.push(Rule::PerSubject { excess: Excess::default(), max });
        }
        if let Some(age_ns) = max_age_ns.filter(|age| is_lower(*age, current.limits.max_age_ns)) {
            let cutoff = Timestamp::new(now.get().saturating_sub(age_ns));
            count.rules.push(Rule::Age { cutoff, low: state.first_seq.get(), high: state.last_seq.get() + 1 });
        }
        if next.retention == Retention::Interest && (current.retention != Retention::Interest || !edited.is_empty()) {
            count.add_unneeded(state, edited);
        }
        count
    }

    fn add_unneeded(&mut self, state: &StreamState, edited: ConsumerEdits) {
        let remaining = || state.consumers.iter().filter(|(id, _)| edited.get(id) != Some(&None));
        if remaining().next().is_none() && state.consumers.letters.is_empty() {
            self.rules.clear();
            return self.scattered.push(state.messages);
        }
        // A consumer without filters needs every message that it has yet to receive.
        let unfiltered = remaining().filter(|(id, it)| !edited.contains_key(id) && it.config().filters.is_all());
        let last = unfiltered.map(|(_, it)| it.delivered().stream).fold(state.last_seq, StreamSeq::min);
        let selection = Box::new(Selection::new(&[">"], state.first_seq..=last, PerSubject::All));
        self.rules.push(Rule::Unneeded { selection, edited });
    }

    /// Whether [`advance`](Self::advance) has nothing left to do.
    pub fn is_complete(&self) -> bool {
        self.rules.is_empty()
    }

    /// The stream's messages when the count began.
    pub fn messages(&self) -> u64 {
        self.messages
    }

    /// Runs one slice. `None` if it must be called again: after a read of the store, unless the budget is spent.
    pub fn advance(&mut self, state: &StreamState, records: &dyn Records, budget: &mut Budget) -> Option<()> {
        while let Some(rule) = self.rules.last_mut() {
            match rule {
                Rule::Unneeded { selection, edited } => {
                    let is_unneeded = |seq, subject: &[u8], budget: &mut Budget| {
                        budget.spend(state.consumers.needs_cost());
                        let keeps = |id, consumer: &ConsumerState| match edited.get(&id) {
                            None => true,
                            Some(None) => false,
                            // A message that was delivered stays until it is settled, whatever the filters become.
                            Some(Some(filters)) => {
                                filters.matches(subject)
                                    || (seq <= consumer.delivered().stream && !consumer.is_backfill(seq))
                            }
                        };
                        !state.consumers.needs_among(seq, subject, keeps)
                    };
                    self.scattered
                        .push(state.advance_selection(selection, Load::Start, budget, is_unneeded).ok()?.len());
                }
                Rule::PerSubject { excess, max } => {
                    self.scattered.push(excess.advance(&state.subjects, *max, budget)?)
                }
                Rule::Bytes { next, excess, rest: (messages, bytes) } => {
                    while let Some(seq) = state.next_live(*next).filter(|_| *excess > 0 && *messages > 0) {
                        if self.bytes - *bytes >= MEASURED_BYTES_MAX {
                            break;
                        }
                        if budget.is_spent() || !records.is_ready(seq) {
                            return None;
                        }
                        let len = records.stored_len(state.settings.storage, seq);
                        budget.spend(8 + len / 256);
                        (*next, *messages) = (seq.next(), *messages - 1);
                        (*excess, *bytes) = (excess.saturating_sub(len), bytes.saturating_sub(len));
                    }
                    let further = of_average_size(*excess, (*messages, *bytes));
                    self.oldest = self.oldest.max(self.messages - *messages + further);
                    self.is_estimate |= further > 0;
                }
                Rule::Age { cutoff, low, high } => {
                    while *low < *high {
                        let middle = *low + (*high - *low) / 2;
                        match state.next_live(StreamSeq::new(middle)) {
                            Some(seq) if budget.is_spent() || !records.is_ready(seq) => return None,
                            Some(seq) if state.time_of(seq, records) <= *cutoff => *low = seq.get() + 1,
                            _ => *high = middle,
                        }
                        budget.spend(256);
                    }
                    let expired = state.live_count_up_to(StreamSeq::new(*low - 1));
                    self.oldest = self.oldest.max(expired);
                    // `Nats-TTL: never` exempts a message.
                    self.is_estimate |= expired > 0 && state.settings.allow_msg_ttl;
                }
            }
            self.rules.pop();
        }
        Some(())
    }

    pub fn result(&self) -> Removed {
        let (oldest, is_estimate) = match self.rules[..] {
            [] => (self.oldest, self.is_estimate),
            [Rule::Bytes { excess, rest, .. }] => {
                (self.oldest.max(self.messages - rest.0 + of_average_size(excess, rest)), true)
            }
            _ => return Removed::AtMost(self.messages),
        };
        let parts = || self.scattered.iter().copied().chain([oldest]).filter(|count| *count > 0);
        let count = parts().sum::<u64>().max(self.above_max_msgs).min(self.messages);
        if is_estimate {
            Removed::About(count)
        } else if parts().count() > 1 {
            // Two rules may remove the same messages.
            Removed::AtMost(count)
        } else {
            Removed::Exactly(count)
        }
    }
}

/// The limit for each subject, unless it only rejects new messages.
fn removing_per_subject(settings: &Settings) -> Option<u64> {
    let rejects = settings.discard == Discard::New && settings.discard_new_per_subject;
    settings.limits.max_msgs_per_subject.filter(|_| !rejects)
}

/// How many of these messages hold `excess` bytes, if they have equal sizes.
fn of_average_size(excess: u64, (messages, bytes): (u64, u64)) -> u64 {
    let count = (u128::from(excess) * u128::from(messages)).div_ceil(u128::from(bytes.max(1)));
    u64::try_from(count).unwrap_or(u64::MAX).min(messages)
}
