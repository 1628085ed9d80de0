//! Which streams of the cluster have a mirror or sources, and the progress of those that are led here.
//!
//! An *origin* is a stream that is mirrored or sourced. A *copier* is a stream that has origins, and it has one *feed*
//! for each.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use headwater_core::ids::{Account, StreamId};
use headwater_core::stream::Origin;
use headwater_protocol::api::error::ApiError;
use headwater_protocol::api::origins::{OriginsInfo, SourceInfo};
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_replica::Replica;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

/// What the leader last learned from an origin.
#[derive(Clone, Default)]
pub(crate) struct Progress {
    pub(crate) lag: u64,
    pub(crate) heard_at: Option<Instant>,
    pub(crate) error: Option<ApiError>,
}

/// One origin of one stream.
pub(crate) struct Feed {
    pub(crate) origin: Origin,
    pub(crate) progress: Mutex<Progress>,
}

/// A stream with origins.
pub(crate) struct Copier {
    pub(crate) account: Account,
    pub(crate) name: String,
    pub(crate) feeds: Vec<Arc<Feed>>,
    /// Whether it may answer its origin's direct gets. A partial mirror would report existing messages as missing.
    stands_in: bool,
}

impl Copier {
    fn mirrored(&self) -> Option<&str> {
        self.feeds.first().filter(|feed| feed.origin.is_mirror()).map(|feed| feed.origin.source.name.as_str())
    }
}

#[derive(Default)]
struct Table {
    by_id: BTreeMap<StreamId, Arc<Copier>>,
    /// Mirrors by the name of their origin, in any account.
    mirrors: BTreeMap<String, BTreeSet<StreamId>>,
    /// The streams whose configuration is unreadable.
    unknown: BTreeSet<StreamId>,
}

impl Table {
    fn remove(&mut self, stream: StreamId) -> Option<Arc<Copier>> {
        self.unknown.remove(&stream);
        let old = self.by_id.remove(&stream)?;
        if let Some(name) = old.mirrored()
            && self.mirrors.get_mut(name).is_some_and(|ids| ids.remove(&stream) && ids.is_empty())
        {
            self.mirrors.remove(name);
        }
        Some(old)
    }
}

/// The copiers of the cluster, derived from the catalog.
#[derive(Default)]
pub(crate) struct Copies {
    table: RwLock<Table>,
    /// The streams whose origins or leader may have changed.
    changed: Mutex<BTreeSet<StreamId>>,
    has_changed: Notify,
}

impl Copies {
    pub(super) fn update(&self, account: &Account, stream: StreamId, config: &StreamConfig) {
        if !config.has_origins() {
            return self.remove(stream);
        }
        let old = self.get(stream);
        let known: BTreeMap<_, _> = old.iter().flat_map(|old| &old.feeds).map(|feed| (feed.origin.id, feed)).collect();
        let feeds = Origin::all(config).map(|origin| match known.get(&origin.id) {
            Some(feed) if feed.origin == origin => Arc::clone(feed),
            _ => Arc::new(Feed { origin, progress: Mutex::default() }),
        });
        let stands_in = config.mirror_direct
            && config.subject_transform.is_none()
            && config.origins().all(|mirror| {
                mirror.takes_everything() && mirror.consumer.is_none() && mirror.subject_transforms.is_empty()
            });
        let copier = Copier { account: account.clone(), name: config.name.clone(), feeds: feeds.collect(), stands_in };
        let mut table = self.table.write();
        table.remove(stream);
        if let Some(name) = copier.mirrored() {
            table.mirrors.entry(name.to_owned()).or_default().insert(stream);
        }
        table.by_id.insert(stream, Arc::new(copier));
        drop(table);
        self.note_change(stream);
    }

    /// Records that the stream's configuration is unreadable. It keeps the feeds that it has.
    pub(super) fn note_unknown_origins(&self, stream: StreamId) {
        self.table.write().unknown.insert(stream);
    }

    /// Whether the stream may have origins that [`Self::get`] does not show.
    pub(crate) fn has_unknown_origins(&self, stream: StreamId) -> bool {
        self.table.read().unknown.contains(&stream)
    }

    pub(super) fn remove(&self, stream: StreamId) {
        if self.table.write().remove(stream).is_some() {
            self.mark(stream);
        }
    }

    pub(super) fn note_change(&self, stream: StreamId) {
        if self.get(stream).is_some() {
            self.mark(stream);
        }
    }

    fn mark(&self, stream: StreamId) {
        self.changed.lock().insert(stream);
        self.has_changed.notify_one();
    }

    /// Waits for changes, and returns the streams that they concern.
    pub(crate) async fn changes(&self) -> BTreeSet<StreamId> {
        self.has_changed.notified().await;
        std::mem::take(&mut self.changed.lock())
    }

    pub(crate) fn get(&self, stream: StreamId) -> Option<Arc<Copier>> {
        self.table.read().by_id.get(&stream).cloned()
    }

    pub(crate) fn streams(&self) -> BTreeSet<StreamId> {
        self.table.read().by_id.keys().copied().collect()
    }

    /// The mirrors of streams with this name, here or at a remote.
    fn mirrors_of(&self, account: &Account, origin: &str) -> Vec<(StreamId, Arc<Copier>)> {
        let table = self.table.read();
        let all = table.mirrors.get(origin).into_iter().flatten().map(|id| (*id, &table.by_id[id]));
        all.filter(|(_, mirror)| mirror.account == *account).map(|(id, mirror)| (id, Arc::clone(mirror))).collect()
    }

    /// The names of a local stream's mirrors.
    pub(crate) fn mirror_names(&self, account: &Account, origin: &str) -> Vec<String> {
        let mirrors = self.mirrors_of(account, origin).into_iter().map(|(_, mirror)| mirror);
        mirrors.filter(|mirror| mirror.feeds[0].origin.source.external.is_none()).map(|m| m.name.clone()).collect()
    }

    pub(crate) fn is_mirrored(&self, origin: &str) -> bool {
        self.table.read().mirrors.contains_key(origin)
    }

    /// The mirrors that may answer direct gets for `origin`. A remote's stream is not the local one of the same name.
    pub(crate) fn stand_ins(&self, account: &Account, origin: &str, is_local: bool) -> impl Iterator<Item = StreamId> {
        let fits = move |mirror: &Copier| mirror.feeds[0].origin.source.external.is_none() == is_local;
        self.mirrors_of(account, origin).into_iter().filter(move |(_, m)| m.stands_in && fits(m)).map(|(id, _)| id)
    }

    /// The progress of a stream's origins. Only its leader knows it.
    pub(crate) fn describe(&self, replica: &Replica) -> OriginsInfo {
        let mut all = OriginsInfo::default();
        let Some(copier) = self.get(replica.spec().stream).filter(|_| replica.leads()) else { return all };
        for feed in &copier.feeds {
            let (Progress { lag, heard_at, error }, source) =
                (feed.progress.lock().clone(), feed.origin.source.clone());
            let info = SourceInfo {
                name: source.name,
                external: source.external,
                lag,
                seq: 0,
                active: heard_at.map_or(-1, |at| i64::try_from(at.elapsed().as_nanos()).unwrap_or(i64::MAX)),
                error,
                filter_subject: source.filter_subject,
                subject_transforms: source.subject_transforms,
            };
            if feed.origin.is_mirror() {
                all.mirror = Some(info);
            } else {
                all.sources
                    .push(SourceInfo { seq: replica.read(|v| v.state.cursor(feed.origin.id).seq.get()), ..info });
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use headwater_protocol::api::stream_config::StreamSource;

    use super::*;

    #[test]
    fn a_copier_keeps_its_feeds_until_its_configuration_is_readable_again() {
        let (copies, stream) = (Copies::default(), StreamId::new(7));
        let mirror = Some(StreamSource { name: "ORIGIN".to_owned(), ..StreamSource::default() });
        copies.update(&Account::GLOBAL, stream, &StreamConfig { mirror, ..StreamConfig::default() });
        copies.note_unknown_origins(stream);
        assert!(copies.has_unknown_origins(stream) && copies.is_mirrored("ORIGIN"));
        copies.update(&Account::GLOBAL, stream, &StreamConfig::default());
        assert!(!copies.has_unknown_origins(stream) && !copies.is_mirrored("ORIGIN"));
    }
}
