//! The node's part in keeping the [histories](crate::histories) of recoveries, and in reporting them.

use headwater_admin::wire::RecoveryRecord;
use headwater_admin::wire::replay::{History, PastRecovery, ReplicaHistory};
use headwater_core::catalog::StreamKey;
use headwater_core::ids::StreamId;
use headwater_storage::recovery_file::CATALOG;

use crate::Replicas;

#[doc(hidden)]
impl Replicas {
    /// Reads the history of recoveries. Must return before the first tick.
    pub async fn load_history(&self) {
        self.histories.load(&self.env).await;
    }

    /// Adds the catalog's last recovery, and starts to write the history if it has changed. Call it after each tick.
    pub fn tick_history(&self, of_catalog: Option<RecoveryRecord>) {
        if let Some(record) = of_catalog {
            self.histories.add(CATALOG, PastRecovery { record, bytes_replayed: None }, None);
        }
        self.histories.poll(&self.env);
    }

    /// Writes what is still unsaved of the history, before the node stops.
    pub async fn save_history(&self) {
        self.histories.save(&self.env).await;
    }

    /// The histories of the catalog and of every stream's replica.
    pub fn all_histories(&self) -> Vec<ReplicaHistory> {
        let named = |id: u64, history: &History| {
            let (account, stream) = match id {
                CATALOG => (String::new(), String::new()),
                id => self.env.read_catalog(|catalog| {
                    catalog.stream(StreamId::new(id)).map(|entry| (entry.key.account.clone(), entry.key.name.clone()))
                })?,
            };
            Some(ReplicaHistory { account, stream, history: history.clone() })
        };
        self.histories.all().iter().filter_map(|(id, history)| named(*id, history)).collect()
    }

    /// The history of one stream's replica, if it has had a recovery.
    pub fn history_of(&self, account: &str, stream: &str) -> Option<ReplicaHistory> {
        let key = StreamKey::new(account, stream);
        let id = self.env.read_catalog(|catalog| catalog.stream_by_name(&key).map(|entry| entry.id))?;
        let history = History::clone(&*self.histories.get(id.get())?);
        Some(ReplicaHistory { account: account.to_owned(), stream: stream.to_owned(), history })
    }
}
