//! Encodes votes, log entries and Raft messages. The format is Headwater's own, because openraft promises no stable
//! encoding.
//!
//! All numbers are little endian. An entry on the wire is `index u64 | term u64 | kind u8 | len u32 | payload`. In the
//! WAL, the record carries the index and the term, and the payload is the same.

use bytes::{BufMut, Bytes, BytesMut};
use headwater_core::codec::{DecodeError, SharedReader};
use headwater_core::ids::{GroupId, RaftNodeId};
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, AppendError, VoteRequest, VoteResponse};

use super::tags::{self, Tags};
use super::types::*;

pub(super) const ENTRY_BLANK: u8 = 0;
pub(super) const ENTRY_COMMAND: u8 = 1;
pub(super) const ENTRY_MEMBERS: u8 = 2;

/// Payloads of at least this length are not copied out of the read buffer.
const SHARED_BYTES_MIN: usize = 32 << 10;

/// A message that does not parse: the peer runs another version, or the bytes are corrupt.
#[derive(Debug, thiserror::Error)]
#[error("bad raft message: {0}")]
pub(crate) struct BadMessage(&'static str);

impl From<DecodeError> for BadMessage {
    fn from(_: DecodeError) -> Self {
        Self("cut short")
    }
}

/// The group and member that a request is for.
pub(super) fn read_address(r: &mut SharedReader) -> Result<(GroupId, RaftNodeId), BadMessage> {
    Ok((GroupId::new(r.u64()?), RaftNodeId::new(r.u64()?)))
}

pub(super) fn read_log_id(r: &mut SharedReader) -> Result<Option<LogId>, BadMessage> {
    if r.u8()? == 0 {
        return Ok(None);
    }
    let (term, index) = (r.u64()?, r.u64()?);
    Ok(Some(to_log_id(countable(term, index)?)))
}

pub(super) fn read_vote(r: &mut SharedReader) -> Result<Vote, BadMessage> {
    let (term, node, committed) = (r.u64()?, r.u64()?, r.u8()?);
    countable(term, 0)?;
    Ok(if committed == 1 { Vote::new_committed(term, node) } else { Vote::new(term, node) })
}

/// Rejects a term or index that is too large to be real. openraft increments both, which must not overflow.
fn countable(term: u64, index: u64) -> Result<LogPos, BadMessage> {
    let position = log_pos(term, index);
    if position.is_countable() { Ok(position) } else { Err(BadMessage("term or index out of range")) }
}

pub(super) fn put_log_id(out: &mut BytesMut, id: Option<&LogId>) {
    match id {
        None => out.put_u8(0),
        Some(id) => {
            let pos = from_log_id(id);
            out.put_u8(1);
            out.put_u64_le(pos.term.get());
            out.put_u64_le(pos.index.get());
        }
    }
}

/// Writes `term u64 | candidate u64 | committed u8`. openraft calls a vote *committed* once a quorum has granted it,
/// which makes the candidate that term's leader.
pub(super) fn put_vote(out: &mut BytesMut, vote: &Vote) {
    out.put_u64_le(vote.leader_id().term);
    out.put_u64_le(vote.leader_id().voted_for);
    out.put_u8(u8::from(vote.is_committed()));
}

pub(super) fn vote_bytes(vote: &Vote) -> Bytes {
    let mut out = BytesMut::with_capacity(17);
    put_vote(&mut out, vote);
    out.freeze()
}

/// The kind byte and payload an entry has in the WAL and on the wire.
pub(super) fn entry_payload(entry: &Entry) -> (u8, Bytes) {
    match &entry.payload {
        EntryPayload::Blank => (ENTRY_BLANK, Bytes::new()),
        EntryPayload::Normal(command) => {
            assert!(!command.is_unread(), "a placeholder is never stored or sent");
            (ENTRY_COMMAND, command.0.clone())
        }
        EntryPayload::Membership(membership) => {
            let members = from_stored(&StoredMembership::new(None, membership.clone()));
            (ENTRY_MEMBERS, Bytes::from(serde_json::to_vec(&members).expect("a membership is plain data")))
        }
    }
}

pub(super) fn entry_from(term: u64, index: u64, kind: u8, payload: Bytes) -> Result<Entry, BadMessage> {
    let position = countable(term, index)?;
    let payload = match kind {
        ENTRY_BLANK => EntryPayload::Blank,
        ENTRY_COMMAND => EntryPayload::Normal(Command(payload)),
        ENTRY_MEMBERS => {
            let members: Members = serde_json::from_slice(&payload).map_err(|_| BadMessage("membership entry"))?;
            EntryPayload::Membership(to_stored(&members).membership().clone())
        }
        _ => return Err(BadMessage("unknown entry kind")),
    };
    Ok(Entry::new(to_log_id(position), payload))
}

/// Encodes a request as parts to be sent in order, after `head`. Large payloads are shared, not copied.
pub(super) fn append_request(head: BytesMut, request: &AppendEntriesRequest<TypeConfig>) -> Vec<Bytes> {
    tagged_append_request(head, request, None)
}

/// As [`append_request`], followed by the entries' tags.
pub(super) fn tagged_append_request(
    head: BytesMut,
    request: &AppendEntriesRequest<TypeConfig>,
    tags: Option<&dyn Tags>,
) -> Vec<Bytes> {
    let mut out = head;
    put_vote(&mut out, &request.vote);
    put_log_id(&mut out, request.prev_log_id.as_ref());
    put_log_id(&mut out, request.leader_commit.as_ref());
    out.put_u32_le(u32::try_from(request.entries.len()).expect("an append holds at most max_payload_entries"));
    let mut parts = Vec::with_capacity(1 + request.entries.len() * 2);
    for entry in &request.entries {
        let (kind, payload) = entry_payload(entry);
        let pos = from_log_id(&entry.log_id());
        out.put_u64_le(pos.index.get());
        out.put_u64_le(pos.term.get());
        out.put_u8(kind);
        out.put_u32_le(u32::try_from(payload.len()).expect("a frame is below 4 GiB"));
        // A small payload is copied, to save a part of its own.
        if payload.len() >= 1024 {
            parts.push(out.split().freeze());
            parts.push(payload);
        } else {
            out.extend_from_slice(&payload);
        }
    }
    if let Some(known) = tags {
        tags::put(known, &request.entries, &mut out);
    }
    if !out.is_empty() {
        parts.push(out.freeze());
    }
    parts
}

pub(super) fn read_append_request(r: &mut SharedReader) -> Result<AppendEntriesRequest<TypeConfig>, BadMessage> {
    let vote = read_vote(r)?;
    let prev_log_id = read_log_id(r)?;
    let leader_commit = read_log_id(r)?;
    let count = r.u32()? as usize;
    let mut entries = Vec::with_capacity(count.min(4096));
    for _ in 0..count {
        let (index, term, kind, len) = (r.u64()?, r.u64()?, r.u8()?, r.u32()? as usize);
        let payload = r.raw(len)?;
        // Entries stay in the log's cache and the store for a long time, so a small one must not keep the whole read
        // buffer alive.
        let payload = if len < SHARED_BYTES_MIN { Bytes::copy_from_slice(&payload) } else { payload };
        entries.push(entry_from(term, index, kind, payload)?);
    }
    Ok(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
}

pub(super) type AppendResult = openraft::raft::AppendResult<TypeConfig>;

pub(super) fn put_append_result(out: &mut BytesMut, result: &AppendResult) {
    match result {
        Ok(matched) => {
            out.put_u8(0);
            put_log_id(out, matched.as_ref());
        }
        // The wire has no field for the hint.
        Err(AppendError::Conflict { log_id: at, hint: _ }) => {
            out.put_u8(1);
            put_log_id(out, Some(at));
        }
        Err(AppendError::HigherVote(vote)) => {
            out.put_u8(2);
            put_vote(out, vote);
        }
    }
}

pub(super) fn read_append_result(r: &mut SharedReader) -> Result<AppendResult, BadMessage> {
    Ok(match r.u8()? {
        0 => Ok(read_log_id(r)?),
        1 => Err(AppendError::Conflict {
            log_id: read_log_id(r)?.ok_or(BadMessage("conflict without a position"))?,
            hint: None,
        }),
        2 => Err(AppendError::HigherVote(read_vote(r)?)),
        _ => return Err(BadMessage("unknown append result")),
    })
}

pub(super) fn put_vote_request(out: &mut BytesMut, request: &VoteRequest<TypeConfig>) {
    put_vote(out, &request.vote);
    put_log_id(out, request.last_log_id.as_ref());
    out.put_u8(u8::from(request.leadership_transfer_from.is_some()));
}

/// The wire format says that a leadership transfer started the election, but not which leader sent the transfer. The
/// candidate campaigns in the term after that leader's, and a term has only one leader. So the transfer is attributed
/// to the leader in the reader's `own` vote only if that leader's term directly precedes the candidate's.
pub(super) fn read_vote_request(r: &mut SharedReader, own: &Vote) -> Result<VoteRequest<TypeConfig>, BadMessage> {
    let mut request = VoteRequest::<TypeConfig>::new(read_vote(r)?, read_log_id(r)?);
    let follows_sender = own.is_committed() && own.leader_id().term + 1 == request.vote.leader_id().term;
    request.leadership_transfer_from = (r.u8()? == 1 && follows_sender).then_some(*own);
    Ok(request)
}

pub(super) fn put_vote_response(out: &mut BytesMut, response: &VoteResponse<TypeConfig>) {
    put_vote(out, &response.vote);
    put_log_id(out, response.last_log_id.as_ref());
    out.put_u8(u8::from(response.vote_granted));
}

pub(super) fn read_vote_response(r: &mut SharedReader) -> Result<VoteResponse<TypeConfig>, BadMessage> {
    let vote = read_vote(r)?;
    let last = read_log_id(r)?;
    let granted = r.u8()? == 1;
    Ok(VoteResponse::new(vote, last, granted))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        to_log_id(log_pos(term, index))
    }

    #[test]
    fn append_request_survives_the_wire() {
        let members = Members {
            at: None,
            configs: vec![[1, 2, 3].map(RaftNodeId::new).into()],
            nodes: [1, 2, 3, 4].map(RaftNodeId::new).into(),
        };
        let request = AppendEntriesRequest::<TypeConfig> {
            vote: Vote::new_committed(7, 2),
            prev_log_id: Some(id(6, 41)),
            entries: vec![
                entry_from(7, 42, ENTRY_BLANK, Bytes::new()).unwrap(),
                entry_from(7, 43, ENTRY_COMMAND, Bytes::from(vec![9; 5000])).unwrap(),
                entry_from(7, 44, ENTRY_MEMBERS, Bytes::from(serde_json::to_vec(&members).unwrap())).unwrap(),
                entry_from(7, 45, ENTRY_COMMAND, Bytes::from_static(b"small")).unwrap(),
            ],
            leader_commit: None,
        };
        let wire: Vec<u8> = append_request(BytesMut::new(), &request).concat();
        let back = read_append_request(&mut SharedReader::new(Bytes::from(wire.clone()))).unwrap();
        assert_eq!(format!("{back:?}"), format!("{request:?}"));
        for cut in 0..wire.len() {
            assert!(
                read_append_request(&mut SharedReader::new(Bytes::copy_from_slice(&wire[..cut]))).is_err(),
                "cut at {cut}"
            );
        }
    }

    #[test]
    fn results_survive_the_wire() {
        for result in [
            Ok(None),
            Ok(Some(id(3, 9))),
            Err(AppendError::Conflict { log_id: id(2, 1), hint: None }),
            Err(AppendError::HigherVote(Vote::new(9, 4))),
        ] {
            let mut out = BytesMut::new();
            put_append_result(&mut out, &result);
            assert_eq!(read_append_result(&mut SharedReader::new(out.freeze())).unwrap(), result);
        }
    }

    #[test]
    fn a_transfer_overrides_only_the_lease_of_the_leader_that_ordered_it() {
        let leader = Vote::new_committed(4, 2);
        for from in [None, Some(leader)] {
            let request =
                VoteRequest { leadership_transfer_from: from, ..VoteRequest::new(Vote::new(5, 1), Some(id(4, 4))) };
            let mut out = BytesMut::new();
            put_vote_request(&mut out, &request);
            assert_eq!((out.len(), out.last()), (35, Some(&u8::from(from.is_some()))), "as earlier releases read it");
            let read = |own| read_vote_request(&mut SharedReader::new(out.clone().freeze()), &own).unwrap();
            assert_eq!(read(leader), request);
            for other in [Vote::new_committed(3, 2), Vote::new_committed(5, 3), Vote::new(4, 2)] {
                assert_eq!(read(other).leadership_transfer_from, None, "{other}");
            }
        }
    }

    /// Incrementing such a term or index would eventually overflow.
    #[test]
    fn terms_and_indexes_out_of_range_are_rejected() {
        let most = u64::MAX / 2;
        for (term, index, is_read) in [(most, most, true), (most + 1, 1, false), (1, most + 1, false)] {
            let mut out = BytesMut::new();
            put_log_id(&mut out, Some(&id(term, index)));
            assert_eq!(read_log_id(&mut SharedReader::new(out.freeze())).is_ok(), is_read, "{term} {index}");
            assert_eq!(entry_from(term, index, ENTRY_BLANK, Bytes::new()).is_ok(), is_read, "{term} {index}");
            assert_eq!(
                read_vote(&mut SharedReader::new(vote_bytes(&Vote::new(term, 7)))).is_ok(),
                term <= most,
                "{term}"
            );
        }
    }

    #[test]
    fn votes_and_members_are_as_documented() {
        let page = include_str!("../../../docs/formats/raft.md");
        let shown = |text: &str| assert!(page.lines().any(|line| line == text), "{text}");
        let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ");
        let vote = vote_bytes(&Vote::new_committed(3, 77));
        assert_eq!(vote.len(), 17);
        shown(&hex(&vote));
        assert_eq!(read_vote(&mut SharedReader::new(vote)).unwrap(), Vote::new_committed(3, 77));
        assert_eq!(vote_bytes(&Vote::new(3, 77)).last(), Some(&0));

        let json = |members: &Members| serde_json::to_string(members).unwrap();
        let voters = Members {
            at: None,
            configs: vec![[77, 78, 79].map(RaftNodeId::new).into()],
            nodes: [77, 78, 79, 80].map(RaftNodeId::new).into(),
        };
        let entry = entry_from(3, 41, ENTRY_MEMBERS, Bytes::from(json(&voters))).unwrap();
        let (kind, payload) = entry_payload(&entry);
        assert_eq!((kind, payload), (2, Bytes::from(json(&voters))));
        shown(&json(&voters));
        let configs = vec![[77, 78, 79].map(RaftNodeId::new).into(), [77, 78, 80].map(RaftNodeId::new).into()];
        let joint = Members { at: Some(log_pos(3, 42)), configs, ..voters };
        shown(&json(&joint));
        assert_eq!(from_stored(&to_stored(&joint)), joint);
        assert_eq!((ENTRY_BLANK, ENTRY_COMMAND), (0, 1));
        assert!(page.contains(&json(&Members::default())));
    }
}
