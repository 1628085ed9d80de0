//! Sends a backup's streams to a cluster. Each appears whole or not at all.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use headwater_core::archive;
use headwater_protocol::api::backup::{
    META_RESTORED_FROM, RESTORE_EMPTIED, RestoreOptions, RestoreStatus, WRITE_BYTES_MAX,
};
use headwater_protocol::api::stream_config::Retention;
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

use crate::backup::names;
use crate::cluster::Session;
use crate::letter_routes::{Routes, targets_in, warn_if_renamed_target};
use crate::lock::{Purpose, locked};
use crate::manifest::StreamBackup;
use crate::order::waves;
use crate::sources::Sources;
use crate::verify::read_or_mark;
use crate::{BackupId, CONCURRENCY, Cluster, EarlierCopy, Missing, Reason, Repository, Result, Selection, StreamName};

const POLL: Duration = Duration::from_millis(100);
/// For asking the cluster what a failed restore has created.
const INQUIRY_TIMEOUT: Duration = Duration::from_secs(5);

pub struct RestorePlan {
    /// The latest backup if `None`.
    pub id: Option<BackupId>,
    pub selection: Selection,
    /// `NAME` keeps the stream's account, and `ACCOUNT/NAME` changes it.
    pub rename: Option<String>,
    /// Replace the stream's subjects unless empty.
    pub subjects: Vec<String>,
    pub replicas: Option<u8>,
    pub drops_placement: bool,
    pub drops_origins: bool,
    pub skips_existing: bool,
    /// How long the replicas may take to catch up after the uploads.
    pub wait: Duration,
    /// Sent with each stream's own configuration.
    pub options: RestoreOptions,
}

#[derive(Serialize)]
pub struct Restored {
    pub id: BackupId,
    pub streams: usize,
    pub messages: u64,
    pub bytes: u64,
}

/// What a restore did, whether or not it succeeded.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct RestoreReport {
    /// The streams that it created, and those of earlier attempts with the same restore id.
    pub restored: BTreeSet<StreamName>,
    /// Whether it may have created others too.
    pub is_in_doubt: bool,
    /// Whether the chosen backup is partial.
    pub is_partial: bool,
    /// Streams that the chosen backup lacks and an earlier one has.
    pub from_earlier: Vec<EarlierCopy>,
    /// Streams that it lacks and no earlier one has.
    pub missing: Vec<Missing>,
    /// Streams that it left as they are, because they exist.
    pub skipped: BTreeSet<StreamName>,
    /// The dead letters that the restored streams held when they were backed up.
    #[doc(hidden)]
    pub dead_letters_held: u64,
}

impl RestorePlan {
    fn target(&self, backup: &StreamBackup, nodes: usize) -> Result<(StreamName, RestoreOptions)> {
        let name = match &self.rename {
            None => Ok(backup.stream.clone()),
            Some(name) if name.contains('/') => name.parse(),
            Some(name) => format!("{}/{name}", backup.stream.account).parse(),
        };
        let name = name.map_err(|why| Reason::Rejected.error(format_args!("--as: {why}")))?;
        let mut config = backup.config.clone();
        if name.name != config.name && ["KV_", "OBJ_"].iter().any(|prefix| name.name.starts_with(prefix)) {
            tracing::warn!(
                "bucket {name} will appear empty, because its messages keep the subjects of {}",
                backup.stream
            );
        }
        config.name.clone_from(&name.name);
        config.num_replicas = self.replicas.map_or(config.num_replicas.min(nodes as i64), i64::from);
        if self.replicas.is_none() && config.num_replicas < backup.config.num_replicas {
            tracing::warn!(
                "stream {name} had {} replicas, and this cluster can hold {nodes}",
                backup.config.num_replicas
            );
        }
        if !self.subjects.is_empty() {
            config.subjects.clone_from(&self.subjects);
        }
        if self.drops_origins {
            (config.mirror, config.sources, config.mirror_direct) = (None, Vec::new(), false);
        }
        if name.account == backup.stream.account && name != backup.stream && config.republish.take().is_some() {
            tracing::warn!("stream {name} does not republish, because that would reach the original's subscribers");
        }
        config.placement.take_if(|_| self.drops_placement);
        Ok((name, RestoreOptions { config, ..self.options.clone() }))
    }
}

/// Takes the streams that a partial backup lacks from earlier backups. If one has no copy, restores the rest and fails.
pub async fn restore(repository: &Repository, cluster: &Cluster, plan: &RestorePlan) -> Result<Restored> {
    Restoration::new(cluster, plan).run(repository).await
}

/// A [`restore`] that can report what it did.
#[doc(hidden)]
pub struct Restoration<'a> {
    cluster: &'a Cluster,
    plan: &'a RestorePlan,
    report: RefCell<RestoreReport>,
    /// The streams whose commit was sent, and not rejected.
    committing: RefCell<BTreeSet<StreamName>>,
}

impl<'a> Restoration<'a> {
    pub fn new(cluster: &'a Cluster, plan: &'a RestorePlan) -> Self {
        Self { cluster, plan, report: RefCell::default(), committing: RefCell::default() }
    }

    pub async fn run(&self, repository: &Repository) -> Result<Restored> {
        let restored = locked(repository, Purpose::Read, async |_| restore_all(repository, self).await).await;
        self.cluster.close_all().await;
        restored
    }

    /// `None` if the storage has no backup at all.
    pub async fn run_if_exists(&self, repository: &Repository) -> Result<Option<Restored>> {
        if repository.has_no_backup().await? { Ok(None) } else { self.run(repository).await.map(Some) }
    }

    /// After a failure it asks the cluster, because an earlier attempt with this restore id may have got further.
    pub async fn report(self, has_failed: bool) -> RestoreReport {
        let mut report = self.report.into_inner();
        if has_failed && self.plan.options.restore_id.is_some() {
            match timeout(INQUIRY_TIMEOUT, self.cluster.inventory()).await {
                Ok(Ok(inventory)) => {
                    let own = inventory.streams.iter().filter(|entry| entry.restore_id == self.plan.options.restore_id);
                    report.restored.extend(own.map(|entry| StreamName::new(&entry.account, &entry.name)));
                }
                _ => report.is_in_doubt = true,
            }
        }
        report.is_in_doubt |= !self.committing.into_inner().is_subset(&report.restored);
        report
    }

    async fn commit(&self, session: &Session<'_>, name: &StreamName) -> Result<()> {
        self.committing.borrow_mut().insert(name.clone());
        let committed = session.commit().await;
        if committed.is_ok() {
            self.report.borrow_mut().restored.insert(name.clone());
        } else if committed.as_ref().is_err_and(|error| !error.reason.is_transient()) {
            self.committing.borrow_mut().remove(name);
        }
        committed
    }
}

async fn restore_all(repository: &Repository, restoration: &Restoration<'_>) -> Result<Restored> {
    let Restoration { cluster, plan, report, .. } = restoration;
    let Sources { id, started, is_partial, streams: backups, mut earlier, mut missing } =
        Sources::find(repository, plan.id.as_ref(), &plan.selection).await?;
    report.borrow_mut().is_partial = is_partial;
    if backups.len() + missing.len() > 1
        && (plan.rename.is_some() || !plan.subjects.is_empty() || plan.options.up_to_seq.is_some())
    {
        return Err(
            Reason::Rejected.error("--as, --subject and --up-to-seq need exactly one stream; choose it with --stream")
        );
    }
    let inventory = cluster.inventory().await?;
    let existing = inventory
        .streams
        .into_iter()
        .map(|entry| (StreamName { account: entry.account, name: entry.name }, entry.restore_id));
    let existing: BTreeMap<_, _> = existing.collect();
    let (mut targets, mut skipped, mut uploads) = (Vec::new(), Vec::new(), Vec::new());
    for backup in &backups {
        let (name, mut options) = plan.target(backup, inventory.nodes)?;
        options.config.metadata.remove(META_RESTORED_FROM);
        // The backup's time says nothing of a stream that is restored only in part.
        if options.restore_id.is_some() && options.up_to_seq.or(options.up_to_time).is_none() {
            let copy = earlier.iter().find(|copy| copy.stream == backup.stream);
            let (id, started) = copy.map_or((&id, started), |copy| (&copy.id, copy.started));
            options.config.metadata.insert(META_RESTORED_FROM.to_owned(), format!("{id} {started}"));
        }
        match existing.get(&name) {
            None => uploads.push((backup, name.clone(), options)),
            Some(by) if by.is_some() && *by == options.restore_id => {
                report.borrow_mut().restored.insert(name.clone());
                report.borrow_mut().dead_letters_held += backup.dead_letters_held.unwrap_or(0);
            }
            Some(_) if plan.skips_existing => {
                tracing::info!("skipping stream {name}, which exists");
                earlier.retain(|copy| copy.stream != backup.stream);
                skipped.push(name);
                continue;
            }
            Some(_) => {
                return Err(Reason::StreamExists.error(format_args!(
                    "stream {name} exists, so nothing was restored; delete it, or use --as or --skip-existing"
                )));
            }
        }
        targets.push(name);
    }
    report.borrow_mut().skipped.extend(skipped.iter().cloned());
    if plan.skips_existing && plan.rename.is_none() {
        let lacking = missing.iter().map(|each| &each.stream);
        report.borrow_mut().skipped.extend(lacking.filter(|name| existing.contains_key(*name)).cloned());
        missing.retain(|each| !existing.contains_key(&each.stream));
    }
    for EarlierCopy { stream, id: source, started } in &earlier {
        tracing::warn!("backup {id} lacks stream {stream}, so that comes from backup {source} of {started}");
    }
    report.borrow_mut().from_earlier = earlier;
    report.borrow_mut().missing.clone_from(&missing);
    upload_all(repository, restoration, uploads).await?;
    let (uploaded, mut restored) = (Instant::now(), Restored { id, streams: targets.len(), messages: 0, bytes: 0 });
    let mut emptied = Vec::new();
    for name in &targets {
        let status = until_ready(cluster, name, || uploaded.elapsed() >= plan.wait).await?;
        restored.messages += status.messages;
        restored.bytes += status.bytes;
        emptied.extend(status.is_emptied.then_some(name));
    }
    if !emptied.is_empty() {
        return Err(Reason::Rejected.error(format_args!("{}: {RESTORE_EMPTIED}", names(emptied.into_iter()))));
    }
    // The skipped streams may come from an interrupted restore, so they may not be fully replicated yet, or may have
    // lost their only copy.
    for name in &skipped {
        if until_ready(cluster, name, || uploaded.elapsed() >= plan.wait).await?.is_emptied {
            tracing::warn!("stream {name} was skipped, but a restart has emptied it; to restore it, delete it first");
        }
    }
    if !missing.is_empty() {
        return Err(Reason::NotFound.error(format_args!(
            "backup {} is partial, and no earlier backup has {}; the other selected streams were restored; \
             to accept that, leave these out with --exclude",
            restored.id,
            names(missing.iter().map(|each| &each.stream))
        )));
    }
    Ok(restored)
}

/// A bad stream does not keep the others from being restored, but an outage ends the run.
async fn upload_all(
    repository: &Repository,
    restoration: &Restoration<'_>,
    uploads: Vec<(&StreamBackup, StreamName, RestoreOptions)>,
) -> Result<()> {
    // An origin stops keeping messages for a mirror or source that does not exist, so those come first.
    let mut pairs = Vec::new();
    for (_, name, options) in &uploads {
        let origins = options.config.origins().filter(|origin| origin.external.is_none());
        pairs.extend(origins.map(|origin| (name.clone(), StreamName::new(&name.account, &origin.name))));
    }
    let (mut first_failure, mut failed, mut routes) = (None, BTreeSet::new(), Routes::default());
    for wave in waves(uploads, |(_, name, _)| name, &pairs) {
        let orphaned: &BTreeSet<_> =
            &pairs.iter().filter(|(copier, _)| failed.contains(copier)).map(|(_, origin)| origin).collect();
        let results = stream::iter(&wave).map(|(backup, name, options)| async move {
            let sending = async {
                if options.config.retention == Retention::Interest && orphaned.contains(name) {
                    return Err(Reason::Rejected
                        .error("not restored: it would drop messages that a failed stream has yet to copy"));
                }
                let transfer = restoration.cluster.begin_restore(name, options).await?;
                let sent = restoration.cluster.with_transfer(&transfer, async |session| {
                    let image = upload(repository, session, backup).await?;
                    restoration.commit(session, name).await.map(|()| image)
                });
                let image = sent.await?;
                warn_if_renamed_target(backup, name);
                Ok(targets_in(image, !options.no_consumers).await)
            };
            (name, sending.await.map_err(|error| error.about(format_args!("stream {name}"))))
        });
        let mut results = results.buffer_unordered(CONCURRENCY);
        while let Some((name, result)) = results.next().await {
            failed.extend(result.is_err().then(|| name.clone()));
            match result {
                Ok(targets) => {
                    tracing::info!("created stream {name}");
                    let held: u64 = targets.values().map(|senders| senders.held).sum();
                    restoration.report.borrow_mut().dead_letters_held += held;
                    routes.add(name, targets);
                }
                Err(error) if error.reason.is_transient() => return Err(error),
                Err(error) if first_failure.is_some() => tracing::error!("{error}"),
                Err(error) => first_failure = Some(error),
            }
        }
    }
    routes.warn_of_broken(restoration.cluster).await;
    first_failure.map_or(Ok(()), Err)
}

/// Returns the parts of the stream's image.
async fn upload(repository: &Repository, session: &Session<'_>, backup: &StreamBackup) -> Result<Vec<Bytes>> {
    // The channel keeps the downloads going during a write.
    let (sender, mut downloaded) = tokio::sync::mpsc::channel(2 * CONCURRENCY);
    let reading = async move {
        let header = archive::header(backup.image.iter().map(|part| part.size as usize).fold(0, usize::saturating_add));
        let objects =
            stream::iter(backup.objects()).map(|object| read_or_mark(repository, object)).buffered(CONCURRENCY);
        let mut archive = stream::iter([Ok(Bytes::from(header))]).chain(objects);
        let mut start = Vec::new();
        while let Some(bytes) = archive.try_next().await? {
            if start.len() <= backup.image.len() {
                start.push(bytes.clone());
            }
            for part in bytes.chunks(WRITE_BYTES_MAX) {
                let _write_failed = sender.send(bytes.slice_ref(part)).await;
            }
        }
        // The header comes before the image.
        Result::<Vec<Bytes>>::Ok(start.split_off(1))
    };
    let mut end = 0;
    let writes = stream::poll_fn(|context| downloaded.poll_recv(context)).map(|part: Bytes| {
        end += part.len();
        session.write(end - part.len(), part)
    });
    // Two writes are in flight, so that one is sent while the node stores the previous one.
    let writing = writes.buffered(2).try_collect::<()>();
    tokio::try_join!(reading, writing).map(|(image, ())| image)
}

async fn until_ready(cluster: &Cluster, name: &StreamName, is_late: impl Fn() -> bool) -> Result<RestoreStatus> {
    let pending = format!("stream {name} exists, but is not known to be on all of its replicas");
    loop {
        match cluster.restore_status(name).await.map_err(|error| error.about(&pending))? {
            status if status.is_ready => return Ok(status),
            _ if is_late() => return Err(Reason::ClusterUnavailable.error(pending)),
            _ => sleep(POLL).await,
        }
    }
}
