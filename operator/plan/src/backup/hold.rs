//! What waits for an unfinished Restore.

use headwater_crds::{Restore, StreamCluster};

use crate::ACCOUNT;

/// A failed Restore can be retried, so it counts as unfinished too.
fn is_unfinished(restore: &Restore, cluster: &str) -> bool {
    targets(restore, cluster) && restore.status.as_ref().is_none_or(|status| status.last_success.is_none())
}

fn targets(restore: &Restore, cluster: &str) -> bool {
    restore.spec.cluster_ref.name == cluster && restore.metadata.deletion_timestamp.is_none()
}

/// The account and the name in `NAME` or `ACCOUNT/NAME`.
pub(super) fn qualified(stream: &str) -> (&str, &str) {
    stream.split_once('/').unwrap_or((ACCOUNT, stream))
}

/// The Restore that `spec.awaitRestore` names, while it has yet to be applied. A cluster with streams waits for none,
/// so its Restore can be pruned.
#[doc(hidden)]
pub fn absent_restore<'a>(cluster: &'a StreamCluster, restores: &[Restore], has_streams: bool) -> Option<&'a str> {
    let awaited = cluster.spec.await_restore.as_deref().filter(|_| !has_streams)?;
    let own = cluster.metadata.name.as_deref().unwrap_or_default();
    let is_awaited = |restore: &Restore| restore.metadata.name.as_deref() == Some(awaited) && targets(restore, own);
    (!restores.iter().any(is_awaited)).then_some(awaited)
}

/// Whether schedules may have to pause: a backup of a partly restored cluster would become the newest, and prune others.
pub fn holds_schedules(restore: &Restore, cluster: &str) -> bool {
    is_unfinished(restore, cluster) && restore.spec.new_name.is_none()
}

/// Whether this Restore may yet create the stream. It never overwrites one, so a manifest must not create it first.
pub fn holds_creation(restore: &Restore, cluster: &str, account: &str, stream: &str) -> bool {
    let spec = &restore.spec;
    let is_meant = |name: &String| qualified(name) == (account, stream);
    if !is_unfinished(restore, cluster) || spec.exclude.iter().flatten().any(is_meant) {
        return false;
    }
    let Some(streams) = &spec.streams else {
        return spec.accounts.as_ref().is_none_or(|accounts| accounts.iter().any(|each| each == account));
    };
    spec.qualified_new_name().as_ref().map_or_else(|| streams.iter().any(is_meant), is_meant)
}
