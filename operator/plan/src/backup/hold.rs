//! What waits for an unfinished Restore.

use headwater_crds::Restore;

use crate::ACCOUNT;

/// A failed Restore can be retried, so it counts as unfinished too.
fn is_unfinished(restore: &Restore, cluster: &str) -> bool {
    restore.spec.cluster_ref.name == cluster
        && restore.metadata.deletion_timestamp.is_none()
        && restore.status.as_ref().is_none_or(|status| status.last_success.is_none())
}

/// Whether schedules must pause: a backup of a partly restored cluster would become the newest, and prune others.
pub fn holds_schedules(restore: &Restore, cluster: &str) -> bool {
    is_unfinished(restore, cluster) && restore.spec.new_name.is_none()
}

/// Whether this Restore may yet create the stream. It never overwrites one, so a manifest must not create it first.
pub fn holds_creation(restore: &Restore, cluster: &str, account: &str, stream: &str) -> bool {
    let spec = &restore.spec;
    if !is_unfinished(restore, cluster) {
        return false;
    }
    let Some(streams) = &spec.streams else {
        return spec.accounts.as_ref().is_none_or(|accounts| accounts.iter().any(|each| each == account));
    };
    let is_meant = |name: &String| name.split_once('/').unwrap_or((ACCOUNT, name)) == (account, stream);
    spec.qualified_new_name().as_ref().map_or_else(|| streams.iter().any(is_meant), is_meant)
}
