//! Rules for consumer requests that depend on the stream's state.

use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::subject::FilterSet;

use super::config::{ConsumerConfig, DeliverPolicy};
use super::options::Options;
use super::set::ConsumerSet;
use super::state::ConsumerState;
use super::view::MessageView;
use crate::ids::StreamSeq;
use crate::stream::StreamState;

impl ConsumerSet {
    /// Checks that no other consumer of a work queue would get the same messages as this one.
    ///
    /// # Errors
    /// `10099` or `10100`.
    pub fn check_work_queue(&self, config: &ConsumerConfig) -> Result<(), ApiError> {
        let mut others = self.consumers.values().map(ConsumerState::config).filter(|other| other.name != config.name);
        if config.filters.is_all() {
            return others.next().map_or(Ok(()), |_| Err(error::CONSUMER_WQ_MULTIPLE_UNFILTERED));
        }
        let mut own = FilterSet::new();
        for filter in config.filters.as_slice() {
            own.insert(filter.as_bytes());
        }
        let overlaps = others.any(|other| {
            other.filters.is_all()
                || other.filters.as_slice().iter().any(|filter| own.overlapping(filter.as_bytes()).is_some())
        });
        if overlaps { Err(error::CONSUMER_WQ_NOT_UNIQUE) } else { Ok(()) }
    }
}

impl ConsumerState {
    /// Where a reset continues: at `asked`, or after the ack floor if that is zero. As in consumer info, that floor is
    /// not below the start of the stream.
    ///
    /// # Errors
    /// `10204` if the deliver policy excludes that sequence.
    pub fn reset_target(&self, asked: StreamSeq, view: &dyn MessageView) -> Result<StreamSeq, ApiError> {
        let first = view.stream().map_or(StreamSeq::FIRST, StreamState::first_seq);
        let why = match self.config.deliver_policy {
            _ if asked == StreamSeq::ZERO => return Ok(self.ack_floor().stream.next().max(first)),
            _ if !asked.is_countable() => "invalid reset: sequence is too large",
            // The copy keeps its own position, so what lies before it would be acknowledged without being copied.
            _ if asked <= self.ack_floor().stream && Options::of(self).push.is_some_and(|push| push.feeds_copy) => {
                "invalid reset: a consumer that feeds a mirror or source cannot go back"
            }
            DeliverPolicy::ByStartSequence(start) if asked < start => "invalid reset: below start seq",
            DeliverPolicy::ByStartTime(start) if asked < view.first_at_or_after(start) => {
                "invalid reset: below start time"
            }
            DeliverPolicy::All | DeliverPolicy::ByStartSequence(_) | DeliverPolicy::ByStartTime(_) => return Ok(asked),
            DeliverPolicy::Last | DeliverPolicy::New | DeliverPolicy::LastPerSubject => "invalid reset: not allowed",
        };
        Err(ApiError::new(400, 10204, why))
    }
}
