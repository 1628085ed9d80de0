//! Every read of a copy shows a part of one list, which has each origin's messages in order, without gaps or repeats.

use anyhow::{Context as _, Result, ensure};

use crate::workloads::durable::Stored;

/// Which of an origin's sequences a copy's filter selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Share {
    All,
    Thirds,
    Others,
}

impl Share {
    pub(super) fn of(seq: u64) -> Self {
        if seq.is_multiple_of(3) { Self::Thirds } else { Self::Others }
    }
}

/// The payload of an origin's message.
pub(super) fn payload(origin: &str, seq: u64) -> String {
    format!("{origin}-{seq}")
}

/// What a copy takes from one origin.
pub(super) struct Feed {
    pub(super) origin: &'static str,
    pub(super) share: Share,
    /// The origin's sequence of the last message that was seen in the copy.
    last: u64,
}

impl Feed {
    pub(super) fn new(origin: &'static str, share: Share) -> Self {
        Self { origin, share, last: 0 }
    }

    fn next(&self) -> u64 {
        let is_selected = |seq: &u64| [Share::All, Share::of(*seq)].contains(&self.share);
        (self.last + 1..=self.last + 3).find(is_selected).expect("each share has one of three sequences")
    }
}

/// What reads have shown of a copy.
pub(super) struct Seen {
    pub(super) is_mirror: bool,
    feeds: Vec<Feed>,
    messages: Vec<Stored>,
}

impl Seen {
    pub(super) fn mirror(feed: Feed) -> Self {
        Self { is_mirror: true, feeds: vec![feed], messages: Vec::new() }
    }

    pub(super) fn sourced(feeds: Vec<Feed>) -> Self {
        Self { is_mirror: false, feeds, messages: Vec::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    /// The lowest sequence from which a read gives only the last `count` known messages, and then new ones.
    pub(super) fn start_of_last(&self, count: usize) -> u64 {
        self.messages.iter().nth_back(count).map_or(1, |before| before.seq + 1)
    }

    /// Checks a read from `first` on, which may be stale. Returns the number of new messages.
    pub(super) fn check(&mut self, first: u64, found: &[Stored]) -> Result<usize> {
        let (known, start) = (self.len(), self.messages.partition_point(|message| message.seq < first));
        for (message, index) in found.iter().zip(start..) {
            match self.messages.get(index) {
                Some(before) => ensure!(message == before, "a read gives {message:?} in place of {before:?}"),
                None => self.push(message)?,
            }
        }
        Ok(self.len() - known)
    }

    fn push(&mut self, message: &Stored) -> Result<()> {
        let due = Vec::from_iter(self.feeds.iter().map(|feed| payload(feed.origin, feed.next())));
        let feed = due.iter().position(|payload| *payload == message.payload);
        let feed = &mut self.feeds[feed.with_context(|| format!("{message:?} is there in place of one of {due:?}"))?];
        feed.last = feed.next();
        let seq = if self.is_mirror { feed.last } else { self.messages.len() as u64 + 1 };
        ensure!(message.seq == seq, "{message:?} must have the sequence {seq}");
        self.messages.push(message.clone());
        Ok(())
    }

    /// A message that has yet to be seen, given how many each origin has.
    pub(super) fn missing(&self, counts: &[(&str, u64)]) -> Option<String> {
        let is_behind = |feed: &&Feed| counts.iter().any(|(name, count)| *name == feed.origin && feed.next() <= *count);
        self.feeds.iter().find(is_behind).map(|feed| payload(feed.origin, feed.next()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepts(seen: &mut Seen, first: u64, found: &[(u64, &str)]) -> bool {
        let found = found.iter().map(|(seq, payload)| Stored { seq: *seq, payload: (*payload).into() });
        seen.check(first, &Vec::from_iter(found)).is_ok()
    }

    #[test]
    fn sources_interleave_without_gaps_repeats_or_changes() {
        let after_two = || {
            let mut seen = Seen::sourced(vec![Feed::new("A", Share::All), Feed::new("B", Share::All)]);
            assert!(accepts(&mut seen, 1, &[(1, "B-1"), (2, "A-1")]));
            seen
        };
        assert!(accepts(&mut after_two(), 1, &[(1, "B-1")]));
        assert!(accepts(&mut after_two(), 2, &[(2, "A-1"), (3, "B-2")]));
        assert!(!accepts(&mut after_two(), 3, &[(3, "A-1")]));
        assert!(!accepts(&mut after_two(), 3, &[(3, "A-3")]));
        assert!(!accepts(&mut after_two(), 3, &[(4, "A-2")]));
        assert!(!accepts(&mut after_two(), 2, &[(2, "B-2")]));
        assert_eq!(after_two().missing(&[("A", 1), ("B", 1)]), None);
        assert_eq!(after_two().missing(&[("A", 1), ("B", 2)]).as_deref(), Some("B-2"));
    }

    #[test]
    fn a_mirror_keeps_the_sequences_that_its_filter_selects() {
        let mirror = || Seen::mirror(Feed::new("A", Share::Thirds));
        assert!(accepts(&mut mirror(), 1, &[(3, "A-3"), (6, "A-6")]));
        assert!(!accepts(&mut mirror(), 1, &[(1, "A-3")]));
        assert!(!accepts(&mut mirror(), 1, &[(1, "A-1")]));
        assert!(!accepts(&mut mirror(), 1, &[(6, "A-6")]));
    }
}
