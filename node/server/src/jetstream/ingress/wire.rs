//! SERVICE frames, which carry pulls, acks and direct gets to a stream's leader on another node.
//!
//! ```text
//! call:        subject len u16 | reply len u16 | headers len u32 | subject | reply | headers | payload
//! ```
//!
//! Format level 5 adds frames that begin with `0xffff`, which no subject's length is, and a kind:
//!
//! ```text
//! 1 pull:      ticket u64 | is renewal u8 | group u64 | term u64 | call
//! 2 withdraw:  stream u64 | ticket u64 | is final u8 | seq u64 | consumer seq u64 | delivery count u32 | consumer's name
//! 3 acks:      stream u64 | for each: age in ms u32 | subject len u16 | payload len u16 | subject | payload
//! 4 R1 pull:   ticket u64 | is renewal u8 | call
//! 5 departure: is done u64 | prefix of the client's inboxes
//! ```

use bytes::{BufMut as _, Bytes, BytesMut};
use headwater_broker::Inbound;
use headwater_core::codec::{DecodeError, Reader};
use headwater_core::consumer::{Dispatch, Ticket, Withdrawal};
use headwater_core::ids::{ConsumerSeq, StreamId, StreamSeq};
use headwater_replica::forward::TermFence;

const EXTENDED: [u8; 2] = [0xff; 2];
const PULL: u8 = 1;
const WITHDRAW: u8 = 2;
const ACKS: u8 = 3;
const R1_PULL: u8 = 4;
const DEPARTURE: u8 = 5;

/// Marks a pull that its client's node follows.
#[derive(Clone, Copy, Debug)]
pub(super) struct Followed {
    pub(super) ticket: Ticket,
    /// The term whose leader alone may take it. An R1 stream has none.
    pub(super) fence: Option<TermFence>,
}

impl Followed {
    /// Whether that node sends it again if it is told that the pull has missed its leader.
    pub(super) fn is_retried(self) -> bool {
        self.fence.is_some() || self.ticket.is_renewal
    }
}

/// What a client's node tells a leader about a stream's consumers, apart from its clients' own messages.
#[derive(Clone, Copy, Debug)]
pub(super) enum Report<'a> {
    Withdraw {
        consumer: &'a str,
        withdrawal: Withdrawal,
    },
    /// For [`RepeatedAck::read_all`](crate::shard::outstanding::acks::RepeatedAck::read_all).
    Acks(&'a [u8]),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Frame<'a> {
    Call(Inbound<'a>, Option<Followed>),
    Report(StreamId, Report<'a>),
    /// A leaving node keeps publishes of the client whose inboxes begin with `inboxes`, or has stored them all.
    Departure {
        inboxes: &'a [u8],
        is_done: bool,
    },
}

impl<'a> Frame<'a> {
    pub(super) fn encode(self) -> Bytes {
        let extended = |kind: u8, number: u64, capacity: usize| {
            let mut out = BytesMut::with_capacity(capacity + 32);
            out.put_slice(&EXTENDED);
            out.put_u8(kind);
            out.put_u64_le(number);
            out
        };
        match self {
            Self::Call(msg, followed) => {
                let parts = [msg.subject, msg.reply.unwrap_or_default(), msg.headers, msg.payload];
                let len = 8 + parts.iter().map(|part| part.len()).sum::<usize>();
                let mut out = match followed {
                    None => BytesMut::with_capacity(len),
                    Some(Followed { ticket, fence }) => {
                        let mut out = extended(if fence.is_some() { PULL } else { R1_PULL }, ticket.id, len);
                        out.put_u8(ticket.is_renewal.into());
                        if let Some(fence) = fence {
                            fence.put(&mut out);
                        }
                        out
                    }
                };
                out.put_u16_le(u16::try_from(parts[0].len()).expect("`Ingress::call` rejects a longer one"));
                out.put_u16_le(u16::try_from(parts[1].len()).expect("`Ingress::call` rejects a longer one"));
                out.put_u32_le(u32::try_from(parts[2].len()).expect("bounded by max_payload"));
                parts.into_iter().for_each(|part| out.extend_from_slice(part));
                out.freeze()
            }
            Self::Report(stream, Report::Withdraw { consumer, withdrawal }) => {
                let mut out = extended(WITHDRAW, stream.get(), 32 + consumer.len());
                out.put_u64_le(withdrawal.ticket);
                out.put_u8(withdrawal.is_final.into());
                // No message has the sequence 0.
                out.put_u64_le(withdrawal.received.map_or(0, |last| last.seq.get()));
                out.put_u64_le(withdrawal.received.map_or(0, |last| last.cseq.get()));
                out.put_u32_le(withdrawal.received.map_or(0, |last| last.deliveries));
                out.extend_from_slice(consumer.as_bytes());
                out.freeze()
            }
            Self::Report(stream, Report::Acks(acks)) => {
                let mut out = extended(ACKS, stream.get(), acks.len());
                out.extend_from_slice(acks);
                out.freeze()
            }
            Self::Departure { inboxes, is_done } => {
                let mut out = extended(DEPARTURE, is_done.into(), inboxes.len());
                out.extend_from_slice(inboxes);
                out.freeze()
            }
        }
    }

    pub(super) fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let Some(extended) = body.strip_prefix(&EXTENDED) else { return Ok(Self::Call(read_call(body)?, None)) };
        let mut from = Reader::new(extended);
        let (kind, number) = (from.u8()?, from.u64()?);
        Ok(match kind {
            PULL | R1_PULL => {
                let ticket = Ticket { id: number, is_renewal: from.u8()? == 1 };
                let followed =
                    Followed { ticket, fence: (kind == PULL).then(|| TermFence::read(&mut from)).transpose()? };
                Self::Call(read_call(from.rest())?, Some(followed))
            }
            WITHDRAW => {
                let (ticket, is_final) = (from.u64()?, from.u8()? == 1);
                let (seq, cseq) = (StreamSeq::new(from.u64()?), ConsumerSeq::new(from.u64()?));
                let received = (seq.get() > 0).then_some(Dispatch { ticket, seq, cseq, deliveries: from.u32()? });
                let consumer = str::from_utf8(from.rest()).map_err(|_| DecodeError::Unknown("consumer name"))?;
                let withdrawal = Withdrawal { ticket, received, is_final };
                Self::Report(StreamId::new(number), Report::Withdraw { consumer, withdrawal })
            }
            ACKS => Self::Report(StreamId::new(number), Report::Acks(from.rest())),
            DEPARTURE => Self::Departure { inboxes: from.rest(), is_done: number == 1 },
            _ => return Err(DecodeError::Unknown("kind of service frame")),
        })
    }
}

fn read_call(body: &[u8]) -> Result<Inbound<'_>, DecodeError> {
    let mut from = Reader::new(body);
    let (subject_len, reply_len, headers_len) = (from.u16()?, from.u16()?, from.u32()?);
    let (subject, reply) = (from.raw(subject_len.into())?, from.raw(reply_len.into())?);
    let (headers, payload) = (from.raw(headers_len as usize)?, from.rest());
    Ok(Inbound { subject, reply: (!reply.is_empty()).then_some(reply), headers, payload })
}

/// Decodes arbitrary bytes as a SERVICE frame, for fuzzing. See `headwater::decoders`.
///
/// # Panics
/// If a decoded frame does not survive being encoded and decoded again.
pub(crate) fn decode_any(body: &[u8]) {
    if let Ok(frame) = Frame::decode(body) {
        let encoded = frame.encode();
        assert_eq!(Frame::decode(&encoded).map(Frame::encode).ok(), Some(encoded.clone()));
        assert!(body.starts_with(&EXTENDED) || encoded == body);
    }
}

#[cfg(test)]
mod tests {
    use headwater_core::ids::{GroupId, Term};

    use super::*;

    #[test]
    fn frames_match_their_golden_bytes() {
        let word = u64::to_le_bytes;
        let msg = Inbound { subject: b"s", reply: Some(b"re"), headers: b"", payload: b"5" };
        let call = b"\x01\0\x02\0\0\0\0\0sre5";
        let fence = Some(TermFence { group: GroupId::new(2), term: Term::new(3) });
        let followed = Followed { ticket: Ticket { id: 7, is_renewal: true }, fence };
        let last = Dispatch { ticket: 7, seq: StreamSeq::new(4), cseq: ConsumerSeq::new(5), deliveries: 6 };
        let withdrawal = Withdrawal { ticket: 7, received: Some(last), is_final: true };
        for (frame, golden) in [
            (Frame::Call(msg, None), call.to_vec()),
            (
                Frame::Call(msg, Some(followed)),
                [&b"\xff\xff\x01"[..], &word(7), &[1], &word(2), &word(3), call].concat(),
            ),
            (
                Frame::Call(msg, Some(Followed { fence: None, ..followed })),
                [&b"\xff\xff\x04"[..], &word(7), &[1], call].concat(),
            ),
            (
                Frame::Report(StreamId::new(9), Report::Withdraw { consumer: "C", withdrawal }),
                [&b"\xff\xff\x02"[..], &word(9), &word(7), &[1], &word(4), &word(5), b"\x06\0\0\0C"].concat(),
            ),
            (Frame::Report(StreamId::new(9), Report::Acks(b"x")), [&b"\xff\xff\x03"[..], &word(9), b"x"].concat()),
            (Frame::Departure { inboxes: b"i.", is_done: true }, [&b"\xff\xff\x05"[..], &word(1), b"i."].concat()),
        ] {
            assert_eq!(frame.encode(), golden);
            assert_eq!(Frame::decode(&golden).unwrap().encode(), golden);
        }
    }
}
