//! Whether a cluster's roll is paused, and by whom.
//!
//! A pause can come from the spec, which belongs to whoever applies the manifest, or from an annotation, which no
//! manifest has. So an administrator can pause a roll without taking a field from Helm or Argo CD.

use headwater_crds::{ROLL_PAUSED_BY_ANNOTATION, StreamCluster};

const FIELD: &str = "spec.rollout.paused";
/// The most characters of the annotation that are quoted.
const NAME_CHARS_MAX: usize = 256;

/// A pause in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pause {
    /// Who set the annotation.
    user: Option<String>,
    is_in_spec: bool,
}

impl Pause {
    /// `None` if pods may be restarted.
    pub fn of(cluster: &StreamCluster) -> Option<Self> {
        let annotation = cluster.metadata.annotations.as_ref().and_then(|all| all.get(ROLL_PAUSED_BY_ANNOTATION));
        let user = annotation.map(|name| match name.trim() {
            "" => format!("the annotation {ROLL_PAUSED_BY_ANNOTATION}"),
            name => name.chars().take(NAME_CHARS_MAX).collect(),
        });
        let is_in_spec = cluster.spec.rollout().is_paused();
        (user.is_some() || is_in_spec).then_some(Self { user, is_in_spec })
    }

    /// The value of `status.rollout.pausedBy`.
    pub fn by(&self) -> String {
        match (&self.user, self.is_in_spec) {
            (Some(user), true) => format!("{user} and {FIELD}"),
            (Some(user), false) => user.clone(),
            (None, _) => FIELD.to_owned(),
        }
    }

    /// Who paused the roll, and how to resume it.
    pub fn message(&self) -> String {
        let remedy = match (&self.user, self.is_in_spec) {
            (Some(_), true) => "set that field to false and run kubectl headwater roll --resume",
            (Some(_), false) => "run kubectl headwater roll --resume",
            (None, _) => "set that field to false",
        };
        format!("the roll is paused by {}; to continue, {remedy}", self.by())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pause(annotations: &Value, paused: bool) -> Option<Pause> {
        let object = json!({"metadata": {"annotations": annotations}, "spec": {"rollout": {"paused": paused}}});
        Pause::of(&serde_json::from_value(object).unwrap())
    }

    #[test]
    fn the_annotation_and_the_field_each_pause_a_roll() {
        let (none, ann) = (json!({}), json!({ROLL_PAUSED_BY_ANNOTATION: "ann"}));
        assert_eq!(pause(&none, false), None);
        assert_eq!(pause(&none, true).unwrap().by(), "spec.rollout.paused");
        assert_eq!(pause(&ann, true).unwrap().by(), "ann and spec.rollout.paused");
        assert_eq!(
            pause(&ann, false).unwrap().message(),
            "the roll is paused by ann; to continue, run kubectl headwater roll --resume"
        );
        assert!(pause(&json!({ROLL_PAUSED_BY_ANNOTATION: ""}), false).is_some());
    }
}
