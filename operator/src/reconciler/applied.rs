//! Remembers which of a cluster's objects were applied, so that an idle cluster causes no writes.
//!
//! A reconcile can be cancelled at any call. So an object is forgotten before it is applied, and recorded only
//! afterwards. The next reconcile continues where this one stopped, which a slow API server depends on.

use std::time::Duration;

use tokio::time::Instant;

use crate::resources::Manifest;

/// How long applied objects are assumed to be unchanged, unless a watch reports a change.
const AGE_MAX: Duration = Duration::from_secs(300);

/// Objects that were applied. A watch event drops the whole record, also in the middle of a reconcile.
#[derive(Debug)]
pub(crate) struct Applied {
    pub(crate) manifests: Vec<Manifest>,
    /// Whether the work around them is done too, such as generating Secrets and deleting surplus Services.
    pub(crate) is_complete: bool,
    /// When they are applied again, in case a watch missed a change.
    until: Instant,
}

impl Applied {
    /// The record with which applying `wanted` starts.
    pub(crate) fn resume(last: Option<Self>, wanted: &[Manifest]) -> Self {
        let (mut manifests, until) = match last {
            Some(last) if Instant::now() < last.until => (last.manifests, last.until),
            _ => (Vec::new(), Instant::now() + AGE_MAX),
        };
        manifests.retain(|manifest| wanted.contains(manifest));
        Self { manifests, is_complete: false, until }
    }

    /// Whether exactly these manifests were applied recently.
    pub(crate) fn holds(&self, wanted: &[Manifest]) -> bool {
        self.is_complete
            && Instant::now() < self.until
            && self.manifests.len() == wanted.len()
            && wanted.iter().all(|manifest| self.manifests.contains(manifest))
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Service;
    use kube_client::core::ApiResource;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_interrupted_apply_is_continued_and_never_counts_as_done() {
        let service = |name: &str| Manifest {
            resource: ApiResource::erase::<Service>(&()),
            name: name.to_owned(),
            object: serde_json::Value::Null,
        };
        let wanted = [service("a"), service("b")];
        let mut applied = Applied::resume(None, &wanted);
        applied.manifests.extend([service("b"), service("a")]);
        assert!(!applied.holds(&wanted));
        applied.is_complete = true;
        assert!(applied.holds(&wanted) && !applied.holds(&wanted[..1]));

        let changed = [service("a"), service("c")];
        let applied = Applied::resume(Some(applied), &changed);
        assert!(applied.manifests == [service("a")] && !applied.holds(&wanted));
        tokio::time::advance(AGE_MAX).await;
        assert!(Applied::resume(Some(applied), &changed).manifests.is_empty());
    }
}
