//! Makes the routes and replicas match the catalog. A *route* says where this node sends a stream's requests, and a
//! stream's *home* is the data thread that serves it.

use std::sync::Arc;

use headwater_broker::Broker;
use headwater_core::catalog::StreamEntry;
use headwater_core::ids::Account;

use super::LocalStreams;
use super::homes::Duty;
use crate::meta::Meta;
use crate::runtime::TimeSlice;

impl LocalStreams {
    /// Handles the streams that changed since the last call. One that changes during the pass is marked for the next.
    /// `on_change` is called for each that still exists.
    pub(crate) async fn reconcile(&self, meta: &Meta, broker: &Broker, on_change: impl Fn(&StreamEntry)) {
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
                self.copies().remove(id);
                let replicas = self.replicas.clone();
                self.threads.run(self.threads.home(id), async move { replicas.close(id).await }).await;
            }
            slice.yield_if_spent().await;
        }
        for id in changed {
            if let Some(entry) = meta.read(|c| c.stream(id).cloned()) {
                on_change(&entry);
                self.reconcile_stream(meta, broker, entry);
            } else if !self.routes.contains(id) {
                self.threads.release(id);
            }
            slice.yield_if_spent().await;
        }
        // The index may be published only after the home threads have added the routes.
        self.threads.finish_posted().await;
        self.routes.set_reconciled(index);
        self.replicas.remove_deleted().await;
    }

    fn reconcile_stream(&self, meta: &Meta, broker: &Broker, entry: StreamEntry) {
        self.nodes.learn_members(&entry);
        // The first replica of a placement is the first leader.
        let home = self.threads.assign(
            entry.id,
            match entry.replica_on(self.nodes.own_name()) {
                own @ Some(_) if own == entry.replicas.first() => Duty::Lead,
                Some(_) => Duty::Follow,
                None => Duty::Forward,
            },
        );
        // A node whose store was replaced no longer has its R1 streams.
        let r1 = entry.replicas.first().filter(|only| !entry.is_replicated() && meta.read(|c| c.hosts(&entry, only)));
        let account = Account::new(&entry.key.account);
        match meta.config_in(&entry) {
            Ok(config) => self.copies().update(&account, entry.id, &config.api),
            Err(_) => self.copies().note_unknown_origins(entry.id),
        }
        let r1 = r1.map(|only| entry.node_of(only));
        let (routes, router, replicas) =
            (Arc::clone(&self.routes), broker.router(&account).into_owned(), self.replicas.clone());
        // One job on the home thread adds the route, the subjects and the replica, so that no request there finds the
        // route before `replicas` knows that the stream is starting.
        self.threads.post(home, 0, move || {
            routes.upsert(entry.id, &account, &entry.key.name, r1);
            router.add_stream(entry.id, &entry.subjects);
            replicas.reconcile(&entry);
        });
        self.threads.wake();
    }
}
