//! A dead letter as its target stores it, and the headers of the copy that is sent back.

use headwater_protocol::api::dead_letters::header;
use headwater_protocol::copy::Message;
use headwater_protocol::headers::{HeaderBlock, HeaderBuilder, VERSION_LINE};
use headwater_protocol::subject;
use ring::digest::{SHA256, digest};

/// How the header lines begin that a copy must not have. They describe the letter, were instructions for the first
/// publish, or may only be set by a server. `Nats-Schedule` also covers `Nats-Scheduler`.
const DROPPED: [&str; 8] = [
    header::PREFIX,
    "Nats-Msg-Id:",
    "Nats-Expected-",
    "Nats-Batch-",
    "Nats-Rollup:",
    "Nats-Schedule",
    "Nats-Stream-Source:",
    "Nats-Counter-Sources:",
];

pub(super) struct Letter {
    /// Its sequence and time are those in the target.
    pub(super) message: Message,
    pub(super) stream: String,
    pub(super) stream_seq: u64,
    pub(super) stream_time: Option<String>,
    pub(super) consumer: String,
    pub(super) deliveries: u64,
    pub(super) reason: String,
    pub(super) detail: Option<String>,
    pub(super) is_damaged: bool,
}

impl Letter {
    /// `None` if the message is not a dead letter.
    pub(super) fn parse(message: Message) -> Option<Self> {
        let block = HeaderBlock(&message.headers);
        let text = |name: &str| block.get(name).map(|value| String::from_utf8_lossy(value).into_owned());
        Some(Self {
            // The name becomes a part of a request's subject.
            stream: text(header::STREAM).filter(|name| subject::is_valid_name(name))?,
            stream_seq: text(header::SEQUENCE)?.parse().ok()?,
            stream_time: text(header::TIME),
            consumer: text(header::CONSUMER)?,
            deliveries: text(header::DELIVERIES)?.parse().ok()?,
            reason: text(header::REASON)?,
            detail: text(header::DETAIL),
            is_damaged: text(header::DAMAGED).is_some(),
            message,
        })
    }

    /// The header block of a copy for the subject `to` of the stream `destination`. The publisher's own lines stay byte
    /// for byte.
    pub(super) fn headers_of_copy(&self, target: &str, destination: &str, to: &[u8], allows_ttl: bool) -> Vec<u8> {
        let is_dropped = |line: &[u8]| {
            DROPPED.iter().any(|start| line.starts_with(start.as_bytes()))
                || (!allows_ttl && line.starts_with(b"Nats-TTL:"))
        };
        let mut block = VERSION_LINE.to_vec();
        for line in lines(&self.message.headers).skip(1).filter(|line| line.len() > 2 && !is_dropped(line)) {
            block.extend_from_slice(line);
        }
        block.extend_from_slice(b"\r\n");
        // The time tells this letter from one with the same sequence in a recreated target. The hash keeps a copy
        // for one subject from counting as a duplicate of a copy for another.
        let hash = digest(&SHA256, to).as_ref()[..8].iter().fold(0_u64, |hash, byte| (hash << 8) | u64::from(*byte));
        let id = format!("redrive.{target}.{}.{}.{hash:016x}", self.message.seq, self.message.time_ns);
        let mut headers = HeaderBuilder::from_block(&block);
        headers.add("Nats-Msg-Id", id).add("Nats-Expected-Stream", destination);
        headers.finish()
    }
}

/// The lines of a header block, each with its CR LF.
fn lines(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (line, after) = rest.split_at(rest.windows(2).position(|pair| pair == b"\r\n")? + 2);
        rest = after;
        Some(line)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn letter(stream: &str, own_lines: &[u8]) -> Option<Letter> {
        let mut headers = HeaderBuilder::from_block(&[VERSION_LINE, own_lines, &b"\r\n"[..]].concat());
        headers.add(header::STREAM, stream).add(header::CONSUMER, "workers").add(header::REASON, "terminated");
        headers.add_number(header::SEQUENCE, 3).add_number(header::DELIVERIES, 1);
        Letter::parse(Message { seq: 7, time_ns: 9, headers: headers.finish().into(), ..Message::default() })
    }

    #[test]
    fn a_copy_keeps_the_publishers_lines_and_loses_the_instructions() {
        let own: &[u8] = b"B:1 \r\nA: \xff\nx\r\nno colon\r\nB: 2\r\nNats-Msg-Id-Of-Mine: 1\r\n";
        let instructions: &[u8] = b"Nats-Msg-Id: 1\r\nNats-Expected-Last-Sequence: 2\r\nNats-Batch-Id: b\r\n\
            Nats-Rollup: all\r\nNats-Schedule: @daily\r\nNats-Scheduler: s\r\nNats-Stream-Source: S 1\r\n\
            Nats-Counter-Sources: {}\r\nNats-TTL: 5\r\n";
        let letter = letter("JOBS", &[own, instructions].concat()).unwrap();
        let added: &[u8] = b"Nats-Msg-Id: redrive.DEAD.7.9.8898c85f1a6279d9\r\nNats-Expected-Stream: JOBS\r\n\r\n";
        assert_eq!(letter.headers_of_copy("DEAD", "JOBS", b"jobs.a", false), [VERSION_LINE, own, added].concat());
        assert_eq!(
            HeaderBlock(&letter.headers_of_copy("DEAD", "JOBS", b"jobs.a", true)).get("Nats-TTL"),
            Some(&b"5"[..])
        );
    }

    #[test]
    fn a_message_without_a_valid_origin_is_not_a_letter() {
        assert!(letter("JOBS", b"").is_some());
        assert!(letter("JOBS.x y", b"").is_none());
        assert!(Letter::parse(Message::default()).is_none());
    }
}
