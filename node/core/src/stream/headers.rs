//! Finds the headers that affect a publish, in one pass over the header block.
//!
//! Names and values are parsed exactly as nats-server parses them, including whitespace. The block is not modified.

use headwater_protocol::api::dead_letters::header::POSITION;
use headwater_protocol::headers::HeaderBlock;
use headwater_protocol::headers::name::STREAM_SOURCE;

use super::dead_letters::Position;
use super::ttl::Ttl;
use crate::frame::{Record, RecordFlags};
use crate::ids::Timestamp;

/// A known header whose value is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BadHeader {
    LastSequence,
    LastSubjectSequence,
    Ttl,
}

/// What a publish's headers ask for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PublishHeaders<'a> {
    /// `Nats-Msg-Id`.
    pub(super) msg_id: Option<&'a [u8]>,
    /// `Nats-Expected-Stream`.
    pub(super) expected_stream: Option<&'a [u8]>,
    /// `Nats-Expected-Last-Sequence`.
    pub(super) expected_last_seq: Option<u64>,
    /// `Nats-Expected-Last-Subject-Sequence`.
    pub(super) expected_last_subject_seq: Option<u64>,
    /// `Nats-Expected-Last-Subject-Sequence-Subject`.
    pub(super) expected_last_subject: Option<&'a [u8]>,
    /// `Nats-Expected-Last-Msg-Id`.
    pub(super) expected_last_msg_id: Option<&'a [u8]>,
    /// `Nats-Rollup`.
    pub(super) rollup: Option<&'a [u8]>,
    /// `Nats-TTL`.
    pub(super) ttl: Option<Ttl>,
    /// `Nats-Batch-Id`, of an atomic batch.
    pub(super) batch_id: Option<&'a [u8]>,
    /// `Nats-Batch-Sequence`, from 1 on.
    pub(super) batch_seq: Option<u64>,
    /// `Nats-Batch-Commit`.
    pub(super) batch_commit: Option<&'a [u8]>,
    /// Whether `Nats-Stream-Source` is present. It names a message's origin, and only the server may set it.
    pub(super) has_source: bool,
    /// Whether `Headwater-Dead-Letter-Position` is present. It marks a dead letter, so a publish is stored without it.
    pub(super) has_letter_position: bool,
    pub(super) bad: Option<BadHeader>,
}

impl<'a> PublishHeaders<'a> {
    /// Scans a block. The first occurrence of a name counts.
    pub(super) fn scan(block: &'a [u8]) -> Self {
        let mut found = Self::default();
        if block.is_empty() {
            return found;
        }
        for (name, value) in HeaderBlock(block).iter() {
            let Some(name) = name.strip_prefix(b"Nats-") else {
                found.has_letter_position |= name == POSITION.as_bytes();
                continue;
            };
            // An empty value counts as absent, as in nats-server. The exception is `Nats-Batch-Commit`, which is then
            // refused.
            if value.is_empty() && name != b"Batch-Commit" {
                continue;
            }
            match name {
                b"Msg-Id" => found.msg_id = found.msg_id.or(Some(value)),
                b"Expected-Stream" => {
                    found.expected_stream = found.expected_stream.or(Some(value));
                }
                b"Expected-Last-Sequence" if found.expected_last_seq.is_none() => {
                    found.expected_last_seq = number(value);
                    if found.expected_last_seq.is_none() {
                        found.bad = Some(BadHeader::LastSequence);
                    }
                }
                b"Expected-Last-Subject-Sequence" if found.expected_last_subject_seq.is_none() => {
                    found.expected_last_subject_seq = number(value);
                    if found.expected_last_subject_seq.is_none() {
                        found.bad = Some(BadHeader::LastSubjectSequence);
                    }
                }
                b"Expected-Last-Subject-Sequence-Subject" => {
                    found.expected_last_subject = found.expected_last_subject.or(Some(value));
                }
                b"Expected-Last-Msg-Id" => {
                    found.expected_last_msg_id = found.expected_last_msg_id.or(Some(value));
                }
                b"Rollup" => found.rollup = found.rollup.or(Some(value)),
                b"TTL" if found.ttl.is_none() => {
                    found.ttl = Ttl::parse(value);
                    if found.ttl.is_none() {
                        found.bad = Some(BadHeader::Ttl);
                    }
                }
                b"Batch-Id" => found.batch_id = found.batch_id.or(Some(value)),
                b"Batch-Sequence" => found.batch_seq = found.batch_seq.or(number(value)),
                b"Batch-Commit" => found.batch_commit = found.batch_commit.or(Some(value)),
                b"Stream-Source" => found.has_source = true,
                _ => {}
            }
        }
        found
    }
}

/// The headers of counters, schedules and markers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FeatureHeaders<'a> {
    pub(super) increment: Option<&'a [u8]>,
    pub(super) schedule: Option<&'a [u8]>,
    pub(super) time_zone: Option<&'a [u8]>,
    pub(super) target: Option<&'a [u8]>,
    pub(super) source: Option<&'a [u8]>,
    pub(super) schedule_ttl: Option<&'a [u8]>,
    pub(super) schedule_rollup: Option<&'a [u8]>,
    pub(super) scheduler: Option<&'a [u8]>,
    pub(super) schedule_next: Option<&'a [u8]>,
    pub(super) marker_reason: Option<&'a [u8]>,
    pub(super) kv_operation: Option<&'a [u8]>,
}

impl<'a> FeatureHeaders<'a> {
    /// Scans a block. The first occurrence of a name counts. An empty value counts as absent, except for a time zone.
    pub(super) fn scan(block: &'a [u8]) -> Self {
        let mut found = Self::default();
        if block.is_empty() {
            return found;
        }
        for (name, value) in HeaderBlock(block).iter() {
            let field = match name {
                b"Nats-Schedule-Time-Zone" => &mut found.time_zone,
                _ if value.is_empty() => continue,
                b"Nats-Incr" => &mut found.increment,
                b"Nats-Schedule" => &mut found.schedule,
                b"Nats-Schedule-Target" => &mut found.target,
                b"Nats-Schedule-Source" => &mut found.source,
                b"Nats-Schedule-TTL" => &mut found.schedule_ttl,
                b"Nats-Schedule-Rollup" => &mut found.schedule_rollup,
                b"Nats-Scheduler" => &mut found.scheduler,
                b"Nats-Schedule-Next" => &mut found.schedule_next,
                b"Nats-Marker-Reason" => &mut found.marker_reason,
                b"KV-Operation" => &mut found.kv_operation,
                _ => continue,
            };
            field.get_or_insert(value);
        }
        found
    }

    /// Whether the message says that its subject was deleted.
    pub(super) fn is_marker(&self) -> bool {
        self.marker_reason.is_some() || self.kv_operation == Some(b"PURGE")
    }
}

/// Whether a stored message is a dead letter, whose own headers have no effect. A target adds the position last, and only
/// a source adds a header after it. nats-server and earlier releases also store that header from publishers.
pub fn is_dead_letter(block: &[u8]) -> bool {
    let last = HeaderBlock(block).iter().filter(|(name, _)| *name != STREAM_SOURCE.as_bytes()).last();
    last.is_some_and(|(name, value)| name == POSITION.as_bytes() && Position::from_header(value).is_some())
}

/// Whether a delete marker stands for messages that have expired.
pub(super) fn marks_expiry(block: &[u8]) -> bool {
    HeaderBlock(block).get("Nats-Marker-Reason") == Some(b"MaxAge")
}

/// Whether a message is exempt from the age limit.
pub(super) fn never_expires(record: &Record<'_>) -> bool {
    record.flags.has(RecordFlags::HAS_TTL) && ttl(record.headers()) == Some(Ttl::Never)
}

fn number(value: &[u8]) -> Option<u64> {
    if value.is_empty() || !value.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(value).ok()?.parse().ok()
}

/// The value of `Nats-Msg-Id`, for `apply` and rebuild.
pub(super) fn msg_id(block: &[u8]) -> Option<&[u8]> {
    HeaderBlock(block).iter().find(|(name, value)| *name == b"Nats-Msg-Id" && !value.is_empty()).map(|(_, value)| value)
}

/// The value of `Nats-TTL`, for `apply` and rebuild.
pub(super) fn ttl(block: &[u8]) -> Option<Ttl> {
    HeaderBlock(block)
        .iter()
        .find(|(name, value)| *name == b"Nats-TTL" && !value.is_empty())
        .and_then(|(_, v)| Ttl::parse(v))
}

/// When a message's TTL expires, if it has one.
pub(super) fn deadline(record: &Record<'_>) -> Option<Timestamp> {
    if !record.flags.has(RecordFlags::HAS_TTL) {
        return None;
    }
    ttl(record.headers())?.deadline(record.ts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(lines: &[(&str, &str)]) -> Vec<u8> {
        let mut block = "NATS/1.0\r\n".to_owned();
        for (name, value) in lines {
            block.push_str(&format!("{name}: {value}\r\n"));
        }
        (block + "\r\n").into_bytes()
    }

    #[test]
    fn everything_is_found_in_one_pass() {
        let block = block(&[
            ("Foo", "bar"),
            ("Nats-Msg-Id", "  id 1"),
            ("Nats-Expected-Stream", "S"),
            ("Nats-Expected-Last-Sequence", "0"),
            ("Nats-Expected-Last-Subject-Sequence", "17"),
            ("Nats-Expected-Last-Subject-Sequence-Subject", "kv.>"),
            ("Nats-Expected-Last-Msg-Id", "id-0"),
            ("Nats-Rollup", "sub"),
            ("Nats-TTL", "1m30s"),
            ("Nats-Batch-Id", "b"),
            ("Nats-Batch-Sequence", "3"),
            ("Nats-Batch-Commit", "eob"),
            ("Nats-Stream-Source", "S 1 > >"),
            ("Headwater-Dead-Letter-Position", ""),
            ("Nats-Msg-Id", "too late"),
        ]);
        let expected = PublishHeaders {
            msg_id: Some(b"id 1"),
            expected_stream: Some(b"S"),
            expected_last_seq: Some(0),
            expected_last_subject_seq: Some(17),
            expected_last_subject: Some(b"kv.>"),
            expected_last_msg_id: Some(b"id-0"),
            rollup: Some(b"sub"),
            ttl: Some(Ttl::After(90_000_000_000)),
            batch_id: Some(b"b"),
            batch_seq: Some(3),
            batch_commit: Some(b"eob"),
            has_source: true,
            has_letter_position: true,
            bad: None,
        };
        assert_eq!(PublishHeaders::scan(&block), expected);
        assert_eq!(msg_id(&block), expected.msg_id);
        assert_eq!(ttl(&block), expected.ttl);
    }

    #[test]
    fn unknown_names_and_empty_values_are_ignored() {
        for (name, value) in [
            ("nats-expected-stream", "S"),
            ("Nats-Expected-Streams", "S"),
            ("Expected-Stream", "S"),
            ("Nats-Expected-Stream", ""),
            ("Nats-Expected-Last-Sequence", ""),
            ("Nats-TTL", ""),
            ("Nats-Expected-Stream ", "S"),
            (" Nats-Expected-Stream", "S"),
            ("Nats-Expected-Stream\t", "S"),
            ("A", "x\nNats-Expected-Stream: S"),
        ] {
            assert_eq!(PublishHeaders::scan(&block(&[(name, value)])), PublishHeaders::default(), "{name}: {value}");
        }
    }

    #[test]
    fn trailing_spaces_are_part_of_a_value() {
        let block = block(&[("Nats-Msg-Id", "x "), ("Nats-Expected-Last-Sequence", "2 ")]);
        let found = PublishHeaders::scan(&block);
        assert_eq!((found.msg_id, found.bad), (Some(&b"x "[..]), Some(BadHeader::LastSequence)));
        assert_eq!(msg_id(&block), found.msg_id);
    }

    #[test]
    fn apply_reads_what_admission_read() {
        let block = block(&[("Nats-TTL", ""), ("Nats-TTL", "5"), ("Nats-Msg-Id", ""), ("Nats-Msg-Id", "x")]);
        let found = PublishHeaders::scan(&block);
        assert_eq!((found.ttl, found.msg_id), (Some(Ttl::After(5_000_000_000)), Some(&b"x"[..])));
        assert_eq!((ttl(&block), msg_id(&block)), (found.ttl, found.msg_id));
    }

    #[test]
    fn a_malformed_number_is_flagged() {
        for value in ["-1", "+1", "x", "1 2", "1.0", "99999999999999999999"] {
            let found = |name| PublishHeaders::scan(&block(&[(name, value)])).bad;
            assert_eq!(found("Nats-Expected-Last-Sequence"), Some(BadHeader::LastSequence), "{value}");
            assert_eq!(found("Nats-Expected-Last-Subject-Sequence"), Some(BadHeader::LastSubjectSequence), "{value}");
        }
    }

    #[test]
    fn empty_and_malformed_blocks_yield_no_headers() {
        for block in [&b""[..], b"NATS/1.0", b"NATS/1.0\r\n\r\n", b"\n:\n::\n", b"Nats-Msg-Id: x"] {
            assert_eq!(PublishHeaders::scan(block), PublishHeaders::default());
        }
    }
}
