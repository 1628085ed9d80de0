//! Gives the pod template its revision, and puts the template that a rollout calls for into the StatefulSet.

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use headwater_crds::cluster::WAL_VOLUME;
use headwater_plan::cluster::volumes::addition::withholds_claim;
use headwater_plan::roll::revisions::{REVISION_ANNOTATION, Revisions, STATE_ANNOTATION};

use super::Manifest;

/// Bytes of the hash that name a revision.
const NAME_BYTES: usize = 5;

/// The StatefulSet as the spec describes it.
#[derive(Clone, Debug)]
pub(crate) struct WantedSet {
    manifest: Manifest,
    pub(crate) revision: String,
}

impl WantedSet {
    pub(crate) fn new(mut manifest: Manifest) -> Self {
        let template = &mut manifest.object["spec"]["template"];
        let hash = Sha256::digest(template.to_string());
        let revision: String = hash.iter().take(NAME_BYTES).map(|byte| format!("{byte:02x}")).collect();
        template["metadata"]["annotations"][REVISION_ANNOTATION] = json!(revision);
        Self { manifest, revision }
    }

    pub(crate) fn template(&self) -> &Value {
        &self.manifest.object["spec"]["template"]
    }

    /// The object to apply in that state.
    pub(crate) fn manifest(&self, state: &Revisions) -> Manifest {
        let mut manifest = self.manifest.clone();
        if let Some(good) = state.held() {
            manifest.object["spec"]["template"] = good.template.clone();
            if withholds_claim(self.template(), &good.template)
                && let Value::Array(claims) = &mut manifest.object["spec"]["volumeClaimTemplates"]
            {
                claims.retain(|claim| claim["metadata"]["name"] != WAL_VOLUME);
            }
        }
        manifest.object["metadata"]["annotations"][STATE_ANNOTATION] = json!(state).to_string().into();
        manifest
    }
}
