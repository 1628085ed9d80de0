//! Admission and timers over a store whose messages are all on disk.

use std::cell::RefCell;
use std::collections::BTreeSet;

use super::features::{SECOND, timed};
use super::world::{Store, World};
use crate::frame::{OwnedRecord, StoredRecord};
use crate::ids::{StreamSeq, Timestamp};
use crate::stream::{Damaged, Limits, Outline, Records, Settings, TimerRound};

/// A message is ready the second time it is asked for. Reading it earlier panics.
pub(super) struct Cold<'a>(&'a Store, RefCell<BTreeSet<StreamSeq>>);

impl<'a> Cold<'a> {
    pub(super) fn new(store: &'a Store) -> Self {
        Self(store, RefCell::default())
    }
}

impl Records for Cold<'_> {
    fn is_ready(&self, seq: StreamSeq) -> bool {
        !self.1.borrow_mut().insert(seq)
    }

    fn record(&self, seq: StreamSeq) -> Result<Option<OwnedRecord>, Damaged> {
        self.0.record(seq)
    }

    fn stored_record(&self, seq: StreamSeq) -> Result<Option<StoredRecord>, Damaged> {
        assert!(self.1.borrow().contains(&seq), "message {seq} is read without `is_ready`");
        self.0.stored_record(seq)
    }

    fn outline(&self, seq: StreamSeq) -> Option<Outline> {
        self.0.outline(seq)
    }
}

#[test]
fn timers_wait_for_a_cold_message_and_then_act() {
    let limits = Limits { max_age_ns: Some(SECOND), ..Limits::default() };
    let cases: [(Settings, &[(&str, &str)]); 4] = [
        (Settings { limits, ..Settings::default() }, &[]),
        (Settings { limits, ..timed() }, &[]),
        (timed(), &[("Nats-TTL", "1s")]),
        (timed(), &[("Nats-Schedule", "@every 1s"), ("Nats-Schedule-Target", "b")]),
    ];
    for (settings, headers) in cases {
        let mut world = World::new(settings);
        world.seq("a", headers);
        world.drain();
        let cold = Cold::new(&world.leader.store);
        let round = TimerRound { now: Timestamp::new(world.now + 3 * SECOND), ..TimerRound::default() };
        let acted = [(); 2].map(|()| world.admission.run_timers(&world.leader.state, &cold, round));
        assert_eq!(acted, [false, true], "{headers:?}");
    }
}
