//! Every query agrees with a list of messages.

use std::collections::BTreeMap;

use crate::hash::mix64;
use crate::ids::StreamSeq;
use crate::subject_index::terms::{BACKFILL_MAX, POSITIONS_MAX, Term};
use crate::subject_index::{SubjectIndex, covers_any};

#[derive(Default)]
struct World {
    index: SubjectIndex,
    messages: BTreeMap<u64, String>,
    last: u64,
    seed: u64,
    draws: u64,
}

impl World {
    fn below(&mut self, bound: u64) -> u64 {
        self.draws += 1;
        mix64(self.seed, self.draws) % bound
    }

    fn push(&mut self, subject: String) {
        self.last += 1;
        self.index.push_back(subject.as_bytes(), StreamSeq::new(self.last));
        self.messages.insert(self.last, subject);
    }

    fn remove_where(&mut self, mut should_remove: impl FnMut(u64, &str) -> bool) {
        let mut removed: Vec<_> = self.messages.extract_if(.., |seq, subject| should_remove(*seq, subject)).collect();
        removed.sort_by_cached_key(|(seq, _)| mix64(*seq, 0));
        for (seq, subject) in removed {
            assert!(self.index.remove(subject.as_bytes(), StreamSeq::new(seq)));
        }
    }

    /// Rare and frequent terms at several depths, with more frequent terms than there are columns.
    fn subject(&mut self, era: u64) -> String {
        let (id, two, ten) = (self.below(5_000), self.below(2), self.below(10));
        match self.below(20) {
            0 => format!("hot.{two}"),
            1 => format!("{}", id % 40),
            2..=4 => format!("e{era}.{id}.a.b.c.d.e.f.g.h.{two}"),
            5..=8 => format!("dev.{id}.t{two}"),
            9..=11 => format!("o.r{ten}.{id}"),
            _ => format!("o.r{two}.e{era}.{}.{id}", ten % 3),
        }
    }

    fn filter(&mut self, era: u64, literal_percent: u64) -> String {
        let era = era.saturating_sub(self.below(3));
        let subject = self.subject(era);
        let mut tokens: Vec<&str> =
            subject.split('.').map(|token| if self.below(100) < literal_percent { token } else { "*" }).collect();
        if self.below(100) >= literal_percent {
            tokens.truncate(1 + self.below(tokens.len() as u64) as usize);
            tokens.push(">");
        }
        tokens.join(".")
    }

    fn check(&mut self, filters: &[String]) {
        let random = [0; 2].map(|_| self.last.saturating_sub(self.below(12_000)));
        let near = self.last.saturating_sub(self.below(60));
        let (index, what) = (&self.index, format!("seed {} at {}: {filters:?}", self.seed, self.last));
        let mut by_subject: BTreeMap<&[u8], Vec<StreamSeq>> = BTreeMap::new();
        let mut all = Vec::new();
        for (seq, subject) in self.messages.iter().filter(|(_, subject)| covers_any(filters, subject.as_bytes())) {
            all.push(StreamSeq::new(*seq));
            by_subject.entry(subject.as_bytes()).or_default().push(StreamSeq::new(*seq));
        }
        assert!(!index.is_covered_by(filters) || all.len() == self.messages.len(), "{what}");
        assert_eq!(index.by_filters(filters).count(), by_subject.len(), "{what}");
        if let [filter] = filters {
            let counts = by_subject.iter().map(|(subject, seqs)| (Box::from(*subject), seqs.len() as u64));
            let page = (by_subject.len(), counts.clone().skip(30).take(50).collect());
            assert_eq!(index.subjects_page(filter.as_bytes(), 30, 50), page, "{what}");
            assert!(index.subjects_matching(filter.as_bytes()).into_iter().eq(counts), "{what}");
        }
        for at in [0, 100, random[0], random[1], near, self.last, u64::MAX].map(StreamSeq::new) {
            let rest = &all[all.partition_point(|seq| *seq < at)..];
            let last = all[..all.partition_point(|seq| *seq <= at)].last().copied();
            assert_eq!(index.count_matching(filters, at), rest.len() as u64, "{what} from {at}");
            assert_eq!(index.next_matching(filters, at), rest.first().copied(), "{what} from {at}");
            assert_eq!(index.last_matching(filters, at), last, "{what} up to {at}");
            for max in [0, 7, 300] {
                assert_eq!(index.matching_from(filters, at, max), rest[..max.min(rest.len())], "{what} from {at}");
            }
        }
        assert_eq!(index.matching_from(filters, StreamSeq::ZERO, usize::MAX), all, "{what}");
        let up_to = StreamSeq::new(random[0]);
        let mut lasts: Vec<_> =
            by_subject.values().filter_map(|seqs| seqs.iter().copied().rfind(|seq| *seq <= up_to)).collect();
        lasts.sort_unstable();
        assert_eq!(index.last_per_subject(filters, up_to), lasts, "{what}");
    }

    fn check_random(&mut self, era: u64) {
        for (count, literal_percent) in [(0, 0), (1, 20), (1, 50), (1, 50), (1, 70), (3, 50), (3, 100), (20, 85)] {
            let filters: Vec<String> = (0..count).map(|_| self.filter(era, literal_percent)).collect();
            self.check(&filters);
        }
    }
}

#[test]
fn queries_agree_with_a_list_while_subjects_are_added_and_removed() {
    for seed in 0..2 {
        let mut world = World { seed, ..World::default() };
        for (era, messages) in (0..).zip([150, 6_000, 7_000, 7_000, 5_000, 100, 3_000]) {
            for number in 0..messages {
                if seed == 1 && number == 1_000 {
                    world.last += 1 << 33;
                }
                let subject = world.subject(era);
                world.push(subject);
            }
            world.check_random(era);
            let last = world.last;
            world.remove_where(|seq, subject| match era {
                2 => subject.contains("e1") || subject.ends_with("t0"),
                3 => mix64(seq, era) % 10 < 7,
                4 => !mix64(seq, era).is_multiple_of(400),
                6 => seq < last - 1_000,
                _ => mix64(seq, era) % 10 < 1,
            });
            world.check_random(era);
            assert_eq!(world.index.wildcards.is_none(), matches!(era, 0 | 5));
        }
    }
}

fn has_column(world: &World, depth: usize, token: &str, from: u64) -> bool {
    let terms = &world.index.wildcards.as_ref().unwrap().terms;
    terms.frequent(Term { depth, position: 0, token: token.as_bytes() }).unwrap().column_from(from).is_some()
}

#[test]
fn a_column_passes_to_a_more_frequent_term() {
    let mut world = World::default();
    (0..2_100).for_each(|id| world.push(format!("old{}.{id}{}", id % 2, ".x".repeat(29))));
    assert!(has_column(&world, 31, "old0", 0));
    (0..6_000).for_each(|id| world.push(format!("{}.{id}", if id % 20 == 0 { "other" } else { "new" })));
    assert!(has_column(&world, 2, "new", 0) && !has_column(&world, 31, "old0", 0));
    for filter in ["old0.>", "old1.>", "new.*", "*.*"] {
        world.check(&[filter.to_owned()]);
    }
}

#[test]
fn messages_that_a_new_column_lacks_are_still_found() {
    let mut world = World::default();
    (0..300).for_each(|id| world.push(format!("b.{id}")));
    (0..=BACKFILL_MAX).for_each(|_| world.push("a.hot".to_owned()));
    (0..5_000).for_each(|id| world.push(format!("a.{id}")));
    assert!(has_column(&world, 2, "a", world.last) && !has_column(&world, 2, "a", 0));
    world.check(&["a.*".to_owned()]);
}

#[test]
fn terms_with_the_same_hash_are_distinguished() {
    let mut seen = std::collections::HashMap::new();
    let hash = |id: u32| Term { depth: 2, position: 0, token: id.to_string().as_bytes() }.hash() as u32;
    let (one, other) = (0..).find_map(|id| Some((seen.insert(hash(id), id)?, id))).unwrap();
    let mut world = World::default();
    for id in 0..1_500 {
        world.push(format!("{}.{id}", if id % 3 == 0 { one } else { other }));
        if id % 400 == 0 {
            world.check(&[format!("{one}.*")]);
            world.check(&[format!("{other}.*")]);
        }
    }
}

#[test]
fn tokens_beyond_the_indexed_positions_are_matched_without_becoming_terms() {
    let stem = "a.".repeat(POSITIONS_MAX - 1);
    let mut world = World::default();
    for id in 0..1_200 {
        world.push(format!("{stem}{}.x.{}.{id}", id % 2, id % 3));
        if [20, 300, 1_199].contains(&id) {
            for tail in ["*.x.1.*", "1.*.2.>", "*.*.*.7", "*.y.>", "0.*.*.*", "*.>"] {
                world.check(&[format!("{stem}{tail}")]);
            }
            world.check(&[format!("{stem}*.x.0.*"), format!("{stem}1.>")]);
        }
    }
    let terms = &world.index.wildcards.as_ref().unwrap().terms;
    let is_frequent = |position, token| terms.frequent(Term { depth: POSITIONS_MAX + 3, position, token }).is_some();
    assert!(is_frequent(POSITIONS_MAX - 1, b"0") && !is_frequent(POSITIONS_MAX, b"x"));
    world.remove_where(|seq, _| seq > 100);
    world.check(&[format!("{stem}*.x.1.*")]);
}
