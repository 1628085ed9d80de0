//! Expiry, markers and schedules against a model that reads the committed log, while leaders change between any two
//! entries and replicas restart.

use std::collections::BTreeMap;

use headwater_protocol::headers::HeaderBlock;
use headwater_protocol::rfc3339::{self, ApiTime};

use super::features::{EXPECT, SECOND, purge, timed};
use super::world::World;
use crate::frame::{Frame, FrameKind, Record};
use crate::hash::mix64;
use crate::ids::StreamSeq;
use crate::stream::{Command, Limits, Settings, decode_command};

const MAX_AGE: u64 = 5 * SECOND;

struct Message {
    subject: String,
    expires: u64,
    is_marker: bool,
}

#[derive(Default)]
struct Model {
    live: BTreeMap<u64, Message>,
    /// When each active schedule is due.
    schedules: BTreeMap<String, u64>,
    markers: u64,
    fired: u64,
}

impl Model {
    fn purge(&mut self, subject: &str) {
        self.live.retain(|_, message| message.subject != subject);
        self.schedules.remove(subject);
    }

    fn store(&mut self, record: &Record<'_>) {
        let header = |name| HeaderBlock(record.headers()).get(name).map(|value| str::from_utf8(value).unwrap());
        let time = |text: &str| text.parse::<ApiTime>().unwrap().ns().unwrap();
        let (subject, ts) = (str::from_utf8(record.subject()).unwrap().to_owned(), record.ts.get());
        let older: Vec<_> = self.live.iter().filter(|(_, message)| message.subject == subject).collect();
        if let Some(expected) = header(EXPECT) {
            assert_eq!(expected, older.last().map_or(0, |(seq, _)| **seq).to_string());
        }
        let is_marker = header("Nats-Marker-Reason").is_some();
        if is_marker {
            assert!(older.last().is_some_and(|(_, last)| !last.is_marker), "a marker without a value");
            assert!(older.iter().all(|(_, message)| message.expires <= ts), "a marker hides a current value");
            self.markers += 1;
        }
        if let Some(scheduler) = header("Nats-Scheduler") {
            if subject == "out" {
                assert!(self.schedules.get(scheduler).is_some_and(|due| *due <= ts), "fired early or twice");
                self.fired += 1;
            }
            match header("Nats-Schedule-Next").unwrap() {
                "purge" => self.purge(scheduler),
                next => {
                    assert!(time(next) > ts);
                    self.schedules.insert(scheduler.to_owned(), time(next));
                }
            }
        }
        if header("Nats-Rollup").is_some() {
            self.purge(&subject);
        }
        match header("Nats-Schedule").map(|pattern| pattern.strip_prefix("@at ")) {
            Some(at) => self.schedules.insert(subject.clone(), at.map_or((ts / SECOND + 1) * SECOND, time)),
            None => self.schedules.remove(&subject),
        };
        let expires = match header("Nats-TTL") {
            Some("never") => u64::MAX,
            Some(_) => ts + SECOND,
            None => ts + MAX_AGE,
        };
        self.live.insert(record.seq.get(), Message { subject, expires, is_marker });
    }

    /// Commits the next entry, if there is one.
    fn commit(&mut self, world: &mut World) -> bool {
        let Some((_, bytes)) = world.admission.seal() else { return false };
        assert!(!world.append(&bytes).is_void());
        let frame = Frame::parse(bytes).unwrap();
        match frame.header().kind {
            FrameKind::Begin => {}
            FrameKind::Messages => frame.records().for_each(|record| self.store(&record)),
            kind => match decode_command(kind, frame.body().unwrap()).unwrap() {
                Command::Purge(purge) => self.purge(&purge.filter.unwrap()),
                Command::ExpireListed(expire) => {
                    for seq in expire.seqs {
                        let Some(expired) = self.live.remove(&seq.get()) else { continue };
                        assert!(expired.expires <= expire.now.get(), "expired early");
                        let remains = self.live.values().any(|message| message.subject == expired.subject);
                        assert!(expired.is_marker || remains, "a subject was emptied without a marker");
                    }
                }
                other => panic!("{other:?}"),
            },
        }
        assert_eq!(world.live(), Vec::from_iter(self.live.keys().copied()));
        true
    }
}

fn step(world: &mut World, model: &mut Model, random: u64) {
    let subject = ["a", "b", "c", "d"][(random >> 8) as usize % 4];
    let last = world.leader.state.last_by_subject(subject.as_bytes()).map_or(0, StreamSeq::get).to_string();
    let at = format!("@at {}", rfc3339::format(world.now + SECOND));
    let mut publish = |subject, headers: &[(&str, &str)]| {
        if let Err(why) = world.publish(subject, headers, b"") {
            assert!(matches!(why.err_code(), 10_071 | 10_164 | 10_212), "{why}");
        }
    };
    match random % 25 {
        0 => publish(subject, &[]),
        1 | 2 => publish(subject, &[("Nats-TTL", "1")]),
        3 => publish(subject, &[("Nats-TTL", "never"), (EXPECT, "0")]),
        4 => publish(subject, &[(EXPECT, &last)]),
        5 => publish(subject, &[("Nats-Schedule", &at), ("Nats-Schedule-Target", "out")]),
        6 => publish(subject, &[("Nats-Schedule", "* * * * * *"), ("Nats-Schedule-Target", "out")]),
        7 => publish("cancelled", &[("Nats-Scheduler", subject), ("Nats-Schedule-Next", "purge")]),
        8 => world.start(purge(subject)),
        9 => world.new_term(),
        10 => {
            world.leader.restart();
            world.new_term();
        }
        11..=15 => {
            world.tick((random >> 16) % (2 * SECOND));
        }
        _ => {
            model.commit(world);
        }
    }
}

#[test]
fn timers_act_exactly_once_through_leader_changes_and_restarts() {
    let settings = Settings { limits: Limits { max_age_ns: Some(MAX_AGE), ..Limits::default() }, ..timed() };
    let (mut markers, mut fired) = (0, 0);
    for seed in 1..=150 {
        let (mut world, mut model) = (World::new(settings.clone()), Model::default());
        for n in 1..=200 {
            step(&mut world, &mut model, mix64(seed, n));
        }
        while model.commit(&mut world) || world.tick(0).0 {}
        assert!(model.live.values().all(|message| message.expires > world.now), "seed {seed}: not expired");
        assert!(model.schedules.values().all(|due| *due > world.now), "seed {seed}: not fired");
        world.leader.restart();
        world.check_replicas(&settings);
        markers += model.markers;
        fired += model.fired;
    }
    assert!(markers > 300 && fired > 300, "{markers} markers, {fired} scheduled messages");
}
