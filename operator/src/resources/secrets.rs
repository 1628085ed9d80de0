//! The two Secrets that are generated once. They are never rewritten and outlive the StreamCluster, so that nodes that
//! return with their volumes can still authenticate each other and the operator.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use rand::Rng as _;

pub(crate) use headwater_plan::cluster::names::admin_secret;

use super::labels;

/// Key of the token that administrative calls carry.
pub(super) const ADMIN_KEY: &str = "token";
/// The key of the secret with which the nodes authenticate each other.
pub(super) const PEERS_KEY: &str = "secret";
/// 256 bits.
const SECRET_BYTES: usize = 32;

/// The name of the Secret with which the nodes authenticate each other.
pub(super) fn peers_secret(cluster: &str) -> String {
    format!("{cluster}-peers")
}

/// Argo CD counts an object with an instance label and no owner as part of that application, and would prune it.
fn keep_annotations() -> BTreeMap<String, String> {
    [("sync-options", "Prune=false,Delete=false"), ("compare-options", "IgnoreExtraneous")]
        .map(|(key, value)| (format!("argocd.argoproj.io/{key}"), value.to_owned()))
        .into()
}

/// The metadata of a Secret that outlives its StreamCluster.
pub(crate) fn retained_metadata(namespace: &str, cluster: &str, name: &str) -> ObjectMeta {
    let labels = labels(cluster).into_iter().filter_map(|(key, value)| Some((key, value.as_str()?.to_owned())));
    ObjectMeta {
        name: Some(name.to_owned()),
        namespace: Some(namespace.to_owned()),
        labels: Some(labels.collect()),
        annotations: Some(keep_annotations()),
        ..ObjectMeta::default()
    }
}

/// A Secret that is created with random content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GeneratedSecret {
    pub(crate) name: String,
    pub(crate) key: &'static str,
}

/// The Secrets that must exist before the pods.
pub(crate) fn generated_secrets(cluster: &str) -> [GeneratedSecret; 2] {
    [
        GeneratedSecret { name: admin_secret(cluster), key: ADMIN_KEY },
        GeneratedSecret { name: peers_secret(cluster), key: PEERS_KEY },
    ]
}

impl GeneratedSecret {
    /// The Secret object, with new random content at each call.
    pub(crate) fn generate(&self, namespace: &str, cluster: &str) -> Secret {
        let mut bytes = [0_u8; SECRET_BYTES];
        rand::rng().fill_bytes(&mut bytes);
        let text = bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        Secret {
            metadata: retained_metadata(namespace, cluster, &self.name),
            string_data: Some([(self.key.to_owned(), text)].into()),
            type_: Some("Opaque".to_owned()),
            ..Secret::default()
        }
    }
}
