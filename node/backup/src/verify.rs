//! Reads a whole backup back, and checks its objects, frames and digests. It needs no cluster.

use futures::{StreamExt as _, stream};
use headwater_core::archive::ArchiveError;
use headwater_core::stream::StreamState;

use crate::lock::{Purpose, locked};
use crate::manifest::{Object, StreamBackup, span_of, total};
use crate::repository::{DAMAGED, VERIFIED};
use crate::{Backup, BackupId, CONCURRENCY, Error, Reason, Repository, Result, Summary, blocking};

/// Verifies a backup, by default the latest. Bad objects are marked, so that the next backup does not reuse them.
///
/// A partial backup is an error.
pub async fn verify(repository: &Repository, id: Option<&BackupId>) -> Result<Summary> {
    let backup = verify_allowing_partial(repository, id).await?;
    backup.require_complete().map(|()| backup.summary)
}

/// Like [`verify`]. A partial backup passes if the streams that it has are intact.
#[doc(hidden)]
pub async fn verify_allowing_partial(repository: &Repository, id: Option<&BackupId>) -> Result<Backup> {
    locked(repository, Purpose::Read, async |_| {
        let (id, manifest) = repository.resolve(id).await?;
        let mut results = stream::iter(&manifest.streams).map(|stream| check(repository, stream)).buffered(CONCURRENCY);
        let mut problems = Vec::new();
        while let Some(found) = results.next().await {
            problems.extend(found?);
        }
        if let Some(first) = problems.first() {
            problems[1..].iter().for_each(|problem| tracing::error!("{problem}"));
            return Err(
                Reason::Corrupt.error(format_args!("backup {id} failed {} of its checks: {first}", problems.len()))
            );
        }
        let damaged = repository.entries(DAMAGED).await?;
        let repaired: Vec<_> =
            manifest.objects().map(|object| &object.sha256).filter(|name| damaged.contains_key(*name)).collect();
        repository.delete(DAMAGED, &repaired).await?;
        repository
            .mark(VERIFIED, &manifest.checksum)
            .await
            .map_err(|error| error.about("the backup is intact, but that was not recorded"))?;
        Ok(manifest.describe(&id, true))
    })
    .await
}

/// Checks one stream, and returns an error for each corruption that it finds.
async fn check(repository: &Repository, backup: &StreamBackup) -> Result<Vec<Error>> {
    let spans = backup.image.iter().map(|_| None).chain(backup.blocks.iter().map(|block| Some(block.span)));
    let read = async |(object, span): (&Object, _)| (read_or_mark(repository, object).await, span);
    let mut objects = stream::iter(backup.objects().zip(spans)).map(read).buffered(CONCURRENCY);
    let (mut image, mut problems) = (Vec::new(), Vec::new());
    while let Some(next) = objects.next().await {
        match next {
            (Ok(bytes), None) => image.extend_from_slice(&bytes),
            (Ok(bytes), Some(span)) => match blocking(move || span_of(bytes)).await {
                Ok(found) if found == span => {}
                found => problems.push(Reason::Corrupt.error(found.err().unwrap_or(ArchiveError::Message(span.first)))),
            },
            (Err(error), _) if error.reason == Reason::Corrupt => problems.push(error),
            (Err(error), _) => return Err(error),
        }
    }
    if problems.is_empty() {
        let all = total(&backup.blocks);
        let complete = blocking(move || StreamState::from_image(&image)?.check_complete(&all)).await;
        problems.extend(complete.err().map(|error| Reason::Corrupt.error(error)));
    }
    Ok(problems.into_iter().map(|problem| problem.about(format_args!("stream {}", backup.stream))).collect())
}

pub(crate) async fn read_or_mark(repository: &Repository, object: &Object) -> Result<bytes::Bytes> {
    let read = repository.object(object).await;
    if read.as_ref().is_err_and(|error| error.reason == Reason::Corrupt)
        && let Err(error) = repository.mark(DAMAGED, &object.sha256).await
    {
        tracing::warn!("later backups may reuse a corrupt object: {error}");
    }
    read
}
