//! Work is counted in steps (subjects, rows and chunks visited, filters compared), and memory in allocated bytes.

use std::cell::Cell;

use crate::hash::mix64;
use crate::ids::StreamSeq;
use crate::subject_index::SubjectIndex;

thread_local! {
    pub(super) static STEPS: Cell<u64> = const { Cell::new(0) };
}

const SUBJECTS: u64 = 62_500;

pub(crate) fn steps<T>(work: impl FnOnce() -> T) -> u64 {
    STEPS.set(0);
    work();
    STEPS.get()
}

fn filled(messages: u64, subject: impl Fn(u64) -> String) -> SubjectIndex {
    let mut index = SubjectIndex::new();
    for number in 0..messages {
        index.push_back(subject(number).as_bytes(), StreamSeq::new(number + 1));
    }
    index
}

fn heap_bytes(index: &SubjectIndex) -> u64 {
    let wildcards = index.wildcards.as_ref().map_or(0, |both| both.terms.heap_bytes() + both.timeline.heap_bytes());
    (index.slab.heap_bytes() + index.table.allocation_size() + wildcards) as u64
}

#[track_caller]
fn assert_cheap<F: AsRef<[u8]> + std::fmt::Debug>(index: &SubjectIndex, filters: &[F], matches: u64, most: u64) {
    assert_eq!(index.count_matching(filters, StreamSeq::ZERO), matches);
    for at in [0, SUBJECTS / 3, SUBJECTS * 2 / 3, SUBJECTS].map(StreamSeq::new) {
        let costs = [
            steps(|| index.next_matching(filters, at)),
            steps(|| index.matching_from(filters, at, 64)),
            steps(|| index.last_matching(filters, at)),
            steps(|| index.count_matching(filters, at)),
        ];
        assert!(costs.iter().all(|cost| *cost <= most), "{:?} at {at}: {costs:?}", filters[0]);
    }
    assert!(steps(|| index.last_per_subject(filters, StreamSeq::new(u64::MAX))) <= 3 * matches);
}

#[test]
fn wildcard_queries_do_not_visit_every_subject() {
    let index = filled(SUBJECTS, |n| {
        let (region, age) = (["eu", "us"][n as usize % 2], if n < SUBJECTS / 2 { "old" } else { "new" });
        let kind = if n % 20_000 == 19_998 { "alarm" } else { ["even", "odd"][n as usize % 2] };
        format!("s.{region}.{age}.{}.{kind}.{}", n / 3, n % 3)
    });
    assert_eq!(steps(|| assert!(index.is_covered_by(&["s.>"]))), 0);
    assert_cheap(&index, &["s.>"], SUBJECTS, 700);
    for half in ["s.eu.>", "s.*.old.>", "s.*.new.>"] {
        assert_cheap(&index, &[half], SUBJECTS / 2, 2_000);
    }
    assert_cheap(&index, &["s.eu.new.>"], SUBJECTS / 4, 2_000);
    assert_cheap(&index, &["s.us.>", "*.*.*.*.alarm.*"], SUBJECTS / 2 + 3, 2_000);
    assert_cheap(&index, &["s.eu.*.*.odd.*"], 0, 2_000);
    for three in ["s.*.*.12345.>", "*.*.*.*.alarm.*"] {
        assert_cheap(&index, &[three], 3, 600);
    }
    for nothing in ["t.>", "s.*", "*.*.*.*.*.*.>", "s.*.none.>"] {
        assert_cheap(&index, &[nothing], 0, 600);
    }
}

#[test]
fn many_filters_cost_their_sum() {
    let index = filled(SUBJECTS, |n| format!("s.{}.{n}", n % 1_000));
    let literal: Vec<String> = (0..1_000).map(|n| format!("s.{n}.{}", n + 9_000)).collect();
    assert_cheap(&index, &literal, 1_000, 3_000);
    let narrow: Vec<String> = (0..1_000).map(|n| format!("s.*.{}", n * 60)).collect();
    assert_cheap(&index, &narrow, 1_000, 40_000);
    let broad: Vec<String> = (0..900).map(|n| format!("s.{n}.*")).collect();
    assert!(steps(|| index.matching_from(&broad, StreamSeq::new(30_000), 1_000)) < 5_000);
}

#[test]
fn a_subject_takes_about_100_bytes_before_and_after_overwrites() {
    let shapes: [fn(u64) -> String; 3] = [
        |n| format!("$KV.bucket.key-{n:015}"),
        |n| format!("dev.{n:012}.temp"),
        |n| format!("orders.r{}.{n:030}", n % 8),
    ];
    for shape in shapes {
        let mut index = filled(SUBJECTS, shape);
        let most = SUBJECTS * (shape(0).len() as u64 + 70);
        assert!(heap_bytes(&index) < most, "{}: {}", shape(0), heap_bytes(&index) / SUBJECTS);
        let cost = steps(|| {
            for n in 0..SUBJECTS {
                let subject = shape(n * 7_919 % SUBJECTS);
                // The live messages end up sparse among 100 million sequences.
                let slot = index.push_back(subject.as_bytes(), StreamSeq::new(SUBJECTS + 1 + n * 1_600));
                assert!(index.remove(subject.as_bytes(), index.at(slot).first().unwrap()));
            }
        });
        assert!(cost < 15 * SUBJECTS, "{cost}");
        assert!(heap_bytes(&index) < most, "{}: {}", shape(0), heap_bytes(&index) / SUBJECTS);
    }
}

#[test]
fn memory_follows_the_live_subjects() {
    let subject = |n: u64| format!("jobs.{}.{:016x}", n / 700, mix64(n, 1));
    let mut index = filled(8_000, subject);
    let before = heap_bytes(&index);
    for n in 0..SUBJECTS {
        assert!(index.remove(subject(n).as_bytes(), StreamSeq::new(n + 1)));
        if n + 8_000 < SUBJECTS {
            index.push_back(subject(n + 8_000).as_bytes(), StreamSeq::new(n + 8_001));
        }
        assert!(n % 5_000 > 0 || heap_bytes(&index) < before * 3 / 2);
    }
    assert_eq!(heap_bytes(&index), 0);
}

#[test]
fn a_busy_subject_takes_under_two_bits_a_message() {
    for (others, most) in [(100, 0), (5_000, 200_000 / 4)] {
        let mut index = filled(others, |n| format!("s.{n}"));
        let slot = index.push_back(b"s.busy", StreamSeq::new(others + 1));
        let before = heap_bytes(&index);
        (2..200_000).for_each(|n| index.push_at(slot, StreamSeq::new(others + n)));
        assert!(heap_bytes(&index) - before <= most, "{}", heap_bytes(&index) - before);
    }
}
