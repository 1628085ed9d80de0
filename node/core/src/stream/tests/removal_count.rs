//! The count of what an edit would remove, against what the edit then removes.

use super::cold::Cold;
use super::slices::{self, create, deliver, operate};
use super::world::World;
use crate::budget::Budget;
use crate::consumer::{AckPolicy, ConsumerConfig, ConsumerId, ConsumerOp, Filters, StartAt, UpdateConsumer};
use crate::format_level::FormatLevel;
use crate::hash::mix64;
use crate::ids::Timestamp;
use crate::stream::{Command, ConsumerEdits, Discard, Expire, Limits, RemovalCount, Removed, Retention, Settings};

const FILTERS: [&[&str]; 4] = [&[], &["s.0"], &["s.1", "s.2"], &["s.0", "s.3"]];

struct Dice(u64);

impl Dice {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = mix64(self.0, 1);
        self.0 % end
    }

    fn filters(&mut self) -> &'static [&'static str] {
        FILTERS[self.below(4) as usize]
    }
}

fn consumer(number: u64, filters: &[&str]) -> ConsumerConfig {
    ConsumerConfig { ack_policy: AckPolicy::Explicit, ..slices::config(&format!("c{number}"), filters) }
}

/// Up to 60 messages of unequal sizes, 10 ns apart. The first consumer may have received some.
fn filled(dice: &mut Dice, retention: Retention, consumers: u64) -> World {
    let mut world = World::new(Settings { retention, ..Settings::default() });
    world.admission.set_format_level(FormatLevel::FOUR);
    for number in 1..=consumers {
        operate(&mut world, &[create(consumer(number, dice.filters()), StartAt::AfterLast)]);
    }
    for _ in 0..dice.below(60) {
        world.now += 10;
        let (subject, payload) = (format!("s.{}", dice.below(4)), vec![0; 1 << dice.below(10)]);
        world.publish(&subject, &[], &payload).unwrap();
        world.drain();
    }
    if consumers > 0 && !world.live().is_empty() && dice.below(2) == 0 {
        let first = world.live()[0];
        operate(&mut world, &[deliver(ConsumerId::new(1), first, 1)]);
    }
    world
}

/// In the smallest slices, over a store whose messages are all on disk.
fn counted(world: &World, mut count: RemovalCount) -> Removed {
    let cold = Cold::new(&world.leader.store);
    while count.advance(&world.leader.state, &cold, &mut Budget::new(8)).is_none() {}
    count.result()
}

#[test]
fn new_settings_remove_what_was_counted() {
    let (mut exact, mut bounded) = (0, 0);
    for seed in 0..600 {
        let mut dice = Dice(seed);
        let mut world = filled(&mut dice, Retention::Limits, seed % 3);
        let mut limit = |most: u64| (dice.below(3) == 0).then(|| 1 + dice.below(most));
        let limits = Limits {
            max_msgs: limit(60),
            max_bytes: limit(8_000),
            max_age_ns: limit(600),
            max_msgs_per_subject: limit(15),
            max_msg_size: None,
        };
        let retention = if dice.below(4) == 0 { Retention::Interest } else { Retention::Limits };
        let discard = if dice.below(4) == 0 { Discard::New } else { Discard::Old };
        let next =
            Settings { limits, retention, discard, discard_new_per_subject: dice.below(2) == 0, ..Settings::default() };
        let (before, now) = (world.leader.state.messages(), Timestamp::new(world.now));
        let count = counted(&world, RemovalCount::new(&world.leader.state, &next, ConsumerEdits::new(), now));
        world.configure(next);
        world.propose(Command::Expire(Expire { now, max_count: 100 }));
        let removed = before - world.leader.state.messages();
        if let Removed::AtMost(most) = count {
            assert!(removed > 0 && (removed..=4 * removed).contains(&most), "seed {seed}: {removed}, {count:?}");
            bounded += 1;
        } else {
            assert_eq!(count, Removed::Exactly(removed), "seed {seed}");
            exact += u32::from(removed > 0);
        }
    }
    assert!(exact > 100 && bounded > 20, "{exact} exact and {bounded} bounded counts");
}

#[test]
fn edits_of_consumers_remove_what_was_counted() {
    let mut removals = 0;
    for seed in 0..300 {
        let mut dice = Dice(seed);
        let retention = if seed % 5 == 0 { Retention::Limits } else { Retention::Interest };
        let consumers = 1 + seed % 3;
        let mut world = filled(&mut dice, retention, consumers);
        let (mut edits, mut ops) = (ConsumerEdits::new(), Vec::new());
        for number in 1..=1 + dice.below(consumers) {
            // Wider filters would make the result depend on the order of the edits.
            let (id, filters) = (ConsumerId::new(number), (number == 1 && dice.below(2) == 0).then(|| dice.filters()));
            edits.insert(id, filters.map(|filters| Filters::new(filters.iter().copied())));
            let update =
                filters.map(|it| Box::new(UpdateConsumer { config: consumer(1, it), config_json: "{}".into() }));
            ops.insert(0, update.map_or(ConsumerOp::Delete { id }, |update| ConsumerOp::Update { id, update }));
        }
        let (state, now) = (&world.leader.state, Timestamp::new(world.now));
        let (before, count) =
            (state.messages(), counted(&world, RemovalCount::new(state, state.settings(), edits, now)));
        for op in ops {
            operate(&mut world, &[op]);
        }
        assert_eq!(count, Removed::Exactly(before - world.leader.state.messages()), "seed {seed}");
        removals += u32::from(count.count() > 0);
    }
    assert!(removals > 50, "{removals} edits removed messages");
}

#[test]
fn a_count_of_bytes_that_is_long_or_unfinished_is_an_estimate_and_another_an_upper_bound() {
    let (mut world, payload) = (World::new(Settings::default()), vec![0; 1 << 20]);
    for _ in 0..70 {
        world.publish("s", &[], &payload).unwrap();
        world.drain();
    }
    let next = Settings { limits: Limits { max_bytes: Some(3 << 20), ..Limits::default() }, ..Settings::default() };
    let count = RemovalCount::new(&world.leader.state, &next, ConsumerEdits::new(), Timestamp::new(world.now));
    assert_eq!([count.result(), counted(&world, count)], [Removed::About(68); 2]);
    let next = Settings { limits: Limits { max_age_ns: Some(1), ..Limits::default() }, ..Settings::default() };
    let count = RemovalCount::new(&world.leader.state, &next, ConsumerEdits::new(), Timestamp::new(world.now));
    assert_eq!([count.result(), counted(&world, count)], [Removed::AtMost(70), Removed::Exactly(0)]);
}
