//! Checks a recorded history of a key-value bucket.
//!
//! Values are unique and answers carry sequences, so the order of the writes is known and nothing is searched. A
//! *position* is the stream's last sequence at some instant. Each operation is placed at the earliest position that its
//! answer and the operations that completed before it allow. If it does not fit there, it fits at no later one. The
//! check is exact if the write of every sequence is known.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail, ensure};

/// How long a direct get may miss a write through another node.
const STALE_MS_MAX: u64 = 2000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Put,
    /// Expects this sequence of its key. With 0 it creates the key.
    Update(u64),
    /// Expects this last sequence of the stream.
    Append(u64),
    LeaderRead,
    DirectGet,
    /// A direct get from a bucket with `headwater.linearizable_reads`.
    LinearizableGet,
}

impl Request {
    pub(super) fn is_write(self) -> bool {
        !matches!(self, Self::LeaderRead | Self::DirectGet | Self::LinearizableGet)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Stored(u64),
    /// "wrong last sequence", with the right one.
    Conflict(u64),
    Found(Version),
    NotFound,
    /// An error that promises that the request had no effect.
    Rejected,
}

impl Answer {
    /// The sequence that it shows to exist, or 0.
    pub(super) fn seq(self) -> u64 {
        match self {
            Self::Stored(seq) | Self::Conflict(seq) | Self::Found(Version { seq, .. }) => seq,
            Self::NotFound | Self::Rejected => 0,
        }
    }
}

/// A stored message. Its value is the index of the operation that wrote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Version {
    pub(super) seq: u64,
    pub(super) key: usize,
    pub(super) value: usize,
}

/// A point in the total order of invocations and completions.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    pub(super) order: u64,
    pub(super) ms: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Operation {
    pub(super) host: usize,
    pub(super) key: usize,
    pub(super) request: Request,
    pub(super) invoked: Moment,
    /// `None` if the outcome is unknown. A write may then take effect at any later time.
    pub(super) completed: Option<(Moment, Answer)>,
}

impl Operation {
    fn answer(&self) -> Option<Answer> {
        self.completed.map(|(_, answer)| answer)
    }

    fn seq(&self) -> u64 {
        self.answer().map_or(0, Answer::seq)
    }

    /// Whether `later` must reflect what this operation's answer showed.
    fn binds(&self, later: &Self) -> bool {
        let Some((at, answer)) = self.completed.filter(|(at, _)| at.order < later.invoked.order) else { return false };
        if later.request == Request::DirectGet {
            let is_own_write = self.host == later.host && matches!(answer, Answer::Stored(_));
            is_own_write || at.ms + STALE_MS_MAX < later.invoked.ms
        } else {
            // A follower can apply an entry before its leader does.
            self.request != Request::DirectGet
        }
    }

    fn describe(&self) -> String {
        let Self { host, key, request, invoked, completed } = self;
        let end = completed.map_or("no answer".into(), |(at, answer)| format!("{answer:?} at {} ms", at.ms));
        format!("[{request:?} of key {key} through n{host} at {} ms: {end}]", invoked.ms)
    }
}

/// `log` holds any messages that the stream had at the end.
pub(super) fn judge(history: &[Operation], log: &[Version]) -> Result<()> {
    let mut order = Order { history, writes: BTreeMap::new(), keys: BTreeMap::new() };
    order.learn(log)?;
    order.check_writes()?;
    history.iter().try_for_each(|operation| order.check_answer(operation).with_context(|| operation.describe()))
}

/// Whether `log` has every sequence that an answer has shown. `scan` is the direct get that read it from a bucket that
/// keeps every version, so it may miss concurrent and recent writes. Fails if it misses any other.
pub(super) fn is_complete(history: &[Operation], scan: &Operation, log: &[Version]) -> Result<bool> {
    if let Some((seq, _)) = (1_u64..).zip(log).find(|(seq, version)| version.seq != *seq) {
        bail!("a bucket that keeps every version lacks sequence {seq}");
    }
    let end = log.last().map_or(0, |version| version.seq);
    let missed = || history.iter().filter(|operation| operation.seq() > end);
    if let Some(earlier) = missed().find(|earlier| earlier.binds(scan)) {
        bail!("a bucket that keeps every version ends at {end} after {}", earlier.describe());
    }
    Ok(missed().next().is_none())
}

/// What is known about each sequence.
struct Order<'a> {
    history: &'a [Operation],
    /// The index of the operation that wrote it.
    writes: BTreeMap<u64, usize>,
    keys: BTreeMap<u64, usize>,
}

impl Order<'_> {
    fn learn(&mut self, log: &[Version]) -> Result<()> {
        for (value, operation) in self.history.iter().enumerate() {
            let key = operation.key;
            let learned = match (operation.request, operation.answer()) {
                (_, Some(Answer::Stored(seq))) => self.learn_version(Version { seq, key, value }),
                (_, Some(Answer::Found(version))) => self.learn_version(version).and(self.learn_key(version.seq, key)),
                (Request::Update(_), Some(Answer::Conflict(seq @ 1..))) => self.learn_key(seq, key),
                _ => Ok(()),
            };
            learned.with_context(|| operation.describe())?;
        }
        log.iter().try_for_each(|version| self.learn_version(*version)).context("at the end")
    }

    fn learn_version(&mut self, Version { seq, key, value }: Version) -> Result<()> {
        let write = self.history.get(value).filter(|write| write.request.is_write() && write.key == key);
        let write = write.with_context(|| format!("nobody wrote {value} to key {key}"))?;
        let is_possible = write.answer().is_none_or(|answer| answer == Answer::Stored(seq));
        ensure!(is_possible, "sequence {seq} holds {}", write.describe());
        let first = *self.writes.entry(seq).or_insert(value);
        ensure!(first == value, "sequence {seq} holds {} and {}", self.history[first].describe(), write.describe());
        self.learn_key(seq, key)
    }

    fn learn_key(&mut self, seq: u64, key: usize) -> Result<()> {
        let first = *self.keys.entry(seq).or_insert(key);
        ensure!(first == key, "sequence {seq} belongs to key {first} and to key {key}");
        Ok(())
    }

    /// Every sequence has a write of its own, which was invoked before anybody saw that sequence or a later one.
    fn check_writes(&self) -> Result<()> {
        let mut seqs = BTreeMap::new();
        for (seq, value) in &self.writes {
            if let Some(other) = seqs.insert(*value, *seq) {
                bail!("{} is stored at {other} and at {seq}", self.history[*value].describe());
            }
        }
        let is_spare = |(value, write): &(usize, &Operation)| {
            write.request.is_write() && write.completed.is_none() && !seqs.contains_key(value)
        };
        let spare = Vec::from_iter(self.history.iter().enumerate().filter(is_spare).map(|(_, write)| write));
        let last = self.history.iter().map(Operation::seq).chain(self.writes.keys().copied()).max().unwrap_or(0);
        let mut unexplained = 0;
        for seq in 1..=last {
            let witnesses = self.history.iter().filter(|witness| witness.seq() >= seq);
            let first = witnesses.filter_map(|witness| Some((witness.completed?.0.order, witness))).min_by_key(|w| w.0);
            let is_in_time = |write: &Operation| first.is_none_or(|(seen, _)| write.invoked.order < seen);
            let witness = || first.map_or("the end".into(), |(_, witness)| witness.describe());
            if let Some(write) = self.writes.get(&seq).map(|value| &self.history[*value]) {
                ensure!(is_in_time(write), "sequence {seq} holds {}, sent after {}", write.describe(), witness());
                self.check_condition(write, seq).with_context(|| format!("{} is at {seq}", write.describe()))?;
            } else {
                unexplained += 1;
                let candidates = Vec::from_iter(spare.iter().filter(|write| is_in_time(write)));
                let fits = |write: &Operation| {
                    self.keys.get(&seq).is_none_or(|key| *key == write.key) && self.check_condition(write, seq).is_ok()
                };
                let is_explained = candidates.len() >= unexplained && candidates.iter().any(|write| fits(write));
                ensure!(is_explained, "no write can have taken sequence {seq} before {}", witness());
            }
        }
        Ok(())
    }

    /// Whether `write` may take `seq`.
    fn check_condition(&self, write: &Operation, seq: u64) -> Result<()> {
        match write.request {
            Request::Append(expected) => ensure!(expected + 1 == seq, "the last sequence was {}", seq - 1),
            Request::Update(expected) => {
                let is_of_key = self.keys.get(&expected).is_none_or(|key| *key == write.key);
                ensure!(expected < seq && is_of_key, "its key did not have sequence {expected}");
                self.check_current(write.key, expected, seq - 1)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether the version of `key` at `seq`, or its absence for 0, lasts until `position`.
    fn check_current(&self, key: usize, seq: u64, position: u64) -> Result<()> {
        match self.keys.range(seq + 1..).find(|(_, other)| **other == key) {
            Some((newer, _)) if *newer <= position => bail!("sequence {newer} had replaced {seq}"),
            _ => Ok(()),
        }
    }

    /// An answer that shows the state is not older than the operations that bind it.
    fn check_answer(&self, operation: &Operation) -> Result<()> {
        let seq = match (operation.request, operation.answer()) {
            (_, None | Some(Answer::Stored(_) | Answer::Rejected)) => return Ok(()),
            (Request::Put, _) => bail!("it has no condition"),
            (Request::Update(expected) | Request::Append(expected), _) if expected == operation.seq() => {
                bail!("its condition held")
            }
            _ => operation.seq(),
        };
        let earlier = self.history.iter().filter(|earlier| earlier.seq() > seq && earlier.binds(operation));
        let Some(newest) = earlier.max_by_key(|earlier| earlier.seq()) else { return Ok(()) };
        let is_stale = || format!("it is stale after {}", newest.describe());
        ensure!(!matches!(operation.request, Request::Append(_)), is_stale());
        self.check_current(operation.key, seq, newest.seq()).with_context(is_stale)
    }
}

#[cfg(test)]
mod tests;
