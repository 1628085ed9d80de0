//! The wire format between brokers: interest, and routed messages.
//!
//! ```text
//! interest:  entries of  | op u8 (1 begin, 0 end) | queue len u16 (0xffff: none) | filter len u16 | queue | filter |
//! routed:    | flags u8 | queue count u8 | to len u16 | subject len u16 (0xffff: same as to) |
//!            | reply len u16 (0xffff: none) | headers len u32 | queues: len u16 + name … |
//!            | to | subject | reply | headers | payload |
//! ```
//!
//! Numbers are little endian. A routed message reaches every plain subscriber of `to` on the receiving node if flag 1
//! is set, and one member there of each queue group named. A node that has no member left passes it on to one that has.
//! Flags 2 and 4 count how often that has happened, and older builds ignore them.
//!
//! The number of a queue group's members travels as the end of the filter `<filter> <number>`. No filter contains a
//! space, so a node that does not know these entries ignores them.

use bytes::Bytes;
use headwater_core::codec::Reader;
use headwater_protocol::subject::ROUTED_BYTES_MAX;

use crate::message::Inbound;

const NONE: u16 = u16::MAX;
const PLAIN: u8 = 1;
/// The most that the flags can count.
pub(super) const REROUTES_MAX: u8 = 3;

/// A filter, and the queue group it is subscribed in.
#[derive(Debug, Default, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct InterestKey {
    pub(super) filter: Box<[u8]>,
    pub(super) queue: Option<Box<[u8]>>,
}

impl InterestKey {
    pub(super) fn new(filter: &[u8], queue: Option<&[u8]>) -> InterestKey {
        InterestKey { filter: filter.into(), queue: queue.map(Into::into) }
    }
}

/// A routed message as received.
#[derive(Debug)]
pub(super) struct Routed<'a> {
    pub(super) to: &'a [u8],
    pub(super) plain: bool,
    pub(super) reroutes: u8,
    /// See [`queue_names`].
    pub(super) queues: &'a [u8],
    pub(super) msg: Inbound<'a>,
}

/// The names in a routed message's list of queue groups.
pub(super) fn queue_names(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut list = Reader::new(list);
    std::iter::from_fn(move || read_name(&mut list))
}

fn read_name<'a>(from: &mut Reader<'a>) -> Option<&'a [u8]> {
    from.u16().and_then(|len| from.raw(len.into())).ok()
}

fn put_len(out: &mut Vec<u8>, len: Option<usize>) {
    let len = len.map_or(NONE, |len| u16::try_from(len).unwrap_or(NONE));
    out.extend_from_slice(&len.to_le_bytes());
}

/// Whether the subjects of a message fit the format. Cutting one would deliver it to other subscribers.
pub(super) fn is_routable(to: &[u8], msg: &Inbound<'_>) -> bool {
    to.len().max(msg.subject.len()).max(msg.reply.map_or(0, <[u8]>::len)) <= ROUTED_BYTES_MAX
}

/// Appends one change. A queue name always fits. A filter that does not is left out: it matches no routable subject.
pub(super) fn put_interest(out: &mut Vec<u8>, begins: bool, filter: &[u8], queue: Option<&[u8]>) {
    if u16::try_from(filter.len()).is_err() {
        return;
    }
    out.push(u8::from(begins));
    put_len(out, queue.map(<[u8]>::len));
    put_len(out, Some(filter.len()));
    out.extend_from_slice(queue.unwrap_or_default());
    out.extend_from_slice(filter);
}

/// Appends the number of this node's members in a queue group.
pub(super) fn put_members(out: &mut Vec<u8>, filter: &[u8], queue: &[u8], members: usize) {
    let counted = [filter, format!(" {members}").as_bytes()].concat();
    if counted.len() < usize::from(NONE) {
        put_interest(out, false, &counted, Some(queue));
    }
}

/// The filter and the number in an entry of [`put_members`].
pub(super) fn read_members(counted: &[u8]) -> Option<(&[u8], u32)> {
    let space = counted.iter().rposition(|byte| *byte == b' ')?;
    let members = str::from_utf8(&counted[space + 1..]).ok()?.parse().ok()?;
    Some((&counted[..space], members))
}

/// Calls `each` for every change; false when the bytes are not a list of changes.
pub(super) fn each_interest(body: &[u8], mut each: impl FnMut(bool, &[u8], Option<&[u8]>)) -> bool {
    let mut from = Reader::new(body);
    while let Ok(op) = from.u8() {
        let begins = match op {
            0 => false,
            1 => true,
            _ => return false,
        };
        let (Ok(queue_len), Ok(filter_len)) = (from.u16(), from.u16()) else { return false };
        let queue_bytes = if queue_len == NONE { 0 } else { usize::from(queue_len) };
        let (Ok(queue), Ok(filter)) = (from.raw(queue_bytes), from.raw(usize::from(filter_len))) else {
            return false;
        };
        each(begins, filter, (queue_len != NONE).then_some(queue));
    }
    true
}

/// The part of a routed message that differs by receiver. [`routed_body`] follows it.
pub(super) fn routed_head(to: &[u8], plain: bool, reroutes: u8, queues: &[&[u8]], msg: &Inbound<'_>) -> Bytes {
    let reply = msg.reply.unwrap_or_default();
    let queues_bytes: usize = queues.iter().map(|queue| queue.len() + 2).sum();
    let mut out = Vec::with_capacity(12 + queues_bytes + to.len() + msg.subject.len() + reply.len());
    out.push(u8::from(plain) | reroutes << 1);
    out.push(u8::try_from(queues.len()).unwrap_or(u8::MAX));
    let subject = (msg.subject != to).then_some(msg.subject);
    put_len(&mut out, Some(to.len()));
    put_len(&mut out, subject.map(<[u8]>::len));
    put_len(&mut out, msg.reply.map(<[u8]>::len));
    out.extend_from_slice(&u32::try_from(msg.headers.len()).unwrap_or(u32::MAX).to_le_bytes());
    for queue in queues.iter().take(usize::from(u8::MAX)) {
        put_len(&mut out, Some(queue.len()));
        out.extend_from_slice(queue);
    }
    out.extend_from_slice(to);
    out.extend_from_slice(subject.unwrap_or_default());
    out.extend_from_slice(reply);
    Bytes::from(out)
}

/// Headers and payload as one part.
pub(super) fn routed_body(msg: &Inbound<'_>) -> Bytes {
    let mut out = Vec::with_capacity(msg.headers.len() + msg.payload.len());
    out.extend_from_slice(msg.headers);
    out.extend_from_slice(msg.payload);
    Bytes::from(out)
}

/// Reads a routed message; `None` when the bytes are not one.
pub(super) fn read_routed(body: &[u8]) -> Option<Routed<'_>> {
    let mut from = Reader::new(body);
    let (flags, queue_count) = (from.u8().ok()?, from.u8().ok()?);
    let (to_len, subject_len, reply_len) = (from.u16().ok()?, from.u16().ok()?, from.u16().ok()?);
    let headers_len = from.u32().ok()? as usize;
    let queues_at = from.offset();
    for _ in 0..queue_count {
        read_name(&mut from)?;
    }
    let queues = &body[queues_at..from.offset()];
    let to = from.raw(to_len.into()).ok()?;
    let mut optional = |len: u16| (len != NONE).then(|| from.raw(len.into())).transpose().ok();
    let subject = optional(subject_len)?.unwrap_or(to);
    let reply = optional(reply_len)?;
    let headers = from.raw(headers_len).ok()?;
    let msg = Inbound { subject, reply, headers, payload: from.rest() };
    Some(Routed { to, plain: flags & PLAIN != 0, reroutes: flags >> 1 & REROUTES_MAX, queues, msg })
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn routed_messages_read_back() {
        for (subject, reply, queues) in [
            (&b"a.b"[..], None, vec![]),
            (b"other", Some(&b"_R.1"[..]), vec![&b"q1"[..], b""]),
            (b"", Some(b""), vec![b"long queue name"]),
        ] {
            let msg = Inbound { subject, reply, headers: b"NATS/1.0\r\n\r\n", payload: b"body" };
            let mut wire = routed_head(b"a.b", true, 2, &queues, &msg).to_vec();
            wire.extend_from_slice(&routed_body(&msg));
            let back = read_routed(&wire).unwrap();
            assert_eq!((back.to, back.plain, back.reroutes), (&b"a.b"[..], true, 2));
            assert_eq!((back.msg.subject, back.msg.reply), (subject, reply));
            assert_eq!((back.msg.headers, back.msg.payload), (msg.headers, msg.payload));
            assert!(queues.iter().all(|queue| queue_names(back.queues).any(|name| name == *queue)));
            assert!(!queue_names(back.queues).any(|name| name == b"q9"));
        }
    }

    #[test]
    fn interest_reads_back() {
        let mut wire = Vec::new();
        put_interest(&mut wire, true, b"a.>", None);
        put_interest(&mut wire, false, b"b", Some(b"q"));
        let mut seen = Vec::new();
        let whole = each_interest(&wire, |begins, filter, queue| {
            seen.push((begins, filter.to_vec(), queue.map(<[u8]>::to_vec)));
        });
        assert!(whole);
        assert_eq!(seen, [(true, b"a.>".to_vec(), None), (false, b"b".to_vec(), Some(b"q".to_vec()))]);
        assert!(!each_interest(&wire[..wire.len() - 1], |_, _, _| {}));
        assert!(!each_interest(&[7, 0, 0, 0, 0], |_, _, _| {}));
    }

    #[test]
    fn random_bytes_never_panic() {
        let mut random = rand::rngs::StdRng::seed_from_u64(7);
        for _ in 0..5_000 {
            let mut bytes = vec![0u8; random.random_range(0..60)];
            random.fill(&mut bytes[..]);
            for byte in bytes.iter_mut().take(12).skip(1) {
                if random.random() {
                    *byte = random.random_range(0..4);
                }
            }
            if let Some(routed) = read_routed(&bytes) {
                assert!(routed.msg.payload.len() <= bytes.len());
                queue_names(routed.queues).any(|name| name == b"q");
            }
            each_interest(&bytes, |_, filter, _| assert!(filter.len() <= bytes.len()));
        }
    }
}
