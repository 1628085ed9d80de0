//! How far a target has stored the dead letters of each source.
//!
//! The last header of a letter holds its position, and applying a frame of letters records that of its last one. A
//! crash therefore cannot separate the letters from the position, as with the cursor of a source (ADR 37).

use std::collections::BTreeMap;

use headwater_protocol::api::dead_letters::header;
use serde::{Deserialize, Serialize};

use crate::hash;
use crate::stream::StreamState;

/// The sources, including deleted ones, whose position a target remembers (I-14).
const SENDERS_MAX: usize = 16_384;

/// A letter's place among those that a target gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::stream) struct Position {
    /// Identifies the source, and tells it from other streams that had its name.
    pub(in crate::stream) sender: u64,
    pub(in crate::stream) number: u64,
}

impl Position {
    pub(in crate::stream) fn sender_of(source: &str, epoch: u64) -> u64 {
        hash::mix64(hash::bytes(source.as_bytes()), epoch)
    }

    pub(in crate::stream) fn to_header(self) -> String {
        format!("{:x}-{:x}", self.sender, self.number)
    }

    /// Parses the last header of a copied message, which no publisher controls. `None` if it is no dead letter.
    pub(in crate::stream) fn of(headers: &[u8]) -> Option<Self> {
        let line = str::from_utf8(headers.trim_ascii_end().rsplit(|byte| *byte == b'\n').next()?).ok()?;
        Self::from_header(line.strip_prefix(header::POSITION)?.strip_prefix(": ")?.as_bytes())
    }

    pub(in crate::stream) fn from_header(value: &[u8]) -> Option<Self> {
        let (sender, number) = str::from_utf8(value).ok()?.split_once('-')?;
        Some(Self { sender: u64::from_str_radix(sender, 16).ok()?, number: u64::from_str_radix(number, 16).ok()? })
    }
}

/// The number of the last letter of each sender.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(in crate::stream) struct Received(BTreeMap<u64, u64>);

impl Received {
    pub(in crate::stream) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(in crate::stream) fn last_of(&self, sender: u64) -> u64 {
        self.0.get(&sender).copied().unwrap_or(0)
    }

    pub(in crate::stream) fn record(&mut self, Position { sender, number }: Position) {
        // Numbers are times, so the lowest is that of the sender that has been silent for longest.
        if self.0.len() >= SENDERS_MAX
            && !self.0.contains_key(&sender)
            && let Some((&oldest, _)) = self.0.iter().min_by_key(|(_, number)| **number)
        {
            self.0.remove(&oldest);
        }
        self.0.insert(sender, number);
    }
}

impl StreamState {
    /// The number of the last dead letter that this stream has stored from `source`, whose batches have this `epoch`.
    #[doc(hidden)]
    pub fn last_letter_from(&self, source: &str, epoch: u64) -> u64 {
        self.received.last_of(Position::sender_of(source, epoch))
    }
}
