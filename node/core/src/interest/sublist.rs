//! The subscription index: subject filter → subscribers, plain and in queue groups.
//!
//! A subject that matches only one filter (the common case: a literal subject, or an inbox under one `_INBOX.x.*`) is
//! answered by that filter's own list, without copying. When several filters match, the merged list is cached under the
//! *set of filters*, not under the subject, so a flood of unique inbox subjects neither misses nor grows the cache.

use hashbrown::HashMap;
use headwater_protocol::subject::InvalidSubject;
use smallvec::SmallVec;

use super::FilterMap;

/// Merged lists kept at most; reaching it empties the cache.
const MERGED_MAX: usize = 1024;

/// The subscribers of one subject.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct MatchResult<T> {
    /// Each of these gets every message.
    pub plain: Vec<T>,
    /// One member of each of these gets every message.
    pub queues: Vec<QueueGroup<T>>,
}

/// The members of one queue group.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct QueueGroup<T> {
    /// The group's name as the client gave it.
    pub name: Box<[u8]>,
    /// Never empty.
    pub members: Vec<T>,
}

impl<T> Default for MatchResult<T> {
    fn default() -> Self {
        Self { plain: Vec::new(), queues: Vec::new() }
    }
}

impl<T: Copy + Eq> MatchResult<T> {
    /// Whether nobody is interested.
    pub fn is_empty(&self) -> bool {
        self.plain.is_empty() && self.queues.is_empty()
    }

    fn add(&mut self, queue: Option<&[u8]>, subscriber: T) {
        match queue {
            None => self.plain.push(subscriber),
            Some(name) => self.group(name).push(subscriber),
        }
    }

    fn group(&mut self, name: &[u8]) -> &mut Vec<T> {
        let at = match self.queues.iter().position(|group| &*group.name == name) {
            Some(at) => at,
            None => {
                self.queues.push(QueueGroup { name: name.into(), members: Vec::new() });
                self.queues.len() - 1
            }
        };
        &mut self.queues[at].members
    }

    fn take(&mut self, queue: Option<&[u8]>, subscriber: &T) -> bool {
        let Some(name) = queue else {
            return take_one(&mut self.plain, subscriber);
        };
        let Some(at) = self.queues.iter().position(|group| &*group.name == name) else {
            return false;
        };
        let taken = take_one(&mut self.queues[at].members, subscriber);
        if self.queues[at].members.is_empty() {
            self.queues.remove(at);
        }
        taken
    }

    fn merge(&mut self, other: &Self) {
        self.plain.extend_from_slice(&other.plain);
        for group in &other.queues {
            self.group(&group.name).extend_from_slice(&group.members);
        }
    }
}

fn take_one<T: PartialEq>(list: &mut Vec<T>, wanted: &T) -> bool {
    // Newest first: short-lived subscriptions (request inboxes) are at the end.
    let Some(at) = list.iter().rposition(|have| have == wanted) else {
        return false;
    };
    list.remove(at);
    true
}

#[derive(Clone, Debug)]
struct Merged<T> {
    generation: u64,
    result: MatchResult<T>,
}

/// The index. `T` is a small handle: a subscription, or a peer node that has interest.
///
/// The same handle may be inserted several times; each insert needs its own remove.
#[derive(Clone, Debug)]
pub struct Sublist<T> {
    /// Each filter is identified by the generation that added it.
    filters: FilterMap<(u64, MatchResult<T>)>,
    merged: HashMap<SmallVec<[u64; 6]>, Merged<T>>,
    nobody: MatchResult<T>,
    generation: u64,
    len: usize,
}

impl<T: Copy + Eq> Default for Sublist<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: Copy + Eq> Sublist<T> {
    /// An index without subscriptions.
    pub fn new() -> Self {
        Self {
            filters: FilterMap::default(),
            merged: HashMap::new(),
            nobody: MatchResult::default(),
            generation: 0,
            len: 0,
        }
    }

    /// Number of subscriptions.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no subscription.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Changes with every insert and remove; lets callers keep their own caches of answers.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Adds a subscriber for `filter`, as a plain one or as a member of `queue`.
    pub fn insert(&mut self, filter: &[u8], queue: Option<&[u8]>, subscriber: T) -> Result<(), InvalidSubject> {
        let (_, all) = self.filters.get_or_insert_with(filter, || (self.generation, MatchResult::default()))?;
        all.add(queue, subscriber);
        self.len += 1;
        self.generation += 1;
        Ok(())
    }

    /// Removes one subscription with this filter, queue and subscriber; `false` if there was none.
    pub fn remove(&mut self, filter: &[u8], queue: Option<&[u8]>, subscriber: &T) -> bool {
        let Some((_, all)) = self.filters.get_mut(filter) else { return false };
        if !all.take(queue, subscriber) {
            return false;
        }
        if all.is_empty() {
            self.filters.remove(filter);
        }
        self.len -= 1;
        self.generation += 1;
        true
    }

    /// The subscribers of a subject (one without wildcards).
    pub fn matches(&mut self, subject: &[u8]) -> &MatchResult<T> {
        let hits = self.filters.matches(subject);
        match hits[..] {
            [] => return &self.nobody,
            [(_, only)] => return only,
            _ => {}
        }
        let key: SmallVec<_> = hits.iter().map(|(id, _)| *id).collect();
        if self.merged.len() >= MERGED_MAX && !self.merged.contains_key(&key) {
            self.merged.clear();
        }
        let build = || {
            let mut result = MatchResult::default();
            hits.iter().for_each(|(_, all)| result.merge(all));
            Merged { generation: self.generation, result }
        };
        let merged = self.merged.entry(key).or_insert_with(build);
        if merged.generation != self.generation {
            *merged = build();
        }
        &merged.result
    }

    /// The subscribers of a subject that are in no queue group, once for each filter that matches.
    pub fn plain_subscribers(&self, subject: &[u8]) -> impl Iterator<Item = &T> {
        self.filters.matches(subject).into_iter().flat_map(|(_, all)| &all.plain)
    }

    /// The subscribers of exactly this subject, plain or in one queue group.
    pub fn literal_subscribers(&self, subject: &[u8], queue: Option<&[u8]>) -> &[T] {
        let Some((_, all)) = self.filters.literal(subject) else { return &[] };
        match queue {
            None => &all.plain,
            Some(name) => all.queues.iter().find(|group| *group.name == *name).map_or(&[], |group| &group.members),
        }
    }

    /// Whether anybody wants this subject.
    pub fn has_interest(&self, subject: &[u8]) -> bool {
        !self.filters.matches(subject).is_empty()
    }

    /// Calls `visit` for every subscription: filter, queue group, subscriber.
    pub fn for_each(&self, mut visit: impl FnMut(&[u8], Option<&[u8]>, &T)) {
        self.filters.for_each(|filter, (_, all)| {
            all.plain.iter().for_each(|subscriber| visit(filter, None, subscriber));
            for group in &all.queues {
                group.members.iter().for_each(|subscriber| visit(filter, Some(&group.name), subscriber));
            }
        });
    }
}
