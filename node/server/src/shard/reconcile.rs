//! Makes a shard's routes and replicas match the catalog.

use headwater_broker::Broker;
use headwater_core::catalog::StreamEntry;
use headwater_core::ids::Account;

use super::Shard;
use crate::meta::Meta;
use crate::runtime::TimeSlice;

impl Shard {
    /// Handles the streams that changed since the last call. One that changes during the pass is marked for the next.
    pub(crate) async fn reconcile(&self, meta: &Meta, broker: &Broker) {
        let (index, changed) = meta.replica().take_changes();
        let changed = changed.unwrap_or_else(|| {
            let known = self.routes.known();
            meta.read(|c| c.streams().map(|entry| entry.id).chain(known).collect())
        });
        let mut slice = TimeSlice::start();
        // Deleted streams go first, because a new one may have taken their subjects.
        for &id in &changed {
            if meta.read(|c| c.stream(id).is_none())
                && let Some(account) = self.routes.remove(id)
            {
                broker.router(&account).remove_stream(id);
                self.replicas.close(id).await;
            }
            slice.yield_if_spent().await;
        }
        for id in changed {
            if let Some(entry) = meta.read(|c| c.stream(id).cloned()) {
                self.reconcile_stream(meta, broker, &entry);
            }
            slice.yield_if_spent().await;
        }
        self.routes.set_reconciled(index);
        self.replicas.remove_deleted().await;
    }

    fn reconcile_stream(&self, meta: &Meta, broker: &Broker, entry: &StreamEntry) {
        self.nodes.learn_members(entry);
        // A node whose store was replaced no longer has its R1 streams.
        let r1 = entry.replicas.first().filter(|only| !entry.is_replicated() && meta.read(|c| c.hosts(entry, only)));
        let account = Account::new(&entry.key.account);
        self.routes.upsert(entry.id, &account, &entry.key.name, r1.map(|only| entry.incarnation_of(only)));
        broker.router(&account).add_stream(entry.id, &entry.subjects);
        self.replicas.reconcile(entry);
    }
}
