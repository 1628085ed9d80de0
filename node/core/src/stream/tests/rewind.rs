//! The stream's time after a leader's clock was ahead.

use super::world::World;
use crate::format_level::FormatLevel;
use crate::ids::StreamSeq;
use crate::stream::{Command, DeleteMessage, Limits, Purge, Settings};

const SECOND: u64 = 1_000_000_000;
const HOUR: u64 = 3600 * SECOND;
const ID: (&str, &str) = ("Nats-Msg-Id", "1");

fn settings(max_age_ns: u64, allow_msg_ttl: bool) -> Settings {
    let limits = Limits { max_age_ns: Some(max_age_ns), ..Limits::default() };
    Settings { limits, duplicate_window_ns: 2 * SECOND, allow_msg_ttl, ..Settings::default() }
}

/// Stores a message an hour ahead, and continues under a leader with the right time.
fn publish_ahead(w: &mut World) {
    publish_ahead_at(w, FormatLevel::FOUR);
}

fn publish_ahead_at(w: &mut World, level: FormatLevel) {
    w.now += HOUR;
    w.seq("a", &[ID]);
    w.drain();
    w.now -= HOUR;
    w.new_term();
    w.admission.set_format_level(level);
    w.drain();
}

fn time_of(w: &World, seq: u64) -> u64 {
    w.leader.record(seq).ts().get()
}

#[test]
fn time_returns_once_no_message_is_ahead() {
    // The purge is still in flight when the next message arrives, or is applied, or a timer comes first.
    for (has_ttls, steps) in [false, true].into_iter().flat_map(|ttls| (0..3).map(move |steps| (ttls, steps))) {
        let settings = settings(3 * SECOND, has_ttls);
        let mut w = World::new(settings.clone());
        w.now = HOUR;
        publish_ahead(&mut w);
        w.tick(SECOND);
        w.start(Command::Purge(Purge::default()));
        match steps {
            0 => {}
            1 => drop(w.drain()),
            _ => drop(w.tick(0)),
        }
        let seq = w.seq("a", &[("Nats-Msg-Id", "2")]);
        assert!(w.drain().iter().all(|applied| !applied.is_void()));
        assert_eq!(time_of(&w, seq), w.now);
        w.leader.restart();
        assert_eq!((w.seq("a", &[ID]), w.seq("a", &[("Nats-Msg-Id", "2")])), (1, 2), "both ids are in the window");

        w.tick(3 * SECOND);
        w.drain();
        assert_eq!(w.live(), [0; 0]);
        w.leader.restart();
        assert_eq!((w.seq("a", &[ID]), w.seq("a", &[("Nats-Msg-Id", "2")])), (3, 4), "both ids have expired");
        w.drain();
        w.check_replicas(&settings);
    }
}

#[test]
fn a_ttl_counts_from_the_right_time_and_older_messages_keep_theirs() {
    let mut w = World::new(settings(2 * HOUR, true));
    let first = w.now;
    w.seq("a", &[]);
    publish_ahead(&mut w);
    w.propose(Command::DeleteMessage(DeleteMessage { seq: StreamSeq::new(2), erase: false }));
    w.seq("a", &[("Nats-TTL", "1s")]);
    w.drain();
    w.tick(SECOND);
    w.drain();
    assert_eq!((w.live(), time_of(&w, 1)), (vec![1], first));
}

#[test]
fn time_stays_while_a_live_message_is_ahead_or_the_format_level_is_low() {
    for is_allowed in [true, false] {
        let mut w = World::new(settings(2 * HOUR, false));
        publish_ahead_at(&mut w, if is_allowed { FormatLevel::FOUR } else { FormatLevel::STREAM_FEATURES });
        w.start(Command::Purge(Purge { keep: is_allowed.then_some(1), ..Purge::default() }));
        for seq in [2, 3] {
            w.seq("a", &[]);
            w.drain();
            assert_eq!(time_of(&w, seq), w.now + HOUR);
        }
    }
}
