//! What waits for an unfinished Restore.

use headwater_crds::{Restore, StreamCluster, StreamStatus};

use crate::status::{awaiting_restore, restore_not_found};
use crate::{Desired, Now, split_qualified};

/// A failed Restore can be retried, so it counts as unfinished too.
fn is_unfinished(restore: &Restore, cluster: &str) -> bool {
    targets(restore, cluster) && restore.status.as_ref().is_none_or(|status| status.last_success.is_none())
}

fn targets(restore: &Restore, cluster: &str) -> bool {
    restore.spec.cluster_ref.name == cluster && restore.metadata.deletion_timestamp.is_none()
}

/// The status of an object whose stream is about to be created, if a Restore may yet bring that stream back.
#[doc(hidden)]
pub fn restore_wait(
    desired: &Desired,
    cluster: &StreamCluster,
    restores: &[Restore],
    has_streams: bool,
    generation: i64,
    previous: Option<&StreamStatus>,
    now: Now,
) -> Option<StreamStatus> {
    let own = cluster.metadata.name.as_deref().unwrap_or_default();
    let Some(holder) = restores.iter().find(|it| holds_creation(it, own, &desired.account, &desired.name)) else {
        return absent_restore(cluster, restores, has_streams)
            .map(|name| restore_not_found(generation, name, previous, now));
    };
    let name = holder.metadata.name.as_deref().unwrap_or_default();
    let elsewhere = cluster.metadata.namespace.as_deref().filter(|namespace| *namespace != desired.owner.namespace);
    let name = elsewhere.map_or_else(|| name.to_owned(), |namespace| format!("{namespace}/{name}"));
    Some(awaiting_restore(generation, &name, previous, now))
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
    let is_meant = |name: &String| split_qualified(name) == (account, stream);
    if !is_unfinished(restore, cluster) || spec.exclude.iter().flatten().any(is_meant) {
        return false;
    }
    let Some(streams) = &spec.streams else {
        return spec.accounts.as_ref().is_none_or(|accounts| accounts.iter().any(|each| each == account));
    };
    spec.qualified_new_name().as_ref().map_or_else(|| streams.iter().any(is_meant), is_meant)
}
