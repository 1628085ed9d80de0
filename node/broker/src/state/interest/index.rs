//! The subscribers of every filter: clients, peers and streams.

use std::collections::BTreeMap;
use std::sync::Arc;

use headwater_core::ids::StreamId;
use headwater_core::interest::{FilterMap, SortedList};
use headwater_protocol::subject;
use headwater_transport::NodeId;
use smallvec::SmallVec;

use super::singled_out::SingledOut;
use super::watch::Watches;
use crate::state::subscription::Subscription;

/// A peer's interest as of one sync. A new epoch invalidates all older entries at once; they are removed later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Remote {
    pub(crate) node: NodeId,
    pub(crate) epoch: u64,
}

#[derive(Clone, Copy)]
pub(crate) enum Subscriber<'a> {
    Client(&'a Arc<Subscription>),
    Peer(Remote),
    Stream(StreamId),
}

/// The plain subscribers of a filter, or the members of one of its queue groups.
#[derive(Default)]
pub(crate) struct Group {
    pub(crate) clients: SortedList<Arc<Subscription>>,
    /// Each with the number of its members, which is 1 until the peer says otherwise.
    pub(crate) peers: SmallVec<[(Remote, u32); 1]>,
}

impl Group {
    fn is_empty(&self) -> bool {
        self.clients.is_empty() && self.peers.is_empty()
    }
}

/// All subscribers of one filter.
#[derive(Default)]
pub(crate) struct Subscribers {
    /// Identifies the filter while it has subscribers. Never reused.
    pub(crate) id: u64,
    /// The length of the filter before its first wildcard.
    pub(crate) literal_len: u32,
    pub(crate) streams: Vec<StreamId>,
    pub(crate) plain: Group,
    pub(crate) queues: BTreeMap<Box<[u8]>, Box<Group>>,
}

impl Subscribers {
    pub(crate) fn group(&self, queue: Option<&[u8]>) -> Option<&Group> {
        queue.map_or(Some(&self.plain), |name| self.queues.get(name).map(Box::as_ref))
    }

    pub(crate) fn groups(&self) -> impl Iterator<Item = &Group> {
        std::iter::once(&self.plain).chain(self.queues.values().map(Box::as_ref))
    }

    /// The client subscription that is the filter's only subscriber of any kind.
    pub(crate) fn sole_client(&self) -> Option<&Arc<Subscription>> {
        let count = self.plain.clients.len() + self.plain.peers.len() + self.queues.len() + self.streams.len();
        self.plain.clients.get(0).filter(|_| count == 1)
    }

    pub(crate) fn has_only_streams(&self) -> bool {
        self.plain.is_empty() && self.queues.is_empty()
    }

    fn group_mut(&mut self, queue: Option<&[u8]>) -> &mut Group {
        match queue {
            None => &mut self.plain,
            Some(name) => self.queues.entry(name.into()).or_default(),
        }
    }
}

/// An estimate of the memory that one subscription takes, and so of the work of adding or removing it.
pub(crate) fn cost_bytes(filter: &[u8], queue: Option<&[u8]>) -> usize {
    const ENTRY_BYTES: usize = 512;
    const TRIE_NODE_BYTES: usize = 256;
    let trie_nodes = if subject::has_wildcards(filter) { subject::tokens(filter).count() } else { 0 };
    ENTRY_BYTES + 3 * filter.len() + trie_nodes * TRIE_NODE_BYTES + queue.map_or(0, |name| ENTRY_BYTES + 2 * name.len())
}

#[derive(Default)]
pub(crate) struct Index {
    pub(crate) filters: FilterMap<Box<Subscribers>>,
    /// Entries ever added.
    pub(crate) inserted: u64,
    /// The sum of [`cost_bytes`] over all entries.
    pub(crate) bytes: usize,
    /// Entries that see requests to the JetStream API.
    pub(crate) api_watchers: usize,
    singled_out: SingledOut,
    pub(crate) watches: Watches,
}

impl Index {
    /// Adds an entry and returns the number of clients in its group; `None` if the filter is invalid.
    pub(crate) fn insert(&mut self, filter: &[u8], queue: Option<&[u8]>, subscriber: Subscriber<'_>) -> Option<usize> {
        self.inserted += 1;
        let new = || {
            let literal = subject::tokens(filter).take_while(|token| !matches!(*token, b"*" | b">"));
            let literal_len = literal.map(|token| token.len() as u32 + 1).sum();
            Box::new(Subscribers { id: self.inserted, literal_len, ..Subscribers::default() })
        };
        let all = self.filters.get_or_insert_with(filter, new).ok()?;
        match subscriber {
            Subscriber::Client(subscription) => all.group_mut(queue).clients.insert(Arc::clone(subscription)),
            Subscriber::Peer(remote) => all.group_mut(queue).peers.push((remote, 1)),
            Subscriber::Stream(stream) => all.streams.push(stream),
        }
        self.singled_out.add(filter);
        self.watches.changed(filter);
        self.api_watchers += usize::from(watches_api(filter));
        self.bytes += cost_bytes(filter, queue);
        Some(all.group(queue)?.clients.len())
    }

    /// Removes an entry that was inserted, and returns the number of clients left in its group.
    pub(crate) fn remove(&mut self, filter: &[u8], queue: Option<&[u8]>, subscriber: Subscriber<'_>) -> Option<usize> {
        let all = self.filters.get_mut(filter)?;
        match subscriber {
            Subscriber::Client(subscription) => {
                all.group_mut(queue).clients.remove(subscription);
            }
            Subscriber::Peer(remote) => all.group_mut(queue).peers.retain(|(other, _)| *other != remote),
            Subscriber::Stream(stream) => {
                let at = all.streams.iter().position(|other| *other == stream)?;
                all.streams.remove(at);
            }
        }
        let group = all.group(queue)?;
        let clients = group.clients.len();
        if let Some(name) = queue.filter(|_| group.is_empty()) {
            all.queues.remove(name);
        }
        if all.has_only_streams() && all.streams.is_empty() {
            self.filters.remove(filter);
        }
        self.singled_out.remove(filter);
        self.watches.changed(filter);
        self.api_watchers -= usize::from(watches_api(filter));
        self.bytes -= cost_bytes(filter, queue);
        Some(clients)
    }

    /// A queue group that has members.
    pub(crate) fn queue_mut(&mut self, filter: &[u8], queue: &[u8]) -> Option<&mut Group> {
        self.filters.get_mut(filter)?.queues.get_mut(queue).map(Box::as_mut)
    }

    /// Whether every subject `parent` + one token has the same subscribers.
    pub(crate) fn is_uniform_below(&self, parent: &[u8]) -> bool {
        self.singled_out.is_uniform_below(parent)
    }
}

fn watches_api(filter: &[u8]) -> bool {
    subject::overlaps(filter, b"$JS.>")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inboxes_are_uniform_until_a_filter_tells_their_replies_apart() {
        let mut index = Index::default();
        assert!(index.insert(b"_INBOX.x.*", None, Subscriber::Stream(StreamId::new(1))).is_some());
        assert!(index.insert(b"orders.*.created", None, Subscriber::Stream(StreamId::new(2))).is_some());
        assert!(index.is_uniform_below(b"_INBOX.x."));
        for odd in [&b"_INBOX.x.one"[..], b"*.*.two", b"_INBOX.*.three"] {
            assert!(index.insert(odd, None, Subscriber::Stream(StreamId::new(3))).is_some());
            assert!(!index.is_uniform_below(b"_INBOX.x."), "{}", String::from_utf8_lossy(odd));
            assert!(index.remove(odd, None, Subscriber::Stream(StreamId::new(3))).is_some());
            assert!(index.is_uniform_below(b"_INBOX.x."));
        }
        assert!(index.insert(b"a..b", None, Subscriber::Stream(StreamId::new(3))).is_none());
    }

    #[test]
    fn api_watchers_are_counted() {
        let mut index = Index::default();
        for filter in [&b">"[..], b"$JS.API.>", b"*.ACK.x"] {
            index.insert(filter, None, Subscriber::Stream(StreamId::new(1)));
        }
        index.insert(b"orders.>", None, Subscriber::Stream(StreamId::new(1)));
        assert_eq!(index.api_watchers, 3);
        index.remove(b">", None, Subscriber::Stream(StreamId::new(1)));
        assert_eq!(index.api_watchers, 2);
    }
}
