//! The subject namespace of one account.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use headwater_core::ids::Account;
use parking_lot::Mutex;

use super::closed::Retired;
use super::conn::Conn;
use super::interest::Interest;
use super::node::Node;
use crate::memory::AccountOutput;
use crate::payloads::Payloads;

/// Routes messages among one account's clients, streams and peers. Clones share it.
#[derive(Clone)]
pub struct Router {
    pub(crate) inner: Arc<Routes>,
}

pub(crate) struct Routes {
    pub(crate) account: Account,
    pub(crate) node: Arc<Node>,
    pub(crate) interest: Mutex<Interest<Conn>>,
    /// Changes with the index, under its lock.
    pub(crate) generation: AtomicU64,
    pub(crate) api_watchers: AtomicUsize,
    /// Some peer has not been sent all interest yet.
    pub(crate) syncing: AtomicBool,
    /// The cost of the changes to interest since [`Routes::pace`] last ran.
    pub(crate) unpaced_bytes: AtomicUsize,
    pub(crate) pacing: tokio::sync::Mutex<()>,
    /// Clients that are logged in, here and on other nodes.
    pub(crate) connections: AtomicU64,
    pub(crate) remote_connections: AtomicU64,
    pub(crate) retired: Retired,
    pub(crate) output: Arc<AccountOutput>,
    pub(crate) payloads: Payloads,
    /// The ids of connections that may lag, to tell other nodes of. No other lock is taken while it is held.
    pub(crate) lagging: Mutex<BTreeSet<u64>>,
}

impl Router {
    pub(crate) fn new(account: Account, node: Arc<Node>) -> Router {
        let (generation, api_watchers) = (AtomicU64::new(1), AtomicUsize::new(0));
        Router {
            inner: Arc::new(Routes {
                account,
                node,
                interest: Mutex::default(),
                generation,
                api_watchers,
                syncing: AtomicBool::new(false),
                unpaced_bytes: AtomicUsize::new(0),
                pacing: tokio::sync::Mutex::default(),
                connections: AtomicU64::new(0),
                remote_connections: AtomicU64::new(0),
                retired: Retired::default(),
                output: Arc::default(),
                payloads: Payloads::default(),
                lagging: Mutex::default(),
            }),
        }
    }
}
