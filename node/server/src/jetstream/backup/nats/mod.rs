//! `STREAM.SNAPSHOT` and `STREAM.RESTORE`. The client's node speaks their chunk protocols, and drives a transfer.

mod restore;
mod snapshot;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use headwater_broker::{Broker, ConnHandle, Inbound, Router};
use headwater_core::ids::Account;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout};

use super::{Backups, Caller};
use crate::shard::held::OwnedMessage;

/// The prefix of the subjects of chunks and of their acknowledgements.
pub(crate) const PREFIX: &[u8] = b"$JS.SNAPSHOT.";
/// Once the client that asked for a transfer has left, another connection has this long for each step.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(1);
const CLIENT_POLL: Duration = Duration::from_millis(250);

pub(crate) struct SnapshotApi {
    broker: Broker,
    backups: Arc<Backups>,
    /// By account and subject.
    inboxes: Mutex<BTreeMap<(Account, Vec<u8>), Inbox>>,
}

enum Inbox {
    /// Each acknowledgement frees one chunk of the window.
    Acks {
        window: Arc<Semaphore>,
        chunks_max: usize,
    },
    Chunks(mpsc::Sender<OwnedMessage>),
}

/// Receives on a subject until it is dropped.
struct Session {
    api: Arc<SnapshotApi>,
    account: Account,
    client: Option<ConnHandle>,
    router: Router,
    subject: String,
}

impl Session {
    /// Waits at most `limit` for the client's next step, and only briefly if it has left.
    async fn await_client<T>(&self, limit: Duration, step: impl Future<Output = T>) -> Option<T> {
        let (began, mut step) = (Instant::now(), pin!(step));
        let has_left = || self.client.as_ref().is_some_and(ConnHandle::is_closed);
        while began.elapsed() < if has_left() { ORPHAN_TIMEOUT } else { limit } {
            if let Ok(done) = timeout(CLIENT_POLL, &mut step).await {
                return Some(done);
            }
        }
        None
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.api.inboxes.lock().remove(&(self.account.clone(), self.subject.clone().into_bytes()));
    }
}

impl SnapshotApi {
    pub(crate) fn new(broker: &Broker, backups: &Arc<Backups>) -> Arc<Self> {
        Arc::new(Self { broker: broker.clone(), backups: Arc::clone(backups), inboxes: Mutex::default() })
    }

    /// Passes a message under [`PREFIX`] to its session. Returns false if no session of the account accepts it.
    pub(crate) fn receive(&self, account: &Account, msg: &Inbound<'_>) -> bool {
        // An acknowledgement has the chunk's size and number after the session's five tokens.
        let mut dots = msg.subject.iter().enumerate().filter(|(_, byte)| **byte == b'.');
        let subject = dots.nth(4).map_or(msg.subject, |(at, _)| &msg.subject[..at]);
        match self.inboxes.lock().get(&(account.clone(), subject.to_vec())) {
            Some(Inbox::Acks { window, chunks_max }) => {
                window.add_permits(usize::from(window.available_permits() < *chunks_max));
                true
            }
            Some(Inbox::Chunks(chunks)) => chunks.try_send(OwnedMessage::new(msg)).is_ok(),
            None => false,
        }
    }

    fn listen(
        self: &Arc<Self>,
        account: &Account,
        client: Option<&ConnHandle>,
        verb: &str,
        stream: &str,
        inbox: Inbox,
    ) -> Session {
        let subject = format!("$JS.SNAPSHOT.{verb}.{stream}.{:032x}", rand::random::<u128>());
        self.inboxes.lock().insert((account.clone(), subject.clone().into_bytes()), inbox);
        let router = self.broker.router(account).into_owned();
        Session { api: Arc::clone(self), account: account.clone(), client: client.cloned(), router, subject }
    }
}

fn client(account: &Account) -> Caller {
    Caller { account: account.to_string(), is_admin: false }
}
