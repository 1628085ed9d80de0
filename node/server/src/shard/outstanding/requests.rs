//! Direct gets and acks that were forwarded to a leader, until the first message to their inbox. Both can be repeated.

use std::sync::Arc;
use std::time::{Duration, Instant};

use headwater_broker::{ConnHandle, Inbound};
use headwater_core::ids::Account;
use headwater_core::memory::MemoryBudget;

use super::inboxes::{Inboxes, Weighed};
use crate::shard::held::{Key, OwnedMessage};
use crate::shard::routes::Routes;
use crate::shard::tenure::Tenure;

/// By then its client has given up.
const KEPT_FOR: Duration = Duration::from_secs(10);
const OVERHEAD_BYTES: usize = 128;

pub(crate) struct Forwarded {
    pub(crate) account: Account,
    pub(crate) key: Key,
    pub(crate) conn: Option<ConnHandle>,
    pub(crate) msg: OwnedMessage,
    pub(crate) tenure: Tenure,
    at: Instant,
}

impl Weighed for Forwarded {
    fn bytes(&self) -> usize {
        size_of::<Self>() + OVERHEAD_BYTES + self.msg.bytes()
    }
}

pub(crate) struct Requests(Inboxes<Forwarded>);

impl Requests {
    pub(super) fn new(budget: &Arc<MemoryBudget>) -> Self {
        Self(Inboxes::new(budget))
    }

    /// Must precede the sending of the request, whose answer may arrive on another thread.
    pub(crate) fn add(
        &self,
        account: &Account,
        key: Key,
        conn: Option<&ConnHandle>,
        tenure: Tenure,
        msg: &Inbound<'_>,
    ) {
        if let Some(inbox) = msg.reply.filter(|_| !self.0.is_full()) {
            let (conn, msg, at) = (conn.cloned(), OwnedMessage::new(msg), Instant::now());
            self.0
                .insert(self.0.key(account, inbox), Forwarded { account: account.clone(), key, conn, msg, tenure, at });
        }
    }

    pub(crate) fn on_answer(&self, account: &Account, inbox: &[u8]) {
        if !self.0.is_empty() {
            self.0.remove(self.0.key(account, inbox));
        }
    }

    /// Takes out the requests that may never be answered, oldest first, and forgets those that nobody waits for.
    pub(crate) fn take_doubtful(&self, routes: &Routes) -> Vec<Forwarded> {
        let is_recent = |request: &Forwarded| request.at.elapsed() < KEPT_FOR;
        let mut taken = self.0.retain(|_, it| is_recent(it) && !routes.is_in_doubt(it.key.0, it.tenure, it.at));
        taken.retain(is_recent);
        taken.sort_by_key(|request| request.at);
        taken
    }
}
