//! Fixtures for the micro-benchmarks of the publish path: the messages of one turn of the event loop.

use bytes::Bytes;
use headwater_core::durability::Durability;
use headwater_core::frame::OwnedRecord;
use headwater_core::ids::{Generation, StreamId, StreamSeq, Term, Timestamp};
use headwater_core::stream::{Admission, Damaged, Publish, Records, Settings, StreamState};

/// The number of messages in one read from a busy connection.
pub const MESSAGES: u64 = 500;
/// Payload bytes of each message.
pub const SIZE: usize = 128;

/// A record store for benchmarks that never read a message.
pub struct NoRecords;

impl Records for NoRecords {
    fn record(&self, seq: StreamSeq) -> Result<Option<OwnedRecord>, Damaged> {
        Err(Damaged { seq })
    }
}

/// An empty stream that accepts any subject.
pub fn stream() -> StreamState {
    let settings = Settings { name: "S".into(), subjects: vec![">".into()], ..Settings::default() };
    let generation = Generation::new(1);
    let (id, created) = (StreamId::new(1), Timestamp::new(1));
    StreamState::new(id, settings, "{}".into(), generation, Durability::default(), created, None)
}

/// What a client sends for one turn.
pub fn wire() -> Vec<u8> {
    let mut wire = Vec::new();
    for i in 0..MESSAGES {
        wire.extend_from_slice(format!("PUB js.s _INBOX.abcdefghijkl.{i} {SIZE}\r\n").as_bytes());
        wire.resize(wire.len() + SIZE, b'x');
        wire.extend_from_slice(b"\r\n");
    }
    wire
}

/// Admits one turn's messages and seals their frame.
///
/// # Panics
/// If the stream refuses one.
pub fn admit(state: &StreamState, admission: &mut Admission) -> Bytes {
    let now = Timestamp::new(1_000);
    for _ in 0..MESSAGES {
        let publish = Publish { subject: b"js.s", headers: b"", payload: &[b'x'; SIZE], now };
        admission.admit(state, &NoRecords, publish).expect("an open stream takes it");
    }
    admission.seal().expect("a frame with messages").1
}

/// Admission at a leader whose term has begun.
pub fn leading(state: &StreamState) -> Admission {
    Admission::new(state, Term::new(1))
}
