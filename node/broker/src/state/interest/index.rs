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
use crate::state::subscription::{Subscription, cost_bytes};

/// A peer's interest as of one sync. A new epoch invalidates all older entries at once; they are removed later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Remote {
    pub(crate) node: NodeId,
    pub(crate) epoch: u64,
}

/// `S` is a reference to a subscription.
#[derive(Clone, Copy)]
pub(crate) enum Subscriber<S> {
    Client(S),
    Peer(Remote),
    Stream(StreamId),
}

/// The plain subscribers of a filter, or the members of one of its queue groups.
pub(crate) struct Group<C> {
    pub(crate) clients: SortedList<Arc<Subscription<C>>>,
    /// Each with the number of its members, which is 1 until the peer says otherwise.
    pub(crate) peers: SmallVec<[(Remote, u32); 1]>,
}

impl<C> Default for Group<C> {
    fn default() -> Self {
        Self { clients: SortedList::default(), peers: SmallVec::new() }
    }
}

impl<C> Group<C> {
    fn is_empty(&self) -> bool {
        self.clients.is_empty() && self.peers.is_empty()
    }
}

/// All subscribers of one filter.
pub(crate) struct Subscribers<C> {
    /// Identifies the filter while it has subscribers. Never reused.
    pub(crate) id: u64,
    /// The length of the filter before its first wildcard.
    pub(crate) literal_len: u32,
    pub(crate) streams: Vec<StreamId>,
    pub(crate) plain: Group<C>,
    pub(crate) queues: BTreeMap<Box<[u8]>, Box<Group<C>>>,
}

impl<C> Default for Subscribers<C> {
    fn default() -> Self {
        Self { id: 0, literal_len: 0, streams: Vec::new(), plain: Group::default(), queues: BTreeMap::new() }
    }
}

impl<C> Subscribers<C> {
    pub(crate) fn group(&self, queue: Option<&[u8]>) -> Option<&Group<C>> {
        queue.map_or(Some(&self.plain), |name| self.queues.get(name).map(Box::as_ref))
    }

    pub(crate) fn groups(&self) -> impl Iterator<Item = &Group<C>> {
        std::iter::once(&self.plain).chain(self.queues.values().map(Box::as_ref))
    }

    /// The client subscription that is the filter's only subscriber of any kind.
    pub(crate) fn sole_client(&self) -> Option<&Arc<Subscription<C>>> {
        let count = self.plain.clients.len() + self.plain.peers.len() + self.queues.len() + self.streams.len();
        self.plain.clients.get(0).filter(|_| count == 1)
    }

    pub(crate) fn has_only_streams(&self) -> bool {
        self.plain.is_empty() && self.queues.is_empty()
    }

    fn group_mut(&mut self, queue: Option<&[u8]>) -> &mut Group<C> {
        match queue {
            None => &mut self.plain,
            Some(name) => self.queues.entry(name.into()).or_default(),
        }
    }
}

pub(crate) struct Index<C> {
    pub(crate) filters: FilterMap<Box<Subscribers<C>>>,
    /// Entries ever added.
    pub(crate) inserted: u64,
    /// The sum of [`cost_bytes`] over all entries.
    pub(crate) bytes: usize,
    /// Entries that see requests to the JetStream API.
    pub(crate) api_watchers: usize,
    singled_out: SingledOut,
    pub(crate) watches: Watches,
}

impl<C> Default for Index<C> {
    fn default() -> Self {
        let (filters, singled_out, watches) = Default::default();
        Self { filters, inserted: 0, bytes: 0, api_watchers: 0, singled_out, watches }
    }
}

impl<C> Index<C> {
    /// Adds an entry and returns the number of clients in its group; `None` if the filter is invalid.
    pub(crate) fn insert(
        &mut self,
        filter: &[u8],
        queue: Option<&[u8]>,
        subscriber: Subscriber<&Arc<Subscription<C>>>,
    ) -> Option<usize> {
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
    pub(crate) fn remove(
        &mut self,
        filter: &[u8],
        queue: Option<&[u8]>,
        subscriber: Subscriber<&Arc<Subscription<C>>>,
    ) -> Option<usize> {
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
    pub(crate) fn queue_mut(&mut self, filter: &[u8], queue: &[u8]) -> Option<&mut Group<C>> {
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
        let mut index = Index::<()>::default();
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
        let mut index = Index::<()>::default();
        for filter in [&b">"[..], b"$JS.API.>", b"*.ACK.x"] {
            index.insert(filter, None, Subscriber::Stream(StreamId::new(1)));
        }
        index.insert(b"orders.>", None, Subscriber::Stream(StreamId::new(1)));
        assert_eq!(index.api_watchers, 3);
        index.remove(b">", None, Subscriber::Stream(StreamId::new(1)));
        assert_eq!(index.api_watchers, 2);
    }
}
