//! Adds `storage.wal` to a running cluster, in two rolling restarts (ADR 67).
//!
//! The first mounts the volumes and leaves each WAL in its store, so it can be rolled back. The second moves the WALs.
//! It can be rolled back only to the first, whose nodes use their WAL wherever it is.
//!
//! A StatefulSet stops at the first pod that lacks one of its claims, and creates no pod with a higher ordinal. So the
//! first roll goes by ordinal, and the StatefulSet has the WAL's claim only while it holds that roll's template.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::Value;

use headwater_crds::StreamClusterSpec;
use headwater_crds::cluster::WAL_VOLUME;

use super::name;
use crate::roll::revisions::{Good, Revisions, revision_of};
use crate::roll::{ClusterView, PodState, ordinal};

/// On a template and its pods: the node's `--existing-wal`.
pub const EXISTING_WAL_LABEL: &str = "headwater.dev/existing-wal";
const KEEP: &str = "keep";
const MOVE: &str = "move";

/// What the next revision does about `storage.wal`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WalStage {
    /// There is nothing to add: the spec has no volume for the WAL, or the cluster has always had one.
    #[default]
    Unchanged,
    /// It has no volume yet, because there is no revision to return to.
    Postponed,
    /// It mounts the volume, and a WAL in the store stays there.
    Mounting,
    /// It moves a WAL in the store to the volume. A cluster stays in this stage.
    Moving,
}

impl WalStage {
    /// The stage that follows from the cluster's objects.
    pub fn of(spec: &StreamClusterSpec, set: Option<&StatefulSet>, pods: &[Pod]) -> Self {
        if spec.storage.as_ref().is_none_or(|storage| storage.wal.is_none()) {
            return Self::Unchanged;
        }
        let good = set.and_then(|set| Revisions::of(set, 1).good);
        let mut labels: Vec<Option<&str>> = pods.iter().map(|pod| label(&pod.metadata)).collect();
        labels.extend(set.map(label_of_set));
        labels.extend(good.as_ref().map(|good| label_of_template(&good.template)));
        // That includes a new cluster, whose PVCs may be those of one that was deleted between the two rolls.
        let is_mounted = labels.iter().all(Option::is_some) && (good.is_some() || set.is_none());
        if is_mounted || labels.contains(&Some(MOVE)) {
            return Self::Moving;
        }
        let has_volumes = set.map_or_else(|| pods.iter().all(mounts_claim), has_claim);
        match (has_volumes, labels.contains(&Some(KEEP))) {
            (true, false) => Self::Unchanged,
            (false, _) if !good.as_ref().is_some_and(Good::is_usable) => Self::Postponed,
            _ => Self::Mounting,
        }
    }

    /// The value of [`EXISTING_WAL_LABEL`] and of the node's setting.
    pub fn setting(self) -> Option<&'static str> {
        match self {
            Self::Unchanged | Self::Postponed => None,
            Self::Mounting => Some(KEEP),
            Self::Moving => Some(MOVE),
        }
    }

    /// Whether another revision must follow this one.
    pub(crate) fn is_halfway(self) -> bool {
        matches!(self, Self::Postponed | Self::Mounting)
    }

    /// `status.rollout.walVolume`. The API server allows the removal of `storage.wal` only while it is `Mounting`.
    pub fn status(self, state: &Revisions) -> Option<&'static str> {
        match (self, state.good.as_ref().and_then(|good| label_of_template(&good.template))) {
            (Self::Mounting | Self::Moving, Some(KEEP)) => Some("Moving"),
            (Self::Postponed | Self::Mounting, None) => Some("Mounting"),
            _ => None,
        }
    }
}

fn label(metadata: &ObjectMeta) -> Option<&str> {
    metadata.labels.as_ref()?.get(EXISTING_WAL_LABEL).map(String::as_str)
}

fn label_of_set(set: &StatefulSet) -> Option<&str> {
    label(set.spec.as_ref()?.template.metadata.as_ref()?)
}

fn label_of_template(template: &Value) -> Option<&str> {
    template["metadata"]["labels"][EXISTING_WAL_LABEL].as_str()
}

/// Whether the pod has a PVC for the WAL.
pub fn mounts_claim(pod: &Pod) -> bool {
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.any(|volume| volume.name == WAL_VOLUME && volume.persistent_volume_claim.is_some())
}

/// Whether the StatefulSet gives its pods a volume for the WAL.
pub fn has_claim(set: &StatefulSet) -> bool {
    set.spec.iter().flat_map(|spec| spec.volume_claim_templates.iter().flatten()).any(|claim| name(claim) == WAL_VOLUME)
}

/// Whether any node may have its WAL on that volume.
pub fn may_hold_wals(set: &StatefulSet) -> bool {
    let is_mounted = Revisions::of(set, 1).good.is_some_and(|good| label_of_template(&good.template).is_some());
    has_claim(set) && (is_mounted || label_of_set(set) != Some(KEEP))
}

/// Whether the pod template is that of the first roll.
fn is_mounting(template: &Value) -> bool {
    label_of_template(template) == Some(KEEP)
}

/// Whether the StatefulSet must do without the WAL's claim while it holds `held` in place of `wanted`.
pub fn withholds_claim(wanted: &Value, held: &Value) -> bool {
    is_mounting(wanted) && label_of_template(held).is_none()
}

/// Whether `live` may be recreated to gain or lose the WAL's claim, as the manifest `wanted` asks.
pub fn needs_recreation(live: &StatefulSet, wanted: &Value) -> bool {
    let mut claims = wanted["spec"]["volumeClaimTemplates"].as_array().into_iter().flatten();
    match (has_claim(live), claims.any(|claim| claim["metadata"]["name"] == WAL_VOLUME)) {
        (false, true) => is_mounting(&wanted["spec"]["template"]),
        (true, false) => !may_hold_wals(live),
        _ => false,
    }
}

/// Makes the pods behind the first one without the volume appear up to date. `pods` are those of `view`. Returns what to
/// say if one of them is broken, because only its replacement could fix it.
pub(crate) fn roll_by_ordinal(view: &mut ClusterView, pods: &[Pod]) -> Option<String> {
    let lacking = view.pods.iter().zip(pods).enumerate().filter(|(_, (_, object))| label(&object.metadata).is_none());
    let (last, first) = lacking.map(|(at, (pod, _))| (ordinal(&pod.name), at)).min()?;
    let mut behind = view.pods.iter().filter(|pod| ordinal(&pod.name) > last && view.is_outdated(pod));
    let advice = behind.find(|pod| matches!(pod.state, PodState::Broken { .. })).map(|pod| {
        format!("{} cannot be replaced while storage.wal is being added; remove that field until it works", pod.name)
    });
    for pod in view.pods.iter_mut().filter(|pod| ordinal(&pod.name) > last) {
        pod.revision.clone_from(&view.revision);
    }
    // It may have been waiting for one of those.
    if !view.pods.iter().any(|pod| view.is_outdated(pod)) {
        view.pods[first].revision = Some(revision_of(&pods[first].metadata).to_owned());
    }
    advice
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::roll::revisions::STATE_ANNOTATION;

    /// `-` is a template or pod without the volume, and `wal` one that has it without a label.
    fn template(text: &str) -> Value {
        let labels = if [KEEP, MOVE].contains(&text) { json!({EXISTING_WAL_LABEL: text}) } else { json!({}) };
        let volume = json!({"name": WAL_VOLUME, "persistentVolumeClaim": {"claimName": "wal-hw-0"}});
        let volumes: Vec<Value> = (text != "-").then_some(volume).into_iter().collect();
        json!({"metadata": {"labels": labels}, "spec": {"containers": [], "volumes": volumes}})
    }

    /// An empty `good` is none, and `old` is a `-` that the format level rules out.
    fn manifest(held: &str, good: &str) -> Value {
        let recorded = json!({"template": template(&good.replace("old", "-")), "isObsolete": good == "old"});
        let state = json!({"good": (!good.is_empty()).then_some(recorded)});
        let names = if held == "-" { &["data"][..] } else { &["data", WAL_VOLUME] };
        let claims: Vec<Value> = names.iter().map(|name| json!({"metadata": {"name": name}})).collect();
        let spec = json!({"selector": {}, "template": template(held), "volumeClaimTemplates": claims});
        json!({"metadata": {"annotations": {STATE_ANNOTATION: state.to_string()}}, "spec": spec})
    }

    fn set(held: &str, good: &str) -> StatefulSet {
        serde_json::from_value(manifest(held, good)).unwrap()
    }

    #[test]
    fn wals_move_only_once_every_pod_has_passed_with_its_volume() {
        use WalStage::{Mounting, Moving, Postponed, Unchanged};
        let spec = serde_json::from_value(json!({"storage": {"wal": {}}})).unwrap();
        for (held, good, pods, stage, status) in [
            ("wal", "wal", "wal wal", Unchanged, None),
            ("wal", "", "", Unchanged, None),
            ("-", "", "- -", Postponed, Some("Mounting")),
            ("-", "-", "- -", Mounting, Some("Mounting")),
            ("keep", "-", "- -", Mounting, Some("Mounting")),
            ("-", "-", "keep -", Mounting, Some("Mounting")),
            ("keep", "-", "keep keep", Mounting, Some("Mounting")),
            ("keep", "old", "keep keep", Mounting, Some("Mounting")),
            ("keep", "", "keep keep", Mounting, Some("Mounting")),
            ("-", "old", "- -", Postponed, Some("Mounting")),
            ("keep", "keep", "keep keep", Moving, Some("Moving")),
            ("keep", "keep", "move keep", Moving, Some("Moving")),
            ("move", "move", "move move", Moving, None),
            // Without a StatefulSet.
            ("", "", "", Moving, None),
            ("", "", "wal wal", Unchanged, None),
            ("", "", "keep -", Postponed, Some("Mounting")),
        ] {
            let set = (!held.is_empty()).then(|| set(held, good));
            let objects: Vec<Pod> =
                pods.split_whitespace().map(|pod| serde_json::from_value(template(pod)).unwrap()).collect();
            let found = WalStage::of(&spec, set.as_ref(), &objects);
            let state = set.as_ref().map(|set| Revisions::of(set, 1)).unwrap_or_default();
            assert_eq!((found, found.status(&state)), (stage, status), "{held:?}, {good:?}, {pods:?}");
            assert_eq!(WalStage::of(&StreamClusterSpec::default(), set.as_ref(), &objects), Unchanged);
        }
    }

    #[test]
    fn a_stateful_set_is_recreated_only_while_every_wal_is_in_its_store() {
        for (held, good, wanted, is_recreated) in [
            ("-", "-", "keep", true),
            ("keep", "-", "-", true),
            ("keep", "-", "keep", false),
            ("-", "-", "move", false),
            ("-", "-", "wal", false),
            ("keep", "keep", "-", false),
            ("move", "", "-", false),
            ("wal", "wal", "-", false),
        ] {
            let found = needs_recreation(&set(held, good), &manifest(wanted, good));
            assert_eq!(found, is_recreated, "{held} to {wanted}, after {good}");
        }
    }
}
