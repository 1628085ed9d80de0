//! The due times of a restored stream's schedules, if its archive holds only messages.

use std::collections::BTreeMap;

use headwater_protocol::subject;

use super::{NEVER, Pattern, Schedules, pattern};
use crate::frame::{Record, RecordFlags};
use crate::ids::{StreamSeq, Timestamp};
use crate::stream::Ttl;
use crate::stream::headers::FeatureHeaders;

/// The schedule in force on each subject.
#[derive(Debug, Default)]
pub(in crate::stream) struct Replay(BTreeMap<Box<[u8]>, StreamSeq>);

impl Replay {
    /// Advances or stops the earlier schedule that a message affects.
    pub(in crate::stream) fn add(&mut self, record: &Record<'_>, schedules: &mut Schedules) {
        let found = FeatureHeaders::scan(record.headers());
        if let (Some(scheduler), Some(next)) = (found.scheduler, found.schedule_next) {
            if let Some(seq) = self.0.get(scheduler) {
                schedules.move_to(*seq, pattern::parse_time(next).unwrap_or(NEVER));
            }
        } else if let Some(superseded) = self.0.remove(record.subject()) {
            schedules.move_to(superseded, NEVER);
        }
        if record.flags.has(RecordFlags::SCHEDULE) {
            self.0.insert(record.subject().into(), record.seq);
        }
    }
}

impl Schedules {
    /// As read from an image with these due times.
    pub(in crate::stream) fn with_moved(moved: Vec<(StreamSeq, Timestamp)>) -> Self {
        Self { moved: moved.into_iter().collect(), ..Self::default() }
    }
}

/// Whether these are the headers of a schedule that produces valid messages.
pub(in crate::stream) fn can_fire(found: &FeatureHeaders<'_>) -> bool {
    matches!(Pattern::of(found), Ok(Some(_)))
        && found.target.is_some_and(subject::is_valid_literal)
        && found.schedule_ttl.is_none_or(|ttl| Ttl::parse(ttl).is_some())
}
