//! Predicts a subject's last message once every entry in flight is applied.
//!
//! Removals by consumer acknowledgements and by `discard: old` count only when they are applied. No client can observe
//! them before that, so a concurrent publish may be ordered first.

use headwater_protocol::subject;

use super::Admission;
use crate::ids::{StreamSeq, Timestamp};
use crate::stream::in_flight::Removal;
use crate::stream::{Command, Discard, Purge, Records, StreamState};

/// A subject's last message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Last {
    pub(super) seq: Option<StreamSeq>,
    /// False while a purge or a lowered limit in flight may affect it; `seq` is then the best estimate.
    pub(super) is_certain: bool,
}

impl Admission {
    /// What `command` will remove if it is the next entry.
    pub(super) fn removal_by(&self, state: &StreamState, command: &Command) -> Option<Removal> {
        let current = self.settings(state);
        match command {
            Command::Purge(purge) => Some(Removal::Purge(purge.clone())),
            Command::DeleteMessage(delete) => Some(Removal::Listed(vec![delete.seq])),
            Command::ExpireListed(expire) => Some(Removal::Listed(expire.seqs.clone())),
            Command::Expire(_) if current.allow_msg_ttl => Some(Removal::AnyThrough(self.last_seq)),
            Command::Expire(expire) => {
                Some(Removal::StoredBy(Timestamp::new(expire.now.get().checked_sub(current.limits.max_age_ns?)?)))
            }
            Command::Config(change) => {
                let next = &change.settings;
                let is_lower = |next: Option<u64>, now: Option<u64>| {
                    next.is_some_and(|next| current.discard == Discard::New || now.is_none_or(|now| next < now))
                };
                let evicts = next.discard == Discard::Old
                    && (is_lower(next.limits.max_msgs, current.limits.max_msgs)
                        || is_lower(next.limits.max_bytes, current.limits.max_bytes));
                (evicts || next.retention != current.retention).then_some(Removal::AnyThrough(self.last_seq))
            }
            Command::Consumers(_) | Command::Durability(_) | Command::Remove(_) | Command::Advance(_) => None,
        }
    }

    /// The last message up to `up_to` that matches `filter` and survives the removals in flight.
    pub(super) fn last_of(
        &mut self,
        state: &StreamState,
        records: &dyn Records,
        filter: &[u8],
        mut up_to: StreamSeq,
    ) -> Last {
        let mut is_certain = true;
        let ended_at = self.in_flight.ended_schedules.newest(filter).map_or(StreamSeq::ZERO, |(seq, ())| *seq);
        while let Some(seq) = self.newest_match(state, filter, up_to) {
            // A schedule is the oldest message of its subject.
            if seq < ended_at && self.is_schedule(state, filter, seq) {
                break;
            }
            let mut is_listed = false;
            for (_, removal) in &self.in_flight.removals {
                let empties = match removal {
                    Removal::Listed(seqs) => {
                        is_listed |= seqs.binary_search(&seq).is_ok();
                        false
                    }
                    Removal::Through(last) => seq <= *last,
                    Removal::StoredBy(time) => state.is_live(seq) && state.time_of(seq, records) <= *time,
                    Removal::Purge(purge) if may_purge(purge, filter, seq) => {
                        is_certain = false;
                        purge.keep.unwrap_or(0) == 0
                    }
                    Removal::Purge(_) => false,
                    Removal::AnyThrough(last) => {
                        is_certain &= seq > *last;
                        false
                    }
                };
                if empties {
                    return Last { seq: None, is_certain };
                }
            }
            if !is_listed {
                return Last { seq: Some(seq), is_certain };
            }
            up_to = StreamSeq::new(seq.get() - 1);
        }
        // A search of the history also finds nothing if it cannot read a block.
        Last { seq: None, is_certain: is_certain && state.cold_end().is_none_or(|end| up_to.next() >= end) }
    }

    fn newest_match(&mut self, state: &StreamState, filter: &[u8], up_to: StreamSeq) -> Option<StreamSeq> {
        let wildcards = subject::has_wildcards(filter);
        let in_flight = self.in_flight.subjects(self.open.as_ref().map(|open| &open.builder), wildcards);
        if wildcards {
            return in_flight.last_matching(&[filter], up_to).or_else(|| state.last_matching(&[filter], up_to));
        }
        let listed = [in_flight, state.subjects()].into_iter().find_map(|index| index.get(filter)?.last_up_to(up_to));
        // This reads the history only while the removal of a subject's last message is in flight.
        listed.or_else(|| (state.subjects().omitted(filter) > 0).then(|| state.last_matching(&[filter], up_to))?)
    }
}

/// Whether `purge` may remove `seq`, the last message that matches `filter`.
fn may_purge(purge: &Purge, filter: &[u8], seq: StreamSeq) -> bool {
    let purged = purge.filter.as_deref().filter(|purged| !purged.is_empty()).unwrap_or(">").as_bytes();
    let keeps_last = purged == filter && purge.keep.unwrap_or(0) > 0;
    let is_in_range = seq <= purge.up_to_last && purge.seq.is_none_or(|end| end == StreamSeq::ZERO || seq < end);
    is_in_range && !keeps_last && subject::overlaps(purged, filter)
}
