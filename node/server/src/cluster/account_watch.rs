//! Reports to the peers how many connections and bytes each limited account uses on this node, and adds up the peers'
//! reports. Account limits apply to the whole cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use headwater_broker::Broker;
use headwater_core::account::storage::StreamSize;
use headwater_core::ids::{Account, NodeId};
use headwater_core::stream::StorageKind;
use headwater_replica::Replica;
use headwater_transport::NodeTransport;
use parking_lot::Mutex;

use crate::meta::Meta;
use crate::meta::accounts::Accounts;
use crate::peer;
use crate::peer::messages::AccountUsage;
use crate::runtime::{Shutdown, TimeSlice};
use crate::shard::{Handles, LocalStreams};

const POLL: Duration = Duration::from_millis(250);
/// A full report is sent once in this many polls. The polls in between report only what has changed.
const REPEAT_POLLS: u64 = 40;
const SIZES_PER_MESSAGE: usize = 1024;
/// Connections are reported at most this often.
const CONNECTIONS_PAUSE: Duration = Duration::from_millis(2);

/// Sends nothing unless an account limits its connections or its bytes.
pub(crate) struct AccountWatch {
    transport: NodeTransport,
    broker: Broker,
    meta: Arc<Meta>,
    accounts: Arc<Accounts>,
    streams: Arc<LocalStreams>,
    peer_connections: Mutex<BTreeMap<String, BTreeMap<NodeId, u64>>>,
    has_new_peer: AtomicBool,
}

impl AccountWatch {
    pub(crate) fn new(handles: &Handles) -> Arc<Self> {
        let Handles { transport, broker, meta, accounts, streams, .. } = handles.clone();
        Arc::new(Self {
            transport,
            broker,
            meta,
            accounts,
            streams,
            peer_connections: Mutex::default(),
            has_new_peer: AtomicBool::default(),
        })
    }

    /// Runs until the node stops.
    pub(crate) async fn run(self: Arc<Self>, shutdown: Shutdown) {
        let Some(credentials) = self.broker.credentials() else { return };
        let sizes = async {
            let (mut changes, mut pruned_at) = (credentials.subscribe(), None);
            for count in 0..u64::MAX {
                let repeats = count.is_multiple_of(REPEAT_POLLS)
                    | self.has_new_peer.swap(false, Ordering::Relaxed)
                    | changes.borrow_and_update().has_changed();
                let applied = Some(self.meta.read(|c| c.applied()));
                if std::mem::replace(&mut pruned_at, applied) != applied || repeats {
                    self.forget_deleted().await;
                }
                if repeats {
                    let limited = self.accounts.with(|limits| limits.max_connections.is_some());
                    self.report_connections(limited.iter().map(|name| Account::new(name)));
                }
                self.report_sizes(repeats).await;
                tokio::time::sleep(POLL).await;
            }
        };
        let connections = async {
            loop {
                self.report_connections(self.broker.limited_connections_changed().await);
                tokio::time::sleep(CONNECTIONS_PAUSE).await;
            }
        };
        tokio::select! {
            () = sizes => {}
            () = connections => {}
            () = shutdown.stopped.cancelled() => {}
        }
    }

    pub(crate) fn on_report(&self, from: NodeId, usage: AccountUsage) {
        match usage {
            AccountUsage::Sizes(sizes) => {
                let mut ledger = self.accounts.ledger.write();
                for size in &sizes {
                    ledger.record(size);
                }
            }
            // A report is cleared only when the outgoing link goes down, so one that arrives while that link is down
            // could stay forever.
            AccountUsage::Connections(counts) if self.transport.is_up(from) => self.set_peer_connections(from, counts),
            AccountUsage::Connections(_) => {}
        }
    }

    pub(crate) fn on_peer_up(&self) {
        self.has_new_peer.store(true, Ordering::Relaxed);
    }

    /// Stops counting the peer's connections, because its clients reconnect to other nodes.
    pub(crate) fn on_peer_down(&self, peer: NodeId) {
        let accounts: Vec<String> = self.peer_connections.lock().keys().cloned().collect();
        self.set_peer_connections(peer, accounts.into_iter().map(|account| (account, 0)));
    }

    fn set_peer_connections(&self, peer: NodeId, counts: impl IntoIterator<Item = (String, u64)>) {
        let mut accounts = self.peer_connections.lock();
        for (name, count) in counts {
            let router = self.broker.router(&Account::new(&name));
            let by_peer = accounts.entry(name).or_default();
            by_peer.insert(peer, count);
            router.set_remote_connections(by_peer.values().copied().fold(0, u64::saturating_add));
        }
    }

    fn report_connections(&self, accounts: impl IntoIterator<Item = Account>) {
        let count = |account: Account| (account.to_string(), self.broker.router(&account).connections());
        let counts: BTreeMap<String, u64> = accounts.into_iter().map(count).collect();
        if !counts.is_empty() {
            peer::broadcast(&self.transport, &AccountUsage::Connections(counts));
        }
    }

    async fn report_sizes(&self, repeats: bool) {
        let limited = self.accounts.with(|limits| limits.max_storage.or(limits.max_memory).is_some());
        if limited.is_empty() {
            return;
        }
        let (mut sizes, mut slice) = (Vec::new(), TimeSlice::start());
        for replica in self.streams.replicas().busy_or(|_| repeats) {
            if limited.contains(&replica.spec().account) && replica.leads() {
                let size = size_of(&replica);
                if self.accounts.ledger.write().record(&size) || repeats {
                    sizes.push(size);
                }
            }
            slice.yield_if_spent().await;
        }
        for sizes in sizes.chunks(SIZES_PER_MESSAGE) {
            peer::broadcast(&self.transport, &AccountUsage::Sizes(sizes.to_vec()));
        }
    }

    async fn forget_deleted(&self) {
        let (known, mut slice): (Vec<_>, _) = (self.accounts.ledger.read().streams().collect(), TimeSlice::start());
        for stream in known {
            if self.streams.routes().has_reconciled(stream) && self.meta.read(|c| c.stream(stream).is_none()) {
                self.accounts.ledger.write().forget(stream);
            }
            slice.yield_if_spent().await;
        }
    }
}

fn size_of(replica: &Replica) -> StreamSize {
    replica.read(|view| StreamSize {
        stream: replica.spec().stream,
        account: replica.spec().account.clone(),
        in_memory: view.state.settings().storage == StorageKind::Memory,
        bytes: view.state.kept_bytes().saturating_mul(view.voters().len() as u64),
    })
}
