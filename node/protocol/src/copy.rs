//! Batches of messages that one stream copies from another, its origin. `docs/formats/copy-batch.md` has the encoding.

use bytes::{Buf, BufMut, Bytes};

/// The `mirror.external.api` of a mirror that a client fills with `STREAM.IMPORT` requests.
pub const IMPORT_API: &str = "$JS.import.API";

/// A metadata key of such a mirror. While it is present, the mirror's messages outlive their TTLs.
#[doc(hidden)]
pub const DEFERS_EXPIRY_KEY: &str = "_nats.headwater.defers_expiry";

/// The `code` of the error for a message that [is ahead](Message::is_ahead_of) of the clock. A later retry succeeds.
pub const TOO_EARLY: u16 = 425;

/// How far the clock of an origin may be ahead.
const SKEW_NS_MAX: u64 = 5_000_000_000;
const VERSION: u8 = 1;
const BATCH_HEAD_LEN: usize = 33;
const MESSAGE_HEAD_LEN: usize = 28;

/// A message as its origin stores it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// Its sequence.
    pub seq: u64,
    /// When it was stored, in ns since the epoch.
    pub time_ns: u64,
    /// Its subject.
    pub subject: Bytes,
    /// Its header block with the final blank line, or nothing.
    pub headers: Bytes,
    /// Its payload.
    pub payload: Bytes,
}

impl Message {
    /// Whether its time is too far in the future for a mirror to store it yet.
    pub fn is_ahead_of(&self, now_ns: u64) -> bool {
        self.time_ns.saturating_sub(now_ns) > SKEW_NS_MAX
    }

    /// The bytes that it adds to an encoded batch.
    pub fn encoded_len(&self) -> usize {
        MESSAGE_HEAD_LEN + self.subject.len() + self.headers.len() + self.payload.len()
    }
}

/// Every wanted message that the origin holds in the sequences `after + 1 ..= through`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// Distinguishes the origin from a later stream of the same name; 0 if unknown.
    pub incarnation: u64,
    /// The sequence that the previous batch reached.
    pub after: u64,
    /// The sequence that this one reaches.
    pub through: u64,
    /// The number of wanted messages beyond `through`.
    pub pending: u64,
    /// In ascending order.
    pub messages: Vec<Message>,
}

/// Bytes that are not a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The first byte is not a known version.
    #[error("batch version {0} is not known")]
    Version(u8),
    /// The bytes end early.
    #[error("the batch is truncated after {0} messages")]
    Truncated(usize),
}

impl Batch {
    /// The batch as it is sent.
    pub fn encode(&self) -> Vec<u8> {
        let len: usize = self.messages.iter().map(Message::encoded_len).sum();
        let mut out = Vec::with_capacity(BATCH_HEAD_LEN + len);
        out.put_u8(VERSION);
        for number in [self.incarnation, self.after, self.through, self.pending] {
            out.put_u64_le(number);
        }
        for Message { seq, time_ns, subject, headers, payload } in &self.messages {
            out.put_u64_le(*seq);
            out.put_u64_le(*time_ns);
            let parts = [subject, headers, payload];
            parts.iter().for_each(|part| out.put_u32_le(part.len() as u32));
            parts.iter().for_each(|part| out.put_slice(part));
        }
        out
    }

    /// Reads a batch, whose messages share the memory of `bytes`. The stream that receives it checks the content.
    ///
    /// # Errors
    /// [`BatchError`].
    pub fn decode(mut bytes: Bytes) -> Result<Self, BatchError> {
        match bytes.first() {
            Some(&version) if version != VERSION => return Err(BatchError::Version(version)),
            _ if bytes.len() < BATCH_HEAD_LEN => return Err(BatchError::Truncated(0)),
            _ => bytes.advance(1),
        }
        let [incarnation, after, through, pending] = [(); 4].map(|()| bytes.get_u64_le());
        let mut messages = Vec::new();
        while bytes.len() >= MESSAGE_HEAD_LEN {
            let [seq, time_ns] = [(); 2].map(|()| bytes.get_u64_le());
            let lens = [(); 3].map(|()| bytes.get_u32_le() as usize);
            if lens.iter().sum::<usize>() > bytes.len() {
                return Err(BatchError::Truncated(messages.len()));
            }
            let [subject, headers, payload] = lens.map(|len| bytes.split_to(len));
            messages.push(Message { seq, time_ns, subject, headers, payload });
        }
        if !bytes.is_empty() {
            return Err(BatchError::Truncated(messages.len()));
        }
        Ok(Self { incarnation, after, through, pending, messages })
    }
}
