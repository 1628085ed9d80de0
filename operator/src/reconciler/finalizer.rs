//! Decides when the operator's finalizer is added to an object and when it is removed.
//!
//! Only an object whose deletion shall remove data needs one. Without the operator, every other object, and so every
//! namespace of such objects, can be deleted.

use kube_client::ResourceExt as _;

use headwater_crds::{DeletionPolicy, FORCE_FINALIZE_ANNOTATION, STREAM_FINALIZER};
use headwater_plan::events::Reason;

use crate::reconciler::kind::Object;

/// What is known of the StreamCluster object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClusterObject {
    Present,
    /// It does not exist, or is being deleted.
    Gone,
}

/// Why the finalizer is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Release {
    /// The deletion policy is `Retain`, even if it was set after the deletion began.
    Retained,
    /// An administrator set the force-finalize annotation.
    Forced,
    /// The StreamCluster is gone, so its nodes cannot be reached.
    ClusterGone,
    /// The object is deleted because its CRD is, which is not a request to delete data.
    DefinitionDeleted,
}

impl Release {
    /// The event for a released object; `noun` is what it declared.
    pub(crate) fn event(self, noun: &str) -> (Reason, String) {
        match self {
            Self::Retained => {
                (Reason::DataRetained, format!("deletionPolicy Retain: the {noun} and its data stay on the server"))
            }
            Self::Forced => {
                (Reason::FinalizerForced, format!("forced by annotation: the {noun} may still be on the server"))
            }
            Self::ClusterGone => (
                Reason::ClusterGone,
                format!("its StreamCluster is gone, so the {noun} and its data stay with the nodes"),
            ),
            Self::DefinitionDeleted => {
                (Reason::DataRetained, format!("the CRD is being deleted: the {noun} and its data stay on the server"))
            }
        }
    }
}

/// What to do about the finalizer before anything else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FinalizerAction {
    /// Leave it as it is, and continue.
    Keep,
    /// Add it before anything may exist on the server.
    Add,
    /// Remove it; the object may then vanish.
    Remove(Release),
    /// Remove it from an object that is not being deleted, because the policy no longer needs it.
    Drop,
    /// The object is being deleted and does not have the finalizer.
    Leave,
    /// The object is being deleted: delete the data, then remove the finalizer.
    Delete,
}

/// Decides from the object and from whether its cluster object exists.
pub(crate) fn decide(object: &impl Object, cluster: ClusterObject) -> FinalizerAction {
    let held = holds(object);
    let deletes = object.deletion() == DeletionPolicy::Delete;
    if object.meta().deletion_timestamp.is_none() {
        return match (held, deletes) {
            (false, true) => FinalizerAction::Add,
            (true, false) => FinalizerAction::Drop,
            (true, true) | (false, false) => FinalizerAction::Keep,
        };
    }
    if !held {
        FinalizerAction::Leave
    } else if !deletes {
        FinalizerAction::Remove(Release::Retained)
    } else if object.annotations().get(FORCE_FINALIZE_ANNOTATION).is_some_and(|value| value == "true") {
        FinalizerAction::Remove(Release::Forced)
    } else if cluster == ClusterObject::Gone {
        FinalizerAction::Remove(Release::ClusterGone)
    } else {
        FinalizerAction::Delete
    }
}

/// Whether our finalizer is on the object.
pub(crate) fn holds(object: &impl Object) -> bool {
    object.finalizers().iter().any(|name| name == STREAM_FINALIZER)
}

#[cfg(test)]
mod tests {
    use headwater_crds::Stream;

    use super::*;

    fn stream(policy: &str, held: bool, deleting: bool, forced: bool) -> Stream {
        let mut object = serde_json::json!({
            "apiVersion": "headwater.dev/v1alpha1",
            "kind": "Stream",
            "metadata": {"name": "s", "annotations": {}},
            "spec": {"deletionPolicy": policy},
        });
        if held {
            object["metadata"]["finalizers"] = serde_json::json!(["other/one", STREAM_FINALIZER]);
        }
        if deleting {
            object["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        }
        if forced {
            object["metadata"]["annotations"][FORCE_FINALIZE_ANNOTATION] = "true".into();
        }
        serde_json::from_value(object).unwrap()
    }

    #[test]
    fn the_finalizer_is_there_only_while_deletion_removes_data() {
        use ClusterObject::{Gone, Present};
        let table = [
            // policy, held, deleting, forced, cluster, decision
            ("Retain", false, false, false, Present, FinalizerAction::Keep),
            ("Retain", true, false, false, Present, FinalizerAction::Drop),
            ("Retain", false, true, false, Present, FinalizerAction::Leave),
            ("Retain", true, true, false, Present, FinalizerAction::Remove(Release::Retained)),
            ("Retain", true, true, true, Gone, FinalizerAction::Remove(Release::Retained)),
            ("Delete", false, false, false, Gone, FinalizerAction::Add),
            ("Delete", true, false, true, Gone, FinalizerAction::Keep),
            ("Delete", true, true, false, Present, FinalizerAction::Delete),
            ("Delete", true, true, false, Gone, FinalizerAction::Remove(Release::ClusterGone)),
            ("Delete", true, true, true, Present, FinalizerAction::Remove(Release::Forced)),
            ("Delete", false, true, false, Present, FinalizerAction::Leave),
        ];
        for (policy, held, deleting, forced, cluster, decision) in table {
            let found = decide(&stream(policy, held, deleting, forced), cluster);
            assert_eq!(found, decision, "{policy} held={held} deleting={deleting} forced={forced} {cluster:?}");
        }
    }
}
