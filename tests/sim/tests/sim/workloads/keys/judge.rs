//! A message is delivered only after the workers have settled every earlier one of its key, and none of those returns.
//!
//! Deliveries travel through different nodes, so the order of their arrival alone proves nothing. An earlier message
//! has returned if it answers a pull request that was sent after a later one arrived, or if its consumer
//! sequence is higher.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};

/// A delivery, as a worker has received it.
#[derive(Clone, Copy)]
pub(super) struct Arrival {
    pub(super) seq: u64,
    pub(super) key: u64,
    /// The payload.
    pub(super) number: u64,
    /// `None` if the stream may have reused consumer sequences.
    pub(super) consumer_seq: Option<u64>,
    /// The [`Order::tick`] before the pull request was sent.
    pub(super) pulled_at: u64,
    /// How many nodes have gone down so far.
    pub(super) crashes: usize,
}

#[derive(Debug, Default)]
struct Message {
    key: u64,
    number: u64,
    /// The number of crashes when its publish was acknowledged, if it then had to wait for its key.
    held_since: Option<usize>,
    first_arrived_at: Option<u64>,
    /// When the newest pull request that it has answered was sent.
    last_pulled_at: u64,
    consumer_seqs: Vec<u64>,
    /// When a worker first sent an ack or a term.
    settled_at: Option<u64>,
    confirmed_at: Option<u64>,
}

impl Message {
    fn check_precedes(&self, later: &Self) -> Result<()> {
        let Some(arrived_at) = later.first_arrived_at else { return Ok(()) };
        let is_settled = self.settled_at.is_some_and(|at| at < arrived_at);
        ensure!(is_settled, "{later:?} is delivered before any worker has settled {self:?}");
        let sequences = self.consumer_seqs.iter().max().zip(later.consumer_seqs.iter().min());
        let is_in_order = self.last_pulled_at < arrived_at && sequences.is_none_or(|(last, first)| last < first);
        ensure!(is_in_order, "{self:?} is delivered again after {later:?}");
        Ok(())
    }
}

/// The messages by stream sequence. Times count the clients' events, so no two are equal.
#[derive(Default)]
pub(super) struct Order {
    now: u64,
    messages: BTreeMap<u64, Message>,
}

impl Order {
    pub(super) fn tick(&mut self) -> u64 {
        self.now += 1;
        self.now
    }

    fn message(&mut self, seq: u64, key: u64, number: u64) -> Result<&mut Message> {
        let message = self.messages.entry(seq).or_insert_with(|| Message { key, number, ..Message::default() });
        ensure!((message.key, message.number) == (key, number), "{seq} holds {number} of key {key}, and {message:?}");
        Ok(message)
    }

    /// Compares a message with the others of its key. A client can learn of an earlier one last.
    fn check(&self, seq: u64) -> Result<()> {
        let message = &self.messages[&seq];
        for (other_seq, other) in &self.messages {
            if other.key == message.key && *other_seq != seq {
                let (earlier, later) = if *other_seq < seq { (other, message) } else { (message, other) };
                earlier.check_precedes(later)?;
            }
        }
        Ok(())
    }

    pub(super) fn acknowledged(&mut self, seq: u64, key: u64, number: u64, crashes: usize) -> Result<()> {
        let is_held = self.messages.range(..seq).any(|(_, other)| other.key == key && other.settled_at.is_none());
        self.message(seq, key, number)?.held_since = is_held.then_some(crashes);
        self.check(seq)
    }

    /// Returns the effects that the delivery shows.
    pub(super) fn delivered(&mut self, arrival: &Arrival) -> Result<Vec<&'static str>> {
        let Arrival { seq, key, number, consumer_seq, pulled_at, crashes } = *arrival;
        let now = self.tick();
        let overtakes =
            self.messages.range(..seq).any(|(_, other)| other.held_since.is_some() && other.first_arrived_at.is_none());
        let message = self.message(seq, key, number)?;
        let is_final = message.confirmed_at.is_some_and(|at| at < pulled_at);
        ensure!(!is_final, "{message:?} is delivered after its ack was confirmed");
        let held_since = message.held_since.filter(|_| message.first_arrived_at.is_none());
        message.first_arrived_at.get_or_insert(now);
        message.last_pulled_at = message.last_pulled_at.max(pulled_at);
        message.consumer_seqs.extend(consumer_seq);
        self.check(seq)?;
        let effects = [
            ("key-held", held_since.is_some()),
            ("key-held-across-crash", held_since.is_some_and(|before| before < crashes)),
            ("key-sequences-compared", held_since.is_some() && consumer_seq.is_some()),
            ("key-overtaken", overtakes),
        ];
        Ok(effects.into_iter().filter_map(|(effect, is_shown)| is_shown.then_some(effect)).collect())
    }

    /// A worker is about to send an ack or a term.
    pub(super) fn settling(&mut self, seq: u64) {
        let now = self.tick();
        if let Some(message) = self.messages.get_mut(&seq) {
            message.settled_at.get_or_insert(now);
        }
    }

    pub(super) fn confirmed(&mut self, seq: u64) {
        let now = self.tick();
        if let Some(message) = self.messages.get_mut(&seq) {
            message.confirmed_at.get_or_insert(now);
        }
    }

    /// The consumer is done with a stream that has acknowledged so many publishes.
    pub(super) fn check_consumed(&self, published: u64) -> Result<()> {
        if let Some((seq, message)) = self.messages.iter().find(|(_, message)| message.settled_at.is_none()) {
            bail!("the consumer has skipped {seq}: {message:?}");
        }
        let count = self.messages.len() as u64;
        ensure!(count == published, "{published} publishes have become {count} messages");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arrival(order: &mut Order, seq: u64, key: u64, consumer_seq: u64) -> Arrival {
        Arrival { seq, key, number: seq, consumer_seq: Some(consumer_seq), pulled_at: order.tick(), crashes: 0 }
    }

    fn accepts(order: &mut Order, seq: u64, key: u64, consumer_seq: u64) -> bool {
        let arrival = arrival(order, seq, key, consumer_seq);
        order.delivered(&arrival).is_ok()
    }

    #[test]
    fn a_message_waits_only_for_its_own_key() {
        let mut order = Order::default();
        assert!(accepts(&mut order, 1, 0, 1) && accepts(&mut order, 2, 1, 2));
        order.settling(2);
        assert!(accepts(&mut order, 3, 1, 3) && !accepts(&mut order, 4, 0, 4));
    }

    #[test]
    fn a_skipped_message_is_noticed_when_its_publish_is_acknowledged_or_at_the_end() {
        let mut order = Order::default();
        assert!(accepts(&mut order, 2, 0, 1));
        assert!(order.check_consumed(1).is_err());
        order.settling(2);
        assert!(order.check_consumed(1).is_ok());
        assert!(order.acknowledged(1, 0, 1, 0).is_err());
    }

    #[test]
    fn only_a_delayed_redelivery_may_arrive_after_a_later_message() {
        let accepts_late = |consumer_seq: u64, is_pulled_before: bool| {
            let mut order = Order::default();
            assert!(accepts(&mut order, 1, 0, 1));
            let before = arrival(&mut order, 1, 0, consumer_seq);
            order.settling(1);
            assert!(accepts(&mut order, 2, 0, 3));
            let after = arrival(&mut order, 1, 0, consumer_seq);
            order.delivered(if is_pulled_before { &before } else { &after }).is_ok()
        };
        assert!(accepts_late(2, true) && !accepts_late(4, true) && !accepts_late(2, false));
    }

    #[test]
    fn a_confirmed_ack_is_final() {
        let mut order = Order::default();
        assert!(accepts(&mut order, 1, 0, 1));
        order.settling(1);
        assert!(accepts(&mut order, 1, 0, 2));
        order.confirmed(1);
        assert!(!accepts(&mut order, 1, 0, 3));
    }
}
