//! Every kind of query against a list, while messages turn cold, are removed and are listed again.

use headwater_core::consumer::{
    AckPolicy, ConsumerConfig, ConsumerOp, ConsumerPump, CreateConsumer, Filters, PullRequest, PumpAction, StartAt,
    Tracking, encode_ops,
};
use headwater_core::hash::mix64;
use headwater_core::stream::{Scan, StreamView};
use headwater_core::subject_index::{PerSubject, Selection, SubjectListing};

use super::*;

const FILTERS: [&[&str]; 7] =
    [&["s.0.2"], &["s.1.*"], &["rare.*"], &["rare.1", "s.*.3"], &["*.*.4", "s.0.>"], &["none"], &[">"]];

fn raw(seqs: impl IntoIterator<Item = StreamSeq>) -> Vec<u64> {
    seqs.into_iter().map(StreamSeq::get).collect()
}

fn check_queries(stream: &Stream, filters: &[&str], at: u64, units: u64) {
    let (state, what) = (&stream.state, format!("{filters:?} at {at}, cold below {:?}", stream.state.cold_end()));
    let (all, rest) = (stream.expected(filters, 0), stream.expected(filters, at));
    assert_eq!(stream.first(filters, at, units), rest.first().copied(), "{what}");
    assert_eq!(stream.count(filters, at, units), rest.len() as u64, "{what}");
    let mut search = Search::default();
    let last = stream.in_slices(units, |budget| search.last(state, filters, budget));
    assert_eq!(last.map(StreamSeq::get), all.last().copied(), "{what}");
    assert_eq!(
        raw(stream.in_slices(units, |budget| search.all(state, filters, seq(at), budget)).iter()),
        rest,
        "{what}"
    );

    let up_to: Vec<u64> = all.iter().copied().filter(|seq| *seq <= at).collect();
    let lasts: BTreeMap<&str, u64> = up_to.iter().map(|seq| (&*stream.model[seq], *seq)).collect();
    let mut selection = Selection::new(filters, StreamSeq::FIRST..=seq(at), PerSubject::LastUpTo(seq(at)));
    let selected = stream.in_slices(units, |budget| state.select(&mut selection, budget));
    assert_eq!(selected, lasts.into_values().collect(), "{what}");

    let (owned, mut scanned, mut from) = (Vec::from_iter(filters.iter().map(ToString::to_string)), Vec::new(), seq(at));
    while from <= state.last_seq() {
        let mut scan = Scan::new(64);
        let step = stream.in_slices(units, |budget| scan.step(state, &owned, from, state.last_seq(), budget));
        scanned.extend(raw(step.seqs));
        from = step.through.next();
    }
    assert_eq!(scanned, rest, "{what}");

    assert_eq!(raw(state.matching_from(filters, seq(at), 70)), rest[..rest.len().min(70)], "{what}");
    assert_eq!(state.count_matching(filters, seq(at)), rest.len() as u64, "{what}");
    assert_eq!(state.last_matching(filters, seq(at)).map(StreamSeq::get), up_to.last().copied(), "{what}");
    rest.first().inspect(|seq| assert_eq!(stream.read(**seq), Some(payload(**seq, 20))));
}

fn run_seed(seed: u64) -> u32 {
    let mut drawn = 0;
    let mut random = |below: u64| {
        drawn += 1;
        mix64(seed, drawn) % below
    };
    let log = [StoreLog::Wal, StoreLog::Own][random(2) as usize];
    // With many subjects, the index has a timeline. The smallest cache holds only what it must.
    let (subjects, cache_bytes) = ([5, 5, 300][random(3) as usize], [1 << 10, 1 << 20][random(2) as usize]);
    let mut stream = Stream::open(SimDisk::new(), log, cache_bytes, BTreeMap::new()).unwrap();
    let mut cold_checks = 0;
    stream.fill(2_000 + 8 * subjects, subjects);
    for _ in 0..40 {
        let last = stream.state.last_seq().get();
        let filters = FILTERS[random(7) as usize];
        match random(16) {
            0..3 => stream.fill(random(900), subjects),
            3..5 => (0..3).for_each(|_| _ = stream.admit(&format!("rare.{}", random(3)), "")),
            5 => stream.delete(1 + random(last), random(2) == 0),
            // The newest cold message of a subject is its anchor.
            6..8 => {
                let end = stream.state.cold_end().map_or(0, StreamSeq::get);
                let cold = stream.expected(filters, 0).into_iter().rev().filter(|seq| *seq < end);
                cold.take(3).for_each(|seq| stream.delete(seq, false));
            }
            8 => stream.purge(filters[0], 2 + random(last / 2 + 1) * random(3), random(3) * 10),
            9 => stream.purge(">", stream.state.first_seq().get() + 1 + random(300), 0),
            10 if random(3) == 0 => {
                let max = 1 + random(400);
                stream.configure(|settings| settings.limits.max_msgs_per_subject = Some(max));
                assert_eq!(stream.state.cold_end(), None);
                let mut kept = BTreeMap::new();
                for (seq, subject) in stream.model.clone().into_iter().rev() {
                    if *kept.entry(subject).and_modify(|count| *count += 1).or_insert(1) > max {
                        stream.model.remove(&seq);
                    }
                }
                stream.tick();
                stream.configure(|settings| settings.limits.max_msgs_per_subject = None);
            }
            10..12 => stream.checkpoint(),
            12 => {
                (0..SETTLE_TICKS).for_each(|_| stream.tick());
                stream.store.poll_erasure();
                stream.store.survey_idle(&stream.state);
                stream.checkpoint();
            }
            _ => {
                stream.apply_all();
                // An R1 stream replays what follows its checkpoint.
                if log == StoreLog::Wal {
                    stream.checkpoint();
                } else {
                    run(&mut stream.store, &stream.disk, FlushWant::Sync, None);
                }
                stream.disk.crash(random(4));
                stream = Stream::open(stream.disk.fork(), log, cache_bytes, stream.model).unwrap();
            }
        }
        stream.apply_all();
        cold_checks += u32::from(stream.state.cold_end().is_some());
        let at = 1 + random(stream.state.last_seq().get());
        check_queries(&stream, FILTERS[random(7) as usize], at, [1, 50, Budget::SLICE_UNITS][random(3) as usize]);
        assert!(stream.store.take_damage().is_none());
    }
    stream.assert_matches_model();
    let mut listing = SubjectListing::new(b">", 0, usize::MAX, usize::MAX);
    stream.in_slices(50, |budget| listing.advance(stream.state.subjects(), budget).then_some(()));
    assert_eq!(Vec::from_iter(listing.into_page()), stream.state.subjects().subjects_matching(b">"));
    cold_checks
}

/// Longer than summaries and erasures wait.
const SETTLE_TICKS: u64 = 61;

#[test]
fn queries_do_not_depend_on_which_messages_are_cold() {
    let seeds = if std::env::var_os("HEADWATER_LONG").is_some() { 400 } else { 40 };
    let check = |seed| std::panic::catch_unwind(|| run_seed(seed)).unwrap_or_else(|_| panic!("seed {seed}"));
    let cold_checks: u32 = (0..seeds).map(check).sum();
    assert!(u64::from(cold_checks) > seeds * 20, "only {cold_checks} checks had cold messages");
}

#[test]
fn a_consumer_gets_every_cold_match_with_its_exact_count_while_more_turn_cold() {
    for (filters, start) in FILTERS.into_iter().flat_map(|filters| [(filters, 1), (filters, 1_234)]) {
        let mut stream = Stream::new(StoreLog::Wal);
        for _ in 0..4 {
            stream.admit("rare.1", "").unwrap();
            stream.fill(1_500, 10);
        }
        let config = ConsumerConfig {
            name: "c".into(),
            filters: Filters::new(filters.iter().copied()),
            ack_policy: AckPolicy::None,
            ..ConsumerConfig::default()
        };
        let create = Box::new(CreateConsumer { config, config_json: "{}".into(), start: StartAt::Next(seq(start)) });
        let mut body = Vec::new();
        encode_ops(&[ConsumerOp::Create { ts: NOW, create }], &mut body);
        stream.propose(Command::Consumers(body.into()));
        stream.checkpoint();
        stream.idle();
        let (id, consumer) = stream.state.consumers().by_name("c").unwrap();
        let mut pump = ConsumerPump::start(id, Tracking::Local, consumer, NOW);
        let reply = "inbox".into();
        let (expires_ns, max_bytes, heartbeat_ns) = (None, None, None);
        pump.pull(PullRequest { reply, batch: 99_999, no_wait: true, expires_ns, max_bytes, heartbeat_ns }, NOW);
        let (mut actions, newest) =
            (Vec::new(), stream.store.blocks[stream.store.blocks.len() - 2].messages.unwrap().1);
        for turn in 0.. {
            if turn == 3 {
                stream.state.cool(newest.next(), &mut Budget::slice());
            }
            let view = StreamView { state: &stream.state, records: &stream.store, has_peers: false, unsettled: None };
            let (consumer, guard) = (stream.state.consumers().get(id).unwrap(), NonBlocking::begin());
            pump.poll(consumer, &view, NOW, &mut actions);
            drop(guard);
            if !stream.finish_reads() && pump.next_deadline(consumer) != Some(Timestamp::ZERO) {
                break;
            }
        }
        let delivered = actions.iter().filter_map(|action| match action {
            PumpAction::Deliver(delivery) => Some((delivery.seq.get(), delivery.pending)),
            _ => None,
        });
        let expected = stream.expected(filters, start);
        let expected = Vec::from_iter(expected.iter().copied().zip((0..expected.len() as u64).rev()));
        assert_eq!(Vec::from_iter(delivered), expected, "{filters:?} from {start}");
        assert_eq!(stream.resources.stats().fallback_reads, 0);
    }
}

#[test]
fn a_conditional_publish_sees_the_cold_message_before_one_whose_deletion_is_in_flight() {
    let mut stream = Stream::new(StoreLog::Wal);
    let [older, newer] = [(); 2].map(|()| {
        let seq = stream.admit("rare.1", "").unwrap();
        stream.fill(2_000, 10);
        seq
    });
    let mut stream = stream.restarted();
    let delete = DeleteMessage { seq: seq(newer), erase: false };
    stream.admission.propose(&stream.state, Command::DeleteMessage(delete), NOW).unwrap();
    let refused = stream.admit("rare.1", "Nats-Expected-Last-Subject-Sequence: 0");
    assert_eq!(refused, Err(PubRefusal::WrongLastSequence(seq(older))));
    stream.apply_all();
    assert_eq!(stream.state.last_by_subject(b"rare.1"), Some(seq(older)));
}

#[test]
fn allowing_rollups_brings_the_whole_history_back_into_memory() {
    let mut stream = Stream::filled(StoreLog::Wal, 4_000);
    stream.configure(|settings| settings.allow_rollup = true);
    stream.model.retain(|_, subject| subject != "s.1.3");
    stream.admit("s.1.3", "Nats-Rollup: sub").unwrap();
    stream.apply_all();
    stream.assert_matches_model();
    (0..30).for_each(|_| stream.tick());
    assert!(!stream.store.has_cold_blocks);
    assert_eq!(contents(&stream.store).len(), 4_001);
    let stream = stream.restarted();
    assert_eq!((stream.state.cold_end(), files(&stream.disk, "sum").len()), (None, 0));
}

#[test]
fn message_ids_in_the_duplicate_window_survive_a_restart_among_cold_blocks() {
    let mut stream = Stream::new(StoreLog::Wal);
    stream.fill(2_000, 10);
    let first = stream.admit("s.0.0", "Nats-Msg-Id: once").unwrap();
    stream.fill(4_000, 10);
    let mut stream = stream.restarted();
    assert!(stream.state.cold_end() > Some(seq(first)));
    assert_eq!(stream.admit("s.0.0", "Nats-Msg-Id: once"), Ok(first));
    stream.assert_matches_model();
}
