//! The last recoveries of every replica on this node, and the writing of their file (ADR 55).
//!
//! All replicas share one file, and one write covers every recovery that has ended since the previous one. A start with
//! thousands of streams therefore costs a few fsyncs, and no replica waits for them. The file is advisory: an error
//! costs history, and nothing else.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use headwater_admin::wire::RecoveryRecord;
use headwater_admin::wire::replay::{History, PastRecovery};
use headwater_protocol::rfc3339::ApiTime;
use headwater_storage::recovery_file;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::ports::Env;

/// Recoveries that are kept for each replica.
const KEPT_MAX: usize = 10;
/// After a write, the next one waits this many times as long, so that a large file does not occupy the disk.
const PAUSE_FACTOR: u32 = 2;
const RETRY: Duration = Duration::from_secs(5);
const WRITE_POLL: Duration = Duration::from_millis(5);

/// By stream id, or [`recovery_file::CATALOG`]. The values are shared, so that a write holds the lock only briefly.
type ById = BTreeMap<u64, Arc<History>>;

#[derive(Default)]
struct State {
    by_id: ById,
    /// No write starts before this, because it would replace records that were not read.
    is_loaded: bool,
    has_changed: bool,
    is_writing: bool,
    has_failed: bool,
    next_write: Option<Instant>,
}

impl State {
    /// What to write, if there is a change and no other write runs.
    fn begin_write(&mut self) -> Option<ById> {
        if !self.is_loaded || !self.has_changed || self.is_writing {
            return None;
        }
        (self.has_changed, self.is_writing) = (false, true);
        Some(self.by_id.clone())
    }
}

#[derive(Default)]
pub(crate) struct Histories(Mutex<State>);

impl Histories {
    /// Reads the file. Must return before the first recovery is [added](Self::add).
    pub(crate) async fn load(&self, env: &Arc<Env>) {
        let loaded = env.blocking(|env| recovery_file::load::<History>(&*env.disk, &env.node.store_dir)).await;
        let loaded = loaded.unwrap_or_else(|error| {
            tracing::warn!(%error, "the history of recoveries cannot be read, and starts empty");
            BTreeMap::new()
        });
        let mut state = self.0.lock();
        state.by_id = loaded.into_iter().map(|(id, history)| (id, Arc::new(history))).collect();
        state.is_loaded = true;
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<History>> {
        self.0.lock().by_id.get(&id).cloned()
    }

    pub(crate) fn all(&self) -> ById {
        self.0.lock().by_id.clone()
    }

    /// When the recovery before `last` started.
    pub(crate) fn previous_start(&self, id: u64, last: &RecoveryRecord) -> Option<ApiTime> {
        let history = self.get(id)?;
        history.recoveries.iter().map(|past| past.record.started_at).rfind(|start| *start != last.started_at)
    }

    /// Adds a recovery, unless it is already the newest. Without a new rate, the last measured one stays.
    pub(crate) fn add(&self, id: u64, recovery: PastRecovery, bytes_per_second: Option<u64>) {
        let mut state = self.0.lock();
        let history = state.by_id.entry(id).or_default();
        if history.recoveries.last() == Some(&recovery) {
            return;
        }
        let history = Arc::make_mut(history);
        history.recoveries.drain(..history.recoveries.len().saturating_sub(KEPT_MAX - 1));
        history.recoveries.reserve_exact(1);
        history.recoveries.push(recovery);
        history.replay_bytes_per_second = bytes_per_second.or(history.replay_bytes_per_second);
        state.has_changed = true;
    }

    /// The replica's files were removed.
    pub(crate) fn remove(&self, id: u64) {
        let mut state = self.0.lock();
        if state.by_id.remove(&id).is_some() {
            state.has_changed = true;
        }
    }

    /// Starts a write in the background, if one is due.
    pub(crate) fn poll(self: &Arc<Self>, env: &Arc<Env>) {
        let due = {
            let mut state = self.0.lock();
            if state.next_write.is_none_or(|at| at <= Instant::now()) { state.begin_write() } else { None }
        };
        let Some(by_id) = due else { return };
        let (this, shared_env) = (Arc::clone(self), Arc::clone(env));
        env.host.spawn_blocking(Box::new(move || this.write(&shared_env, &by_id)));
    }

    /// Writes what is unsaved, without the pause. It tries once.
    pub(crate) async fn save(self: &Arc<Self>, env: &Arc<Env>) {
        while self.is_writing() {
            tokio::time::sleep(WRITE_POLL).await;
        }
        let Some(by_id) = self.0.lock().begin_write() else { return };
        let this = Arc::clone(self);
        env.blocking(move |env| this.write(env, &by_id)).await;
    }

    fn is_writing(&self) -> bool {
        self.0.lock().is_writing
    }

    /// Blocking.
    fn write(&self, env: &Env, by_id: &ById) {
        let began = Instant::now();
        let content: BTreeMap<u64, &History> = by_id.iter().map(|(id, history)| (*id, &**history)).collect();
        let error = recovery_file::save(&content, &*env.disk, &env.node.store_dir).err();
        let mut state = self.0.lock();
        let is_repeated = std::mem::replace(&mut state.has_failed, error.is_some());
        state.is_writing = false;
        state.has_changed |= error.is_some();
        state.next_write = Some(Instant::now() + if error.is_some() { RETRY } else { began.elapsed() * PAUSE_FACTOR });
        drop(state);
        if let Some(error) = error.filter(|_| !is_repeated) {
            tracing::warn!(%error, "the history of recoveries is not saved; retrying in the background");
        }
    }
}

#[cfg(test)]
mod tests {
    use headwater_admin::RecoveryCause;

    use super::*;

    fn started_at(ns: u64) -> PastRecovery {
        let record = RecoveryRecord {
            cause: RecoveryCause::Crash,
            snapshot_index: 0,
            snapshot_async: false,
            persisted_index: 0,
            entries_replayed: 0,
            digest_verified: false,
            bytes_fetched: 0,
            started_at: ApiTime::from_ns(ns),
            duration_ms: 1,
        };
        PastRecovery { record, bytes_replayed: Some(0) }
    }

    #[test]
    fn the_newest_recoveries_are_kept_once_each_and_the_rate_outlasts_its_own() {
        let histories = Histories::default();
        histories.add(7, started_at(0), Some(500));
        assert_eq!(histories.previous_start(7, &started_at(0).record), None);
        for ns in (1..=20).flat_map(|ns| [ns, ns]) {
            histories.add(7, started_at(ns), None);
        }
        let recoveries = (11..=20).map(started_at).collect();
        assert_eq!(*histories.get(7).unwrap(), History { recoveries, replay_bytes_per_second: Some(500) });
        assert_eq!(histories.previous_start(7, &started_at(20).record), Some(ApiTime::from_ns(19)));
    }

    #[test]
    fn one_write_covers_all_changes_and_none_starts_without_a_change() {
        let histories = Histories::default();
        let write = || histories.0.lock().begin_write().map(|by_id| by_id.len());
        (1..=1_000).for_each(|id| histories.add(id, started_at(1), None));
        assert_eq!(write(), None, "the file was not read yet");
        histories.0.lock().is_loaded = true;
        assert_eq!(write(), Some(1_000));
        histories.remove(7);
        assert_eq!(write(), None, "the first one still runs");
        histories.0.lock().is_writing = false;
        assert_eq!(write(), Some(999));
        histories.0.lock().is_writing = false;
        histories.remove(7);
        assert_eq!(write(), None);
    }
}
