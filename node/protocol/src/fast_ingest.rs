//! Fast-ingest batches (NATS ADR-50): what a publish's reply subject says, and the bodies of the answers.
//!
//! `<prefix>.<batch>.<flow>.<gap>.<number>.<operation>.$FI`

use std::fmt::Write as _;

/// Ends the reply subject of every message of such a batch.
pub const SUFFIX: &[u8] = b".$FI";
/// Longest name of a batch, in bytes.
pub const ID_LEN_MAX: usize = 64;
/// Messages between two acknowledgements, if the client asks for zero or for an invalid number.
const FLOW_DEFAULT: u16 = 10;

/// What a message does for its batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// Begins it.
    Start,
    /// Continues it.
    Add,
    /// Is its last message.
    Commit,
    /// Ends it, and is not stored.
    End,
    /// Asks for its progress, and is not stored.
    Ping,
}

/// A parsed reply subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FastReply<'a> {
    /// The subject up to the dot before the message's number.
    pub stem: &'a [u8],
    /// Name of the batch.
    pub batch: &'a [u8],
    /// The client wants an acknowledgement after this many messages.
    pub flow: u16,
    /// Whether the batch continues after missing messages.
    pub gap_ok: bool,
    /// The message's number in the batch, from 1 on; of a ping, that of the last message.
    pub number: u64,
    /// What it does.
    pub operation: Operation,
}

/// Whether a publish with this reply subject belongs to a fast-ingest batch.
#[inline]
pub fn is_fast(reply: &[u8]) -> bool {
    reply.ends_with(SUFFIX)
}

fn number(token: &[u8]) -> Option<u64> {
    let digits = std::str::from_utf8(token).ok()?;
    if digits.bytes().all(|b| b.is_ascii_digit()) { digits.parse().ok() } else { None }
}

impl<'a> FastReply<'a> {
    /// `None` if it does not have this form, or contradicts itself.
    pub fn parse(reply: &'a [u8]) -> Option<Self> {
        let mut rest = reply.strip_suffix(SUFFIX)?;
        let mut last = || {
            let dot = memchr::memrchr(b'.', rest)?;
            let token = &rest[dot + 1..];
            rest = &rest[..dot];
            Some(token)
        };
        let operation = match last()? {
            b"0" => Operation::Start,
            b"1" => Operation::Add,
            b"2" => Operation::Commit,
            b"3" => Operation::End,
            b"4" => Operation::Ping,
            _ => return None,
        };
        let number_token = last()?;
        let number_of = number(number_token).filter(|n| (1..u64::MAX).contains(n))?;
        let stem_len = reply.len() - SUFFIX.len() - 2 - number_token.len();
        let gap_ok = match last()? {
            b"ok" => true,
            b"fail" => false,
            _ => return None,
        };
        let flow = match number(last()?) {
            None | Some(0) => FLOW_DEFAULT,
            Some(flow) => u16::try_from(flow).unwrap_or(u16::MAX),
        };
        let batch = last()?;
        let fits = match operation {
            Operation::Start => number_of == 1,
            Operation::Add | Operation::End => number_of > 1,
            Operation::Commit | Operation::Ping => true,
        };
        fits.then_some(Self { stem: &reply[..stem_len], batch, flow, gap_ok, number: number_of, operation })
    }
}

/// The reply subject of another message of the batch.
pub fn reply_of(stem: &[u8], number: u64, operation: Operation) -> Vec<u8> {
    let mut out = Vec::with_capacity(stem.len() + 28);
    out.extend_from_slice(stem);
    crate::encode::number(&mut out, number);
    let digit = match operation {
        Operation::Start => b'0',
        Operation::Add => b'1',
        Operation::Commit => b'2',
        Operation::End => b'3',
        Operation::Ping => b'4',
    };
    out.extend_from_slice(&[b'.', digit]);
    out.extend_from_slice(SUFFIX);
    out
}

/// Acknowledges that every message up to `number` has been handled. The next acknowledgement follows after `every`
/// more.
pub fn ack(number: u64, every: u16) -> String {
    format!(r#"{{"type":"ack","seq":{number},"msgs":{every}}}"#)
}

/// Reports that the messages `expected..number` did not arrive.
pub fn gap(expected: u64, number: u64) -> String {
    format!(r#"{{"type":"gap","last_seq":{expected},"seq":{number}}}"#)
}

/// The message with this number was refused; `error` is the API error as JSON.
pub fn refused(number: u64, error: &str) -> String {
    format!(r#"{{"type":"err","seq":{number},"error":{error}}}"#)
}

/// The JSON that follows the sequence in the acknowledgement of a whole batch, atomic or fast.
pub fn batch_tail(batch: &[u8], count: u64) -> String {
    let mut out = String::with_capacity(batch.len() + 40);
    let name = crate::json::to_string(&String::from_utf8_lossy(batch));
    write!(out, r#","batch":{name},"count":{count}}}"#).expect("a string takes everything");
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_subject_round_trips() {
        let reply = b"_INBOX.abc.b1.100.fail.17.1.$FI";
        let found = FastReply::parse(reply).unwrap();
        let expected = FastReply {
            stem: b"_INBOX.abc.b1.100.fail.",
            batch: b"b1",
            flow: 100,
            gap_ok: false,
            number: 17,
            operation: Operation::Add,
        };
        assert_eq!(found, expected);
        assert_eq!(reply_of(found.stem, found.number, found.operation), reply);
    }

    #[test]
    fn an_invalid_flow_gets_the_default_and_a_large_one_is_capped() {
        let flow = |flow: &str| FastReply::parse(format!("i.b.{flow}.ok.1.0.$FI").as_bytes()).map(|found| found.flow);
        assert_eq!(["0", "x", "-1", "7", "70000"].map(flow), [Some(10), Some(10), Some(10), Some(7), Some(65_535)]);
    }

    #[test]
    fn what_contradicts_itself_is_refused() {
        for reply in [
            "$FI",
            ".$FI",
            "1.0.$FI",
            "b.10.ok.1.0.$FI",
            "i.b.10.maybe.1.0.$FI",
            "i.b.10.ok.1.5.$FI",
            "i.b.10.ok.2.0.$FI",
            "i.b.10.ok.1.1.$FI",
            "i.b.10.ok.1.3.$FI",
            "i.b.10.ok.0.4.$FI",
            "i.b.10.ok.x.1.$FI",
            "i.b.10.ok.18446744073709551615.1.$FI",
            "i.b.10.ok.2.1",
        ] {
            assert_eq!(FastReply::parse(reply.as_bytes()), None, "{reply}");
        }
    }

    #[test]
    fn bodies_are_those_of_nats_server() {
        assert_eq!(ack(10, 15), r#"{"type":"ack","seq":10,"msgs":15}"#);
        assert_eq!(gap(10, 15), r#"{"type":"gap","last_seq":10,"seq":15}"#);
        assert_eq!(refused(3, r#"{"code":400}"#), r#"{"type":"err","seq":3,"error":{"code":400}}"#);
        assert_eq!(batch_tail(b"b\"1", 3), r#","batch":"b\"1","count":3}"#);
    }
}
