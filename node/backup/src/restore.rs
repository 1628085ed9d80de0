//! Sends a backup's streams to a cluster. Each appears whole or not at all.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use headwater_core::archive;
use headwater_protocol::api::backup::{RestoreOptions, RestoreStatus, WRITE_BYTES_MAX};
use headwater_protocol::api::stream_config::Retention;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::cluster::Session;
use crate::lock::{Purpose, locked};
use crate::manifest::StreamBackup;
use crate::order::waves;
use crate::verify::read_or_mark;
use crate::{BackupId, CONCURRENCY, Cluster, Reason, Repository, Result, Selection, StreamName};

const POLL: Duration = Duration::from_millis(100);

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

pub async fn restore(repository: &Repository, cluster: &Cluster, plan: &RestorePlan) -> Result<Restored> {
    let restored = locked(repository, Purpose::Read, async |_| restore_all(repository, cluster, plan).await).await;
    cluster.close_all().await;
    restored
}

async fn restore_all(repository: &Repository, cluster: &Cluster, plan: &RestorePlan) -> Result<Restored> {
    let (id, manifest) = repository.resolve(plan.id.as_ref()).await?;
    plan.selection.warn_of_unknown_exclusions(|name| manifest.streams.iter().any(|backup| backup.stream == *name));
    let backups = plan.selection.pick(manifest.streams, |backup| &backup.stream, &format!("backup {id}"))?;
    if backups.len() > 1 && (plan.rename.is_some() || !plan.subjects.is_empty() || plan.options.up_to_seq.is_some()) {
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
    let (mut names, mut skipped, mut uploads) = (Vec::new(), Vec::new(), Vec::new());
    for backup in &backups {
        let (name, options) = plan.target(backup, inventory.nodes)?;
        match existing.get(&name) {
            None => uploads.push((backup, name.clone(), options)),
            Some(by) if by.is_some() && *by == options.restore_id => {}
            Some(_) if plan.skips_existing => {
                tracing::info!("skipping stream {name}, which exists");
                skipped.push(name);
                continue;
            }
            Some(_) => {
                return Err(Reason::StreamExists.error(format_args!(
                    "stream {name} exists, so nothing was restored; delete it, or use --as or --skip-existing"
                )));
            }
        }
        names.push(name);
    }
    upload_all(repository, cluster, uploads).await?;
    let (uploaded, mut restored) = (Instant::now(), Restored { id, streams: names.len(), messages: 0, bytes: 0 });
    for name in &names {
        let status = until_ready(cluster, name, || uploaded.elapsed() >= plan.wait).await?;
        restored.messages += status.messages;
        restored.bytes += status.bytes;
    }
    // The skipped streams may come from an interrupted restore, so they may not be fully replicated yet.
    for name in &skipped {
        until_ready(cluster, name, || uploaded.elapsed() >= plan.wait).await?;
    }
    Ok(restored)
}

/// A bad stream does not keep the others from being restored, but an outage ends the run.
async fn upload_all(
    repository: &Repository,
    cluster: &Cluster,
    uploads: Vec<(&StreamBackup, StreamName, RestoreOptions)>,
) -> Result<()> {
    // An origin stops keeping messages for a mirror or source that does not exist, so those come first.
    let mut pairs = Vec::new();
    for (_, name, options) in &uploads {
        let origins = options.config.origins().filter(|origin| origin.external.is_none());
        pairs.extend(origins.map(|origin| (name.clone(), StreamName::new(&name.account, &origin.name))));
    }
    let (mut first_failure, mut failed) = (None, BTreeSet::new());
    for wave in waves(uploads, |(_, name, _)| name, &pairs) {
        let orphaned: &BTreeSet<_> =
            &pairs.iter().filter(|(copier, _)| failed.contains(copier)).map(|(_, origin)| origin).collect();
        let results = stream::iter(&wave).map(|(backup, name, options)| async move {
            let sending = async {
                if options.config.retention == Retention::Interest && orphaned.contains(name) {
                    return Err(Reason::Rejected
                        .error("not restored: it would drop messages that a failed stream has yet to copy"));
                }
                let transfer = cluster.begin_restore(name, options).await?;
                cluster.with_transfer(&transfer, async |session| upload(repository, session, backup).await).await
            };
            (name, sending.await.map_err(|error| error.about(format_args!("stream {name}"))))
        });
        let mut results = results.buffer_unordered(CONCURRENCY);
        while let Some((name, result)) = results.next().await {
            failed.extend(result.is_err().then(|| name.clone()));
            match result {
                Ok(()) => tracing::info!("created stream {name}"),
                Err(error) if error.reason.is_transient() => return Err(error),
                Err(error) if first_failure.is_some() => tracing::error!("{error}"),
                Err(error) => first_failure = Some(error),
            }
        }
    }
    first_failure.map_or(Ok(()), Err)
}

async fn upload(repository: &Repository, session: &Session<'_>, backup: &StreamBackup) -> Result<()> {
    // The channel keeps the downloads going during a write.
    let (sender, mut downloaded) = tokio::sync::mpsc::channel(2 * CONCURRENCY);
    let reading = async move {
        let header = archive::header(backup.image.iter().map(|part| part.size as usize).fold(0, usize::saturating_add));
        let objects =
            stream::iter(backup.objects()).map(|object| read_or_mark(repository, object)).buffered(CONCURRENCY);
        let mut archive = stream::iter([Ok(Bytes::from(header))]).chain(objects);
        while let Some(bytes) = archive.try_next().await? {
            for part in bytes.chunks(WRITE_BYTES_MAX) {
                let _write_failed = sender.send(bytes.slice_ref(part)).await;
            }
        }
        Result::<()>::Ok(())
    };
    let mut end = 0;
    let writes = stream::poll_fn(|context| downloaded.poll_recv(context)).map(|part: Bytes| {
        end += part.len();
        session.write(end - part.len(), part)
    });
    // Two writes are in flight, so that one is sent while the node stores the previous one.
    let writing = writes.buffered(2).try_collect::<()>();
    tokio::try_join!(reading, writing)?;
    session.commit().await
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
