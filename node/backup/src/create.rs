//! Creates a backup. A block of the previous backup is reused, without being read or uploaded, if the stream still
//! holds all its messages.
//!
//! A stream that the cluster cannot serve makes the backup partial. A failure of the storage ends it.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use headwater_core::ids::StreamSeq;
use headwater_core::stream::{Span, StreamState};
use headwater_protocol::api::backup::{DeadLetterRoute, Inventory, InventoryEntry, LinkedInventory, PinnedStream};
use headwater_protocol::api::stream_config::Retention;
use headwater_protocol::rfc3339::ApiTime;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::backup::failure;
use crate::cluster::Session;
use crate::lock::{Purpose, locked};
use crate::manifest::{Block, Manifest, Object, StreamBackup, sha256, span_of, total};
use crate::order::waves;
use crate::repository::{DAMAGED, Entry, MANIFESTS, OBJECTS};
use crate::{
    Backup, BackupId, CONCURRENCY, Cluster, Error, Missing, Reason, Repository, Result, Selection, StreamName, Summary,
    blocking,
};

const BLOCK_BYTES: usize = 4 << 20;
/// A smaller block is read again with its neighbors, so that frequent backups do not fragment a slow stream.
const REUSED_BYTES_MIN: u64 = 1 << 20;
/// A stream's copy restarts if its leader fails. Objects that are already uploaded are not sent again.
const ATTEMPTS_MAX: usize = 3;
const RETRY: Duration = Duration::from_millis(500);
/// After this many streams have failed, it is an outage and not an election, so each further stream gets one attempt.
const FAILURES_RETRIED_MAX: usize = 8;
/// A stream that takes longer to pin lets another be copied meanwhile.
const SLOW_PIN: Duration = Duration::from_secs(2);
/// Streams that are being copied or waited for. A node serves 32 transfers.
const IN_PROGRESS_MAX: usize = 16;
const MESSAGE_BYTES_MAX: usize = 400;

/// Backs up the selected streams. If backup `id` is already complete, returns it.
///
/// If only some streams can be copied, it stores a partial backup and fails.
pub async fn create(
    repository: &Repository,
    cluster: &Cluster,
    id: &BackupId,
    selection: &Selection,
) -> Result<Summary> {
    let backup = create_allowing_partial(repository, cluster, id, selection).await?;
    backup.require_complete().map(|()| backup.summary)
}

/// Like [`create`], but returns a partial backup. That has an id of its own, which leaves `id` free for a retry.
#[doc(hidden)]
pub async fn create_allowing_partial(
    repository: &Repository,
    cluster: &Cluster,
    id: &BackupId,
    selection: &Selection,
) -> Result<Backup> {
    let (id, manifest) = match repository.manifest(id).await? {
        Some(manifest) => {
            tracing::info!("backup {id} already exists; nothing was copied");
            (id.clone(), manifest)
        }
        None => {
            let created = locked(repository, Purpose::Create(id), async |lock| {
                let mut manifest = Uploader::new(repository).await?.back_up_all(cluster, selection).await?;
                if let Some(first) = repository.manifest(id).await? {
                    return Ok((id.clone(), first));
                }
                let mut stored_as = id.clone();
                if !manifest.missing.is_empty() {
                    (stored_as, manifest.attempt_of) = (id.of_partial_attempt(), Some(id.0.clone()));
                }
                check_stored(repository, &manifest).await?;
                lock.check()?;
                repository.put(MANIFESTS, &stored_as.0, manifest.encode().into()).await?;
                Ok((stored_as, manifest))
            });
            let created = created.await;
            cluster.close_all().await;
            created?
        }
    };
    Ok(manifest.describe(&id, repository.verification().await?(&manifest)))
}

/// Catches a bucket lifecycle rule, or a prune after an administrator removed this backup's lock.
async fn check_stored(repository: &Repository, manifest: &Manifest) -> Result<()> {
    let stored = repository.entries(OBJECTS).await?;
    manifest.objects().find(|object| !stored.contains_key(&object.sha256)).map_or(Ok(()), |lost| {
        Err(Reason::StorageUnavailable.error(format_args!("{OBJECTS}/{} was deleted during the backup", lost.sha256)))
    })
}

/// A mirror or source is captured before its origin, so that it is not ahead after a restore. But an origin that removes
/// what was copied comes first, or a message could be in neither. For the same reason, a stream comes before the target
/// of its dead letters.
fn capture_order(all: &[InventoryEntry], routes: &[DeadLetterRoute]) -> Vec<(StreamName, StreamName)> {
    let letters: BTreeSet<_> = routes
        .iter()
        .map(|route| (StreamName::new(&route.account, &route.source), StreamName::new(&route.account, &route.target)))
        .collect();
    let consumed = all.iter().filter(|entry| entry.retention != Retention::Limits);
    let consumed: BTreeSet<_> = consumed.map(|entry| StreamName::new(&entry.account, &entry.name)).collect();
    let mut pairs = Vec::new();
    for entry in all {
        for origin in &entry.origins {
            let [copier, origin] = [&entry.name, origin].map(|name| StreamName::new(&entry.account, name));
            pairs.push(if consumed.contains(&origin) { (origin, copier) } else { (copier, origin) });
        }
    }
    // A target may also copy from the source of its letters.
    pairs.retain(|(first, second)| !letters.contains(&(second.clone(), first.clone())));
    pairs.extend(letters);
    pairs
}

/// Finds the routes of dead letters into these streams, for a cluster whose inventory does not list them.
async fn find_routes(cluster: &Cluster, targets: &[StreamName]) -> Vec<DeadLetterRoute> {
    let (mut routes, mut configs) =
        (Vec::new(), stream::iter(targets).map(|it| cluster.config(it)).buffered(IN_PROGRESS_MAX));
    for target in targets {
        match configs.next().await {
            Some(Ok(config)) => routes.extend(DeadLetterRoute::all_into(&target.account, &target.name, &config)),
            Some(Err(error)) if error.reason != Reason::NotFound => {
                tracing::warn!("the backup may miss dead letters that reach stream {target} while it runs: {error}");
            }
            _ => {}
        }
    }
    routes
}

/// The blocks of the previous backup, by incarnation. The streams that it lacks have those of the backups before it.
async fn previous_blocks(repository: &Repository) -> Result<BTreeMap<String, Vec<Block>>> {
    let mut manifests = Vec::from_iter(repository.entries(MANIFESTS).await?);
    manifests.sort_by_key(|(_, entry)| Reverse(entry.modified_ms));
    let mut blocks = BTreeMap::new();
    for (name, _) in manifests {
        // Without a readable manifest, the messages are read again.
        let Ok(Some(manifest)) = repository.manifest(&BackupId(name)).await else { break };
        for stream in manifest.streams {
            blocks.entry(stream.incarnation).or_insert(stream.blocks);
        }
        if manifest.missing.is_empty() {
            break;
        }
    }
    Ok(blocks)
}

struct Uploader<'a> {
    repository: &'a Repository,
    /// The size of each object that is not known to be damaged.
    stored: RefCell<BTreeMap<String, u64>>,
    damaged: BTreeMap<String, Entry>,
    previous: BTreeMap<String, Vec<Block>>,
    uploaded_bytes: Cell<u64>,
    /// One permit for each stream that may be copied at a time.
    copying: Semaphore,
    missing: RefCell<Vec<Missing>>,
    has_storage_failed: Cell<bool>,
}

impl<'a> Uploader<'a> {
    async fn new(repository: &'a Repository) -> Result<Self> {
        let (objects, damaged) = (repository.entries(OBJECTS).await?, repository.entries(DAMAGED).await?);
        let intact = objects.into_iter().filter(|(name, _)| !damaged.contains_key(name));
        let stored = RefCell::new(intact.map(|(name, entry)| (name, entry.size)).collect());
        Ok(Self {
            repository,
            stored,
            damaged,
            previous: previous_blocks(repository).await?,
            uploaded_bytes: Cell::new(0),
            copying: Semaphore::new(CONCURRENCY),
            missing: RefCell::default(),
            has_storage_failed: Cell::new(false),
        })
    }

    async fn back_up_all(&self, cluster: &Cluster, selection: &Selection) -> Result<Manifest> {
        let now = || ApiTime::from_ns(headwater_host::clock::now().get());
        let started = now();
        let LinkedInventory { inventory, dead_letter_routes } = cluster.linked_inventory().await?;
        let Inventory { cluster: cluster_id, streams: all, .. } = inventory;
        let names: Vec<_> = all.iter().map(|entry| StreamName::new(&entry.account, &entry.name)).collect();
        selection.warn_of_unknown_exclusions(|name| names.contains(name));
        let picked = selection.pick(names, |name| name, "the cluster")?;
        let routes = match dead_letter_routes {
            Some(routes) => routes,
            None => find_routes(cluster, &picked).await,
        };
        let mut streams = Vec::new();
        for wave in waves(picked, |name| name, &capture_order(&all, &routes)) {
            let copies = stream::iter(&wave)
                .map(|name| self.back_up(cluster, name, selection.streams.contains(name)))
                .buffer_unordered(IN_PROGRESS_MAX);
            streams.extend(copies.try_collect::<Vec<_>>().await?.into_iter().flatten());
        }
        let mut missing = self.missing.take();
        missing.sort_by(|a, b| a.stream.cmp(&b.stream));
        if streams.is_empty() {
            let error = failure(&missing).map(|error| error.about("no stream could be copied"));
            return Err(error.unwrap_or_else(|| Reason::NotFound.error("the cluster has no streams")));
        }
        streams.sort_by(|a, b| a.stream.cmp(&b.stream));
        Ok(Manifest {
            selection: selection.clone(),
            cluster: cluster_id,
            started,
            finished: now(),
            uploaded_bytes: self.uploaded_bytes.get(),
            streams,
            missing,
            attempt_of: None,
            checksum: String::new(),
        })
    }

    /// `None` if the stream is missing, or was deleted after it was listed. Fails only if the storage does.
    async fn back_up(&self, cluster: &Cluster, name: &StreamName, is_named: bool) -> Result<Option<StreamBackup>> {
        let mut attempts = 1;
        let Error { reason, mut message } = loop {
            let error = match self.attempt(cluster, name).await {
                Ok(None) if is_named => break Reason::NotFound.error("it was deleted during the backup"),
                Ok(None) => {
                    tracing::warn!("stream {name} was deleted during the backup");
                    return Ok(None);
                }
                Err(error) if self.has_storage_failed.get() => return Err(error.about(format_args!("stream {name}"))),
                Err(error) => error,
                copied => return copied,
            };
            if attempts == ATTEMPTS_MAX || self.missing.borrow().len() >= FAILURES_RETRIED_MAX {
                break error;
            }
            tracing::warn!("retrying stream {name}: {error}");
            attempts += 1;
            sleep(RETRY).await;
        };
        tracing::error!("stream {name} is not in this backup: {message}");
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        self.missing.borrow_mut().push(Missing { stream: name.clone(), reason, message });
        Ok(None)
    }

    /// `None` if the stream does not exist.
    async fn attempt(&self, cluster: &Cluster, name: &StreamName) -> Result<Option<StreamBackup>> {
        let mut permit = self.copying.acquire().await.ok();
        let mut pinning = pin!(cluster.pin(name));
        let pinned = match timeout(SLOW_PIN, &mut pinning).await {
            Ok(pinned) => pinned,
            Err(_) => {
                drop(permit.take());
                pinning.await
            }
        };
        let pinned = match pinned {
            Err(error) if error.reason == Reason::NotFound => return Ok(None),
            pinned => pinned?,
        };
        let copied = cluster.with_transfer(&pinned.transfer, async |session| {
            let _reacquired = if permit.is_none() { self.copying.acquire().await.ok() } else { None };
            self.copy(session, name, &pinned).await
        });
        copied.await.map(Some)
    }

    async fn copy(&self, session: &Session<'_>, name: &StreamName, pinned: &PinnedStream) -> Result<StreamBackup> {
        let (mut bytes, mut image) = (Vec::new(), Vec::new());
        while bytes.len() < pinned.image_bytes {
            let part = session.image(bytes.len()).await?;
            if part.is_empty() {
                return Err(bad_data("the image ends early"));
            }
            bytes.extend_from_slice(&part);
            image.push(self.store(vec![part]).await?);
        }
        let state = blocking(move || StreamState::from_image(&bytes)).await.map_err(bad_data)?;
        let incarnation = format!("{}@{}", state.id(), state.created().get());
        let is_reusable = |block: &&Block| {
            block.object.size >= REUSED_BYTES_MIN && self.has(&block.object) && state.holds(&block.span)
        };
        let reused = self.previous.get(&incarnation).into_iter().flatten().filter(is_reusable).collect();
        let mut blocks = self.fill_gaps(session, &state, reused).await?;
        if state.check_complete(&total(&blocks)).is_err() {
            tracing::warn!("stream {name} has reused sequences since the last backup; reading all of it");
            blocks = self.fill_gaps(session, &state, Vec::new()).await?;
            state.check_complete(&total(&blocks)).map_err(bad_data)?;
        }
        let (config, messages, bytes) = (pinned.stream.config.clone(), state.messages(), state.bytes());
        let held: u64 = state.consumers().letters().queues().map(|(_, queue)| queue.messages()).sum();
        let dead_letters_held = (held > 0).then_some(held);
        tracing::info!(messages, bytes, dead_letters_held, "copied stream {name}");
        Ok(StreamBackup {
            stream: name.clone(),
            incarnation,
            config,
            messages,
            bytes,
            dead_letters_held,
            image,
            blocks,
        })
    }

    /// The reused blocks, and new ones for the messages around them.
    async fn fill_gaps(&self, session: &Session<'_>, state: &StreamState, reused: Vec<&Block>) -> Result<Vec<Block>> {
        let (mut blocks, mut from) = (Vec::new(), StreamSeq::FIRST);
        for next in reused.into_iter().map(Some).chain([None]) {
            let through = next.map_or(state.last_seq(), |next| StreamSeq::new(next.span.first.get() - 1));
            let reads = stream::try_unfold(from, |from| async move {
                let (parts, span) = read_block(session, state, from, through).await?;
                Ok::<_, Error>((!parts.is_empty()).then(|| ((parts, span), span.last.next())))
            });
            let uploads =
                reads.map_ok(|(parts, span)| async move { Ok(Block { object: self.store(parts).await?, span }) });
            blocks.extend(uploads.try_buffered(2 * CONCURRENCY).try_collect::<Vec<_>>().await?);
            blocks.extend(next.cloned());
            from = next.map_or(from, |next| next.span.last.next());
        }
        Ok(blocks)
    }

    fn has(&self, object: &Object) -> bool {
        self.stored.borrow().get(&object.sha256) == Some(&object.size)
    }

    async fn store(&self, parts: Vec<Bytes>) -> Result<Object> {
        let size = parts.iter().map(|part| part.len() as u64).sum();
        let (object, parts) = blocking(move || (Object { sha256: sha256(&parts), size }, parts)).await;
        if !self.has(&object) {
            let failed = |_: &Error| self.has_storage_failed.set(true);
            self.repository.put(OBJECTS, &object.sha256, parts.into_iter().collect()).await.inspect_err(failed)?;
            self.stored.borrow_mut().insert(object.sha256.clone(), size);
            self.uploaded_bytes.set(self.uploaded_bytes.get() + size);
            if self.damaged.contains_key(&object.sha256) {
                self.repository.delete(DAMAGED, &[&object.sha256]).await.inspect_err(failed)?;
            }
        }
        Ok(object)
    }
}

/// The frames of the range's first block; none if it has no messages.
async fn read_block(
    session: &Session<'_>,
    state: &StreamState,
    mut from: StreamSeq,
    through: StreamSeq,
) -> Result<(Vec<Bytes>, Span)> {
    let (mut parts, mut block) = (Vec::new(), Span::default());
    while parts.iter().map(Bytes::len).sum::<usize>() < BLOCK_BYTES
        && let Some(next) = state.next_kept(from).filter(|next| *next <= through)
    {
        let frames = session.messages(next, through).await?;
        let span = span_of(frames.clone()).map_err(bad_data)?;
        if span.first != next {
            return Err(bad_data(format_args!("message {next} is missing")));
        }
        from = span.last.next();
        block.extend(span);
        parts.push(frames);
    }
    Ok((parts, block))
}

fn bad_data(why: impl Display) -> Error {
    Reason::ClusterUnavailable.error(format_args!("the node sent invalid data: {why}"))
}
