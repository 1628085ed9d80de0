//! A restore never overwrites a stream, so a manifest must not create an empty one ahead of it.

use headwater_crds::Restore;

use crate::ACCOUNT;

/// Whether this Restore may yet create the stream.
///
/// One that failed can be retried, and still holds. The exception is one that found its streams in place: that cluster
/// is in use.
pub fn holds_creation(restore: &Restore, cluster: &str, account: &str, stream: &str) -> bool {
    let spec = &restore.spec;
    let is_over = restore.status.as_ref().is_some_and(|status| {
        let has_collided = status.last_failure.as_ref().is_some_and(|run| run.reason == "StreamExists");
        status.last_success.is_some() || (has_collided && status.active_job.is_none())
    });
    if is_over || spec.cluster_ref.name != cluster || restore.metadata.deletion_timestamp.is_some() {
        return false;
    }
    let Some(streams) = &spec.streams else {
        return spec.accounts.as_ref().is_none_or(|accounts| accounts.iter().any(|each| each == account));
    };
    let is_meant = |name: &String| name.split_once('/').unwrap_or((ACCOUNT, name)) == (account, stream);
    spec.qualified_new_name().as_ref().map_or_else(|| streams.iter().any(is_meant), is_meant)
}
