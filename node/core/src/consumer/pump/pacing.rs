//! Slows delivery down for `rate_limit_bps` and `replay_policy: original`.

use super::super::options::Options;
use super::super::view::MessageView;
use crate::ids::{StreamSeq, Timestamp};

/// Bytes that a rate-limited consumer may send at once, unless the stream limits the size of a message.
const BURST_BYTES: u64 = 1 << 20;
/// A replay makes up for a timer that was this late. After a longer stall it keeps the gaps instead.
const CATCH_UP_NS: u64 = 20_000_000;

#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// The time up to which the rate's allowance is spent.
    spent_until: Timestamp,
    /// Messages from here on arrived during the replay, and are not delayed.
    replay_end: Option<StreamSeq>,
    /// When the last replayed message was stored, and when it was due.
    replayed: Option<(Timestamp, Timestamp)>,
}

impl Pacing {
    /// Accounts for a message that is sent now, or returns when it may be. `new` is set for a first delivery.
    pub(super) fn admit(
        &mut self,
        options: &Options,
        view: &dyn MessageView,
        new: Option<StreamSeq>,
        bytes: u64,
        now: Timestamp,
    ) -> Result<(), Timestamp> {
        let mut replayed = self.replayed;
        if options.replay_original
            && let Some(seq) = new.filter(|seq| *seq < *self.replay_end.get_or_insert_with(|| view.next_seq()))
            && let Some(stored) = view.stored_at(seq)
        {
            let due = replayed.map_or(now, |(previous, sent)| sent.plus_ns(stored.since_ns(previous)));
            if due > now {
                return Err(due);
            }
            replayed = Some((stored, if now.since_ns(due) <= CATCH_UP_NS { due } else { now }));
        }
        if let Some(rate) = options.push.as_ref().and_then(|push| push.bits_per_second) {
            let duration_ns = |bytes: u64| bytes.saturating_mul(8_000_000_000) / rate;
            let burst = view.message_len_max().unwrap_or(BURST_BYTES).max(bytes);
            let full = Timestamp::new(now.get().saturating_sub(duration_ns(burst)));
            let due = self.spent_until.max(full).plus_ns(duration_ns(bytes));
            if due > now {
                return Err(due);
            }
            self.spent_until = due;
        }
        self.replayed = replayed;
        Ok(())
    }
}
