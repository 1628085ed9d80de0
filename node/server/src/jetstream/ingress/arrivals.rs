//! Clients that are about to reconnect from a leaving node, which still has publishes of theirs (ADR 82).
//!
//! Their next publishes wait here until that node has stored the earlier ones, so that they stay in order.

use std::collections::HashMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use headwater_broker::{ConnHandle, Inbound};
use headwater_core::ids::Account;
use parking_lot::Mutex;

use super::Ingress;

/// The longest wait, for when the leaving node fails. The stream's other publishers on this node wait too.
const WAIT_MAX: Duration = Duration::from_millis(500);
/// A leaving node has given up on its client long before this.
const EXPECTED_FOR: Duration = Duration::from_secs(8);

/// A client is known by its account and by the prefix of its inboxes.
type Client = (Account, Box<[u8]>);

#[derive(Default)]
pub(super) struct Arrivals {
    /// Until when each is held.
    clients: Mutex<HashMap<Client, Instant>>,
    /// The length of `clients`, which spares other publishes the lock.
    count: AtomicUsize,
}

/// `reply` without its last token.
pub(super) fn inboxes_of(reply: &[u8]) -> &[u8] {
    &reply[..reply.iter().rposition(|byte| *byte == b'.').map_or(0, |dot| dot + 1)]
}

impl Arrivals {
    /// A publish that has `waited` behind those of other clients does not wait again.
    #[inline]
    pub(super) fn must_wait(&self, conn: Option<&ConnHandle>, msg: &Inbound<'_>, waited: Duration) -> bool {
        self.count.load(Relaxed) > 0
            && waited < WAIT_MAX
            && conn.zip(msg.reply).is_some_and(|(conn, reply)| self.note_wait(conn, reply))
    }

    #[cold]
    fn note_wait(&self, conn: &ConnHandle, reply: &[u8]) -> bool {
        let (mut clients, now) = (self.clients.lock(), Instant::now());
        let Some(until) = clients.get_mut(&(conn.account().clone(), inboxes_of(reply).into())) else { return false };
        *until = (*until).min(now + WAIT_MAX);
        now < *until
    }

    fn change<T>(&self, change: impl FnOnce(&mut HashMap<Client, Instant>) -> T) -> T {
        let mut clients = self.clients.lock();
        let result = change(&mut clients);
        self.count.store(clients.len(), Relaxed);
        result
    }

    /// Forgets the clients of a node that has failed while it was leaving.
    pub(super) fn expire(&self) {
        self.change(|clients| clients.retain(|_, until| Instant::now() < *until));
    }
}

impl Ingress {
    pub(super) fn on_departure(&self, account: Account, inboxes: &[u8], is_done: bool) {
        let client = (account, inboxes.into());
        self.arrivals.change(|clients| match is_done {
            true => clients.remove(&client),
            false => clients.insert(client, Instant::now() + EXPECTED_FOR),
        });
    }
}
