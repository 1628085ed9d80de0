//! The *dead letters* that a stream holds until their target streams have stored them (ADR 75). They are replicated
//! state, and outlive the consumer that they came from.
//!
//! A letter refers to its stored message. If the stream removes that message, it is *retained*: no reader sees it any
//! more, but the store keeps it until its last letter has arrived (ADR 77).

mod image;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;

use crate::ids::{StreamSeq, Timestamp};
use crate::memory::{GroupBudget, Pressure};

/// The bytes that a letter counts besides its message.
pub(crate) const LETTER_OVERHEAD: u64 = 256;
/// Fewer letters than this take too little memory to pause consumers.
const FEW_LETTERS: u64 = 1_000;
/// So do those that take under 2 % of the memory limit. The acks of these consumers may be what frees the rest.
const LIMIT_BYTES_PER_LETTER: u64 = 16 << 10;

/// Why a message became a dead letter. The discriminant is stored.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Reason {
    MaxDeliver = 0,
    Terminated = 1,
    Expired = 2,
    MaxMessages = 3,
    MaxBytes = 4,
    MaxMessagesPerSubject = 5,
}

impl Reason {
    const ALL: [Self; 6] = [
        Self::MaxDeliver,
        Self::Terminated,
        Self::Expired,
        Self::MaxMessages,
        Self::MaxBytes,
        Self::MaxMessagesPerSubject,
    ];

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::MaxDeliver => "max_deliver",
            Self::Terminated => "terminated",
            Self::Expired => "expired",
            Self::MaxMessages => "max_msgs",
            Self::MaxBytes => "max_bytes",
            Self::MaxMessagesPerSubject => "max_msgs_per_subject",
        }
    }
}

/// Which consumer did not process a message, and why.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Cause {
    pub(crate) target: Arc<str>,
    pub(crate) consumer: Arc<str>,
    pub(crate) deliveries: u32,
    pub(crate) reason: Reason,
    /// The reason that a client gave, or empty.
    pub(crate) detail: Box<str>,
}

/// The message of a letter.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Original {
    pub(crate) seq: StreamSeq,
    pub(crate) stored_at: Timestamp,
    pub(crate) subject: Box<[u8]>,
    /// Bytes of its headers and payload.
    pub(crate) len: u32,
    pub(crate) body: Body,
}

impl Original {
    /// The bytes of its subject, headers and payload.
    fn bytes(&self) -> u64 {
        self.subject.len() as u64 + u64::from(self.len)
    }
}

/// Where a message's headers and payload are. Replicas may differ in whether they retain or copy a message, so no
/// result of an entry depends on that.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Body {
    InStream,
    /// In the store, although the stream has removed the message.
    Retained {
        crc: u32,
    },
    /// The headers and the payload in memory, as checkpoints have them below format level 5.
    Copied(Arc<[Bytes; 2]>),
    /// The only replica could not read them.
    Damaged,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Letter {
    pub(crate) cause: Cause,
    pub(crate) original: Original,
}

impl Letter {
    fn bytes(&self) -> u64 {
        LETTER_OVERHEAD + self.original.bytes() + self.cause.detail.len() as u64
    }
}

/// A removed message that the store keeps.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Retained {
    /// The checksum of its record.
    pub(crate) crc: u32,
    /// The bytes of its subject, headers and payload.
    pub(crate) bytes: u64,
    letters: u64,
}

/// The letters for one target. It is never empty.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct LetterQueue {
    /// By number, which is the order in which the target stores them. The tree's nodes are half empty, so they hold only
    /// pointers, and a checkpoint shares the letters.
    pub(crate) letters: BTreeMap<u64, Arc<Letter>>,
    bytes: u64,
    by_consumer: BTreeMap<Arc<str>, u64>,
}

impl LetterQueue {
    /// The number of letters.
    pub fn messages(&self) -> u64 {
        self.letters.len() as u64
    }

    /// Their size, as the stream's limit on held bytes counts it.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The number of letters of each consumer that has any.
    pub fn by_consumer(&self) -> impl Iterator<Item = (&str, u64)> {
        self.by_consumer.iter().map(|(name, count)| (&**name, *count))
    }
}

/// All dead letters of one stream.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct HeldLetters {
    /// The number of the first letter ever, or 0. It tells this stream from an earlier one of the same name.
    epoch: u64,
    last_number: u64,
    queues: BTreeMap<Arc<str>, LetterQueue>,
    /// The target of each letter that refers to a live or retained message, by sequence and number.
    references: BTreeMap<(StreamSeq, u64), Arc<str>>,
    retained: BTreeMap<StreamSeq, Retained>,
    messages: u64,
    bytes: u64,
    referenced_bytes: u64,
    retained_bytes: u64,
    retained_letter_bytes: u64,
    /// The limit on messages per subject has stopped short, because too many bytes were held.
    pub(crate) has_paused_limit: bool,
}

impl HeldLetters {
    /// Whether no letter is held.
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// The size of all letters.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The size of the live and the retained messages that letters refer to. Each counts once.
    pub(crate) fn referenced_bytes(&self) -> u64 {
        self.referenced_bytes
    }

    /// The size of the retained messages. Each counts once.
    pub fn retained_bytes(&self) -> u64 {
        self.retained_bytes
    }

    /// The size of the letters whose messages are retained, which is what a checkpoint with copies would grow by.
    pub fn retained_letter_bytes(&self) -> u64 {
        self.retained_letter_bytes
    }

    /// Whether any message is retained. The stream's image then needs format level 5.
    pub fn has_retained(&self) -> bool {
        self.retained_letter_bytes > 0
    }

    /// Whether the consumers that have a target must get no new messages for lack of memory. This begins at `high`,
    /// because a checkpoint of the letters needs memory too. Only the leader asks, never an entry that is applied.
    pub(super) fn pause_delivery(&self, budget: &GroupBudget) -> bool {
        let many = FEW_LETTERS.max(budget.node().limit() / LIMIT_BYTES_PER_LETTER);
        budget.pressure() >= Pressure::High && self.messages >= many
    }

    /// Each target that has letters waiting.
    pub fn queues(&self) -> impl Iterator<Item = (&str, &LetterQueue)> {
        self.queues.iter().map(|(target, queue)| (&**target, queue))
    }

    /// The letters for a target.
    pub fn queue(&self, target: &str) -> Option<&LetterQueue> {
        self.queues.get(target)
    }

    /// Whether the stream has ever had a letter. Its image then needs format level 4.
    pub fn was_used(&self) -> bool {
        self.epoch > 0
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Adds a letter in an entry of time `now`.
    ///
    /// Its number is at least that time. A stream that has lost its newest entries, or was restored from a backup,
    /// therefore reuses no number, which its target would take for a repeat.
    pub(crate) fn push(&mut self, letter: Letter, now: Timestamp) {
        self.last_number = (self.last_number + 1).max(now.get());
        if self.epoch == 0 {
            self.epoch = self.last_number;
        }
        self.insert(self.last_number, letter);
    }

    /// Skips the numbers that the stream may have used after its backup. A mirror's entries have the times of its
    /// origin, which can be earlier.
    pub(crate) fn number_after(&mut self, restored_at: Timestamp) {
        if self.was_used() {
            self.last_number = self.last_number.max(restored_at.get());
        }
    }

    /// Makes a cause share its names with the letters that are already held.
    fn share_names(&self, cause: &mut Cause) {
        let Some((target, queue)) = self.queues.get_key_value(&*cause.target) else { return };
        cause.target = Arc::clone(target);
        if let Some((consumer, _)) = queue.by_consumer.get_key_value(&*cause.consumer) {
            cause.consumer = Arc::clone(consumer);
        }
    }

    fn insert(&mut self, number: u64, mut letter: Letter) {
        self.share_names(&mut letter.cause);
        let Cause { target, consumer, .. } = &letter.cause;
        let original = &letter.original;
        if matches!(original.body, Body::InStream | Body::Retained { .. }) {
            if !self.refers_to(original.seq) {
                self.referenced_bytes += original.bytes();
            }
            self.references.insert((original.seq, number), Arc::clone(target));
        }
        if let Body::Retained { crc } = original.body {
            let message = self.retained.entry(original.seq).or_insert_with(|| {
                self.retained_bytes += original.bytes();
                Retained { crc, bytes: original.bytes(), letters: 0 }
            });
            message.letters += 1;
            self.retained_letter_bytes += letter.bytes();
        }
        let queue = self.queues.entry(Arc::clone(target)).or_default();
        *queue.by_consumer.entry(Arc::clone(consumer)).or_default() += 1;
        queue.bytes += letter.bytes();
        self.bytes += letter.bytes();
        self.messages += u64::from(queue.letters.insert(number, Arc::new(letter)).is_none());
    }

    fn remove(&mut self, target: &str, number: u64) -> Option<Arc<Letter>> {
        let queue = self.queues.get_mut(target)?;
        let letter = queue.letters.remove(&number)?;
        let seq = letter.original.seq;
        if self.references.remove(&(seq, number)).is_some()
            && self.references.range((seq, 0)..=(seq, u64::MAX)).next().is_none()
        {
            // The letters of a forged image can disagree on their message's size.
            self.referenced_bytes = self.referenced_bytes.saturating_sub(letter.original.bytes());
        }
        if let Body::Retained { .. } = letter.original.body {
            let message = self.retained.get_mut(&letter.original.seq).expect("every retained message is listed");
            message.letters -= 1;
            if message.letters == 0 {
                self.retained_bytes -= message.bytes;
                self.retained.remove(&letter.original.seq);
            }
            self.retained_letter_bytes -= letter.bytes();
        }
        queue.bytes -= letter.bytes();
        self.bytes -= letter.bytes();
        self.messages -= 1;
        match queue.by_consumer.get_mut(&letter.cause.consumer) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(queue.by_consumer.remove(&letter.cause.consumer)),
        }
        if queue.letters.is_empty() {
            self.queues.remove(target);
        }
        Some(letter)
    }

    /// Takes the oldest letter of a target, unless its number is above `through`.
    pub(crate) fn pop_through(&mut self, target: &str, through: u64) -> Option<Arc<Letter>> {
        let number = *self.queues.get(target)?.letters.keys().next().filter(|number| **number <= through)?;
        self.remove(target, number)
    }

    /// Whether a letter still reads this message from the store.
    #[inline]
    pub(crate) fn refers_to(&self, seq: StreamSeq) -> bool {
        !self.references.is_empty() && self.next_reference(seq) == Some(seq)
    }

    /// The lowest message from `from` on that a letter refers to.
    pub(crate) fn next_reference(&self, from: StreamSeq) -> Option<StreamSeq> {
        self.references.range((from, 0)..).next().map(|((seq, _), _)| *seq)
    }

    /// The messages of all letters.
    pub(crate) fn originals(&self) -> impl Iterator<Item = &Original> {
        self.queues.values().flat_map(|queue| queue.letters.values()).map(|letter| &letter.original)
    }

    pub(crate) fn retained(&self, seq: StreamSeq) -> Option<&Retained> {
        self.retained.get(&seq)
    }

    /// The retained messages from `from` on, ascending.
    pub(crate) fn retained_from(&self, from: StreamSeq) -> impl Iterator<Item = (StreamSeq, &Retained)> {
        self.retained.range(from..).map(|(seq, message)| (*seq, message))
    }

    pub(crate) fn retained_in(&self, seqs: &RangeInclusive<StreamSeq>) -> Vec<StreamSeq> {
        self.retained_from(*seqs.start()).map(|(seq, _)| seq).take_while(|seq| seq <= seqs.end()).collect()
    }

    /// Gives the letters that refer to a message another body, or drops them if there is none.
    pub(crate) fn set_body(&mut self, seq: StreamSeq, body: Option<&Body>) {
        let letters = self.references.range((seq, 0)..=(seq, u64::MAX));
        let letters: Vec<_> = letters.map(|((_, number), target)| (*number, Arc::clone(target))).collect();
        for (number, target) in letters {
            let letter = self.remove(&target, number).expect("every reference has its letter");
            if let Some(body) = body {
                let mut letter = Arc::unwrap_or_clone(letter);
                letter.original.body = body.clone();
                self.insert(number, letter);
            }
        }
    }

    /// Drops the letters of the messages from `first` on, which the stream no longer has.
    pub(super) fn truncate(&mut self, first: StreamSeq) {
        let letters = self.queues.values().flat_map(|queue| &queue.letters);
        let beyond = letters.filter(|(_, letter)| letter.original.seq >= first);
        let beyond: Vec<_> = beyond.map(|(number, letter)| (*number, Arc::clone(&letter.cause.target))).collect();
        for (number, target) in beyond {
            self.remove(&target, number);
        }
    }
}
