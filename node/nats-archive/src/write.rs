//! Writes an archive, in pieces.

use crate::entry::Head;
use crate::{CONSUMER_PREFIX, Consumer, MAGIC, Message, NUMBER_MAX, STATE_NAME, State, s2};

/// A piece is due at this size.
const PIECE_BYTES: usize = 1 << 20;
/// Or after this much content, so that a stream that compresses well does not keep its reader waiting.
const PIECE_CONTENT_BYTES: usize = 16 << 20;

/// Takes as many consumers as the state names, then the messages in ascending order, and then the end.
#[derive(Debug)]
pub struct Writer {
    encoder: s2::Encoder,
    /// The time of the entries that are not messages.
    now: u64,
    head: Vec<u8>,
    /// Since the last piece.
    content_bytes: usize,
}

impl Writer {
    /// Begins an archive. `now` is in ns since the epoch.
    pub fn new(state: &State, now: u64) -> Self {
        let mut writer = Self { encoder: s2::Encoder::default(), now, head: Vec::new(), content_bytes: 0 };
        writer.encoder.write(MAGIC);
        writer.json(STATE_NAME, &serde_json::to_vec(state).expect("numbers and strings serialize"));
        writer
    }

    /// Adds a consumer. Its exhausted messages are listed for nats-server only if it `keeps_messages`, as on a work
    /// queue or an interest stream. The details have them in any case.
    ///
    /// # Errors
    /// If its configuration is not JSON.
    pub fn consumer(&mut self, consumer: &Consumer, keeps_messages: bool) -> Result<(), serde_json::Error> {
        self.json(&[CONSUMER_PREFIX, consumer.name.as_bytes()].concat(), &consumer.encode(keeps_messages)?);
        Ok(())
    }

    /// Adds a message.
    pub fn message(&mut self, message: &Message<'_>) {
        let Message { seq, time, subject, headers, payload, ignores_ttl, ignores_schedule } = *message;
        let [name_len, headers_len, payload_len] = [subject, headers, payload].map(|part| part.len() as u64);
        let time = time.min(NUMBER_MAX).cast_signed();
        self.head.clear();
        Head { name_len, time, seq, headers_len, payload_len, ignores_ttl, ignores_schedule }.encode(&mut self.head);
        for part in [&self.head[..], subject, headers, payload] {
            self.encoder.write(part);
            self.content_bytes += part.len();
        }
    }

    /// Ends the archive.
    pub fn end(&mut self) {
        self.message(&Message::default());
        self.encoder.flush();
    }

    /// Whether enough is written to [`take`](Self::take) it.
    pub fn has_piece(&self) -> bool {
        self.encoder.ready_bytes() >= PIECE_BYTES || self.content_bytes >= PIECE_CONTENT_BYTES
    }

    /// The next bytes of the archive.
    pub fn take(&mut self) -> Vec<u8> {
        self.content_bytes = 0;
        self.encoder.take()
    }

    fn json(&mut self, name: &[u8], json: &[u8]) {
        self.message(&Message { time: self.now, subject: name, payload: json, ..Message::default() });
    }
}
