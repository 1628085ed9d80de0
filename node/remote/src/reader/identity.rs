//! Tells a recreated stream from one whose `created` was overwritten, as nats-server before 2.15 does when a stream is
//! updated between two restarts.
//!
//! Without evidence a stream counts as recreated, which may repeat messages but never skips one.

use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;

use headwater_protocol::copy::Message;

use super::{Origin, Reader};
use crate::{Error, StreamInfo};

/// Messages that are examined for one that the selection contains (I-14).
const PROBES_MAX: usize = 1024;

/// A message that was read from a stream, by which that stream can be recognized later.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct Landmark {
    seq: u64,
    time_ns: u64,
    evidence: Evidence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Evidence {
    /// The time is the origin's.
    Read,
    /// The time is the origin's, or a later one if its times went back. With the payload's digest.
    Mirrored(u64),
    /// The time is that of the copy, by another clock. With the payload's digest.
    Sourced(u64),
}

fn digest(payload: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(payload);
    hasher.finish()
}

impl Landmark {
    /// A message as the origin returned it.
    pub fn read(message: &Message) -> Self {
        Self { seq: message.seq, time_ns: message.time_ns, evidence: Evidence::Read }
    }

    /// A mirror's copy.
    pub fn mirrored(copy: &Message) -> Self {
        Self { seq: copy.seq, time_ns: copy.time_ns, evidence: Evidence::Mirrored(digest(&copy.payload)) }
    }

    /// A source's copy of the origin's message `seq`.
    pub fn sourced(seq: u64, copy: &Message) -> Self {
        Self { seq, time_ns: copy.time_ns, evidence: Evidence::Sourced(digest(&copy.payload)) }
    }

    /// The last message of a stream or of its mirror, which may be removed.
    pub fn end_of(info: &StreamInfo) -> Option<Self> {
        let time_ns = info.last_ts.ns().filter(|ns| *ns > 0)?;
        Some(Self { seq: info.state.last_seq, time_ns, evidence: Evidence::Read })
    }

    /// Whether `message` is this one. A recreated stream may be sent the same payload again, but only after it was
    /// copied, so the times are compared too. For a source they come from two clocks, so that check is skipped if the
    /// stream is known to be older than its `created`.
    fn matches(&self, message: &Message, predates_creation: bool) -> bool {
        let is_in_time = message.time_ns <= self.time_ns;
        match self.evidence {
            Evidence::Read => message.time_ns == self.time_ns,
            Evidence::Mirrored(own) => own == digest(&message.payload) && is_in_time,
            Evidence::Sourced(own) => own == digest(&message.payload) && (is_in_time || predates_creation),
        }
    }
}

impl Reader {
    /// The newest message up to `through`, or failing that the oldest, of a stream that is a mirror or was one.
    #[doc(hidden)]
    pub async fn landmark(&self, through: u64) -> Result<Option<Landmark>, Error> {
        let is_copied = |message: &Message| message.seq <= through;
        let mut found = self.origin.newest().await?.filter(is_copied);
        for from in [through.max(1), 1] {
            if found.is_none() {
                found = self.origin.first_from(from).await?.filter(is_copied);
            }
        }
        Ok(found.as_ref().map(Landmark::mirrored))
    }

    /// Whether the stream that has incarnation `now` is the one that was copied up to sequence `through`, when it had
    /// incarnation `before`.
    #[doc(hidden)]
    pub async fn is_same_stream(
        &self,
        [before, now]: [u64; 2],
        through: u64,
        last: Option<Landmark>,
    ) -> Result<bool, Error> {
        let Origin { connection, stream, .. } = &self.origin;
        let info = connection.stream_info(stream).await?;
        if info.incarnation() != now {
            return Err(Error::Unavailable(format!("stream {stream} changed during a read")));
        }
        let is_same =
            info.state.last_seq >= through && Box::pin(self.has_history(&info, before, through, last)).await?;
        self.unchanged(&info, true).await?;
        Ok(is_same)
    }

    async fn has_history(
        &self,
        info: &StreamInfo,
        before: u64,
        through: u64,
        last: Option<Landmark>,
    ) -> Result<bool, Error> {
        let created = info.incarnation();
        let is_old = |ns: Option<u64>| ns.is_some_and(|ns| (1..created).contains(&ns));
        // A mirror's messages can always be older than the mirror.
        let predates_creation =
            info.mirror.is_none() && (is_old(info.state.first_ts.ns()) || is_old(info.last_ts.ns()));
        let mut has_evidence = predates_creation;
        if let Some(last) = last {
            let Origin { connection, stream, .. } = &self.origin;
            let unfiltered = Origin { connection: Arc::clone(connection), stream: stream.clone(), filter: ">".into() };
            let time_ns = match unfiltered.first_from(last.seq).await?.filter(|found| found.seq == last.seq) {
                Some(found) if !last.matches(&found, predates_creation) => return Ok(false),
                Some(found) => {
                    has_evidence = true;
                    Some(found.time_ns)
                }
                None if created < before || matches!(last.evidence, Evidence::Sourced(_)) => None,
                None => Some(last.time_ns),
            };
            // A stream that replaces another is created after that one's last message.
            if time_ns >= Some(created) {
                return Ok(true);
            }
        }
        // A restored backup also has old messages, but may have reused the sequences after them.
        Ok(has_evidence && !self.may_have_selected_since(created, through).await?)
    }

    /// Whether a selected message up to `through` was stored at or after `time_ns`.
    async fn may_have_selected_since(&self, time_ns: u64, through: u64) -> Result<bool, Error> {
        let mut after = self.origin.last_before(time_ns, 0, through).await?;
        for _ in 0..PROBES_MAX {
            match self.origin.first_from(after + 1).await?.filter(|message| message.seq <= through) {
                Some(message) if self.selection.contains(&message) => return Ok(true),
                Some(message) => after = message.seq,
                None => return Ok(false),
            }
        }
        Ok(true)
    }
}
