//! A position taken over from another cluster, expressed in ordinary operations.

use headwater_protocol::api::consumer_position::{EXHAUSTED_MAX, Position};
use headwater_protocol::api::error::{self, ApiError};

use super::op::{ConsumerId, ConsumerOp, DeliveredRun, SeqRun};
use crate::ids::{ConsumerSeq, StreamSeq, Timestamp};

/// Leaves half of the valid sequences for later deliveries.
const SEQ_MAX: u64 = 1 << 62;

/// A position that a consumer can take.
#[derive(Debug)]
pub struct CheckedPosition(Position);

impl CheckedPosition {
    /// `last` is the stream's last sequence. A consumer may start beyond it, as with `opt_start_seq`.
    ///
    /// # Errors
    /// `10012`, with the field that is wrong.
    pub fn new(position: Position, last: StreamSeq) -> Result<Self, ApiError> {
        let Position { stream_seq, consumer_seq, exhausted } = &position;
        let why = if *stream_seq.max(consumer_seq) > SEQ_MAX {
            format!("stream_seq and consumer_seq can not be larger than {SEQ_MAX}")
        } else if exhausted.len() > EXHAUSTED_MAX || exhausted.len() as u64 > *consumer_seq {
            format!("exhausted can not be longer than consumer_seq or {EXHAUSTED_MAX}")
        } else if exhausted.iter().any(|seq| !(1..=*stream_seq).contains(seq) || *stream_seq > last.get()) {
            "exhausted must be within 1 to stream_seq, and stream_seq within the stream".to_owned()
        } else {
            return Ok(Self(position));
        };
        Err(error::consumer_create(format_args!("invalid position: {why}")))
    }

    /// The operations of one entry that moves a consumer here. The first is a reset.
    pub fn ops(&self, id: ConsumerId, ts: Timestamp) -> Vec<ConsumerOp> {
        let through = StreamSeq::new(self.0.stream_seq);
        let exhausted = SeqRun::collect(self.0.exhausted.iter().copied().map(StreamSeq::new));
        let mut ops = vec![ConsumerOp::Reset { id, next: exhausted.first().map_or(through.next(), |run| run.seq) }];
        if !exhausted.is_empty() {
            let delivered = |run: &SeqRun| DeliveredRun { seq: run.seq, cseq: ConsumerSeq::new(1), len: run.len };
            ops.push(ConsumerOp::Delivered { id, ts, runs: exhausted.iter().map(delivered).collect() });
            ops.push(ConsumerOp::Exhausted { id, runs: exhausted });
            ops.push(ConsumerOp::Skip { id, through });
        }
        if self.0.consumer_seq > 0 {
            // The redelivery of a message that is not pending moves only the consumer sequence.
            let run = DeliveredRun { seq: through, cseq: ConsumerSeq::new(self.0.consumer_seq), len: 1 };
            ops.push(ConsumerOp::Delivered { id, ts, runs: vec![run] });
        }
        ops
    }
}
