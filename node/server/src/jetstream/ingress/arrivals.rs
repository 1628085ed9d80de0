//! Clients that are about to reconnect from a leaving node, which still has publishes of theirs (ADR 82).
//!
//! Their next publishes wait here until that node has stored the earlier ones, so that they stay in order.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use headwater_broker::{ConnHandle, Inbound};
use headwater_core::ids::{Account, StreamId};
use parking_lot::Mutex;

use super::Ingress;

/// The longest wait, for when the leaving node fails. The stream's other publishers on this node wait too.
pub(super) const WAIT_MAX: Duration = Duration::from_millis(500);
/// A leaving node has given up on its client long before this.
const EXPECTED_FOR: Duration = Duration::from_secs(8);

/// A client is known by its account and by the prefix of its inboxes.
type Client = (Account, Box<[u8]>);

struct Expected {
    until: Instant,
    /// The streams at which it waits.
    streams: BTreeSet<StreamId>,
}

#[derive(Default)]
pub(super) struct Arrivals {
    clients: Mutex<HashMap<Client, Expected>>,
    /// The length of `clients`, which spares other publishes the lock.
    count: AtomicUsize,
}

/// `reply` without its last token.
pub(super) fn inboxes_of(reply: &[u8]) -> &[u8] {
    &reply[..reply.iter().rposition(|byte| *byte == b'.').map_or(0, |dot| dot + 1)]
}

impl Arrivals {
    #[inline]
    pub(super) fn must_wait(&self, conn: Option<&ConnHandle>, stream: StreamId, msg: &Inbound<'_>) -> bool {
        self.count.load(Relaxed) > 0 && conn.zip(msg.reply).is_some_and(|(conn, to)| self.note_wait(conn, stream, to))
    }

    #[cold]
    fn note_wait(&self, conn: &ConnHandle, stream: StreamId, reply: &[u8]) -> bool {
        let (mut clients, now) = (self.clients.lock(), Instant::now());
        let Some(client) = clients.get_mut(&(conn.account().clone(), inboxes_of(reply).into())) else { return false };
        client.until = client.until.min(now + WAIT_MAX);
        client.streams.insert(stream);
        now < client.until
    }

    fn change<T>(&self, change: impl FnOnce(&mut HashMap<Client, Expected>) -> T) -> T {
        let mut clients = self.clients.lock();
        let result = change(&mut clients);
        self.count.store(clients.len(), Relaxed);
        result
    }

    /// Forgets the clients of a node that has failed while it was leaving.
    pub(super) fn expire(&self) {
        self.change(|clients| clients.retain(|_, client| Instant::now() < client.until));
    }
}

impl Ingress {
    pub(super) fn on_departure(&self, account: Account, inboxes: &[u8], is_done: bool) {
        let client = (account, inboxes.into());
        if !is_done {
            let expected = Expected { until: Instant::now() + EXPECTED_FOR, streams: BTreeSet::new() };
            self.arrivals.change(|clients| clients.insert(client, expected));
        } else if let Some(arrived) = self.arrivals.change(|clients| clients.remove(&client)) {
            arrived.streams.into_iter().for_each(|stream| self.streams.routes().signal_progress(stream));
        }
    }
}
