//! What `spec.remotes` adds to the pods. The whole Secret is mounted, so that its file can name certificates beside it.

use serde_json::{Value, json};

use super::Blueprint;
use super::pods::FILE_MODE;

/// Key of the remotes file in its Secret.
pub(crate) const REMOTES_KEY: &str = "remotes.toml";
const DIRECTORY: &str = "/etc/headwater-remotes";
const VOLUME: &str = "headwater-remotes";

/// The node's `remotes-file`.
pub(super) fn path(cluster: &Blueprint<'_>) -> Option<String> {
    cluster.spec.remotes.as_ref().map(|_| format!("{DIRECTORY}/{REMOTES_KEY}"))
}

/// The pod template with the Secret mounted in the node's container.
pub(super) fn mounted(cluster: &Blueprint<'_>, mut template: Value) -> Value {
    let Some(remotes) = &cluster.spec.remotes else { return template };
    let secret = json!({"secretName": remotes.secret_name, "optional": true, "defaultMode": FILE_MODE});
    for (list, item) in [
        ("/spec/volumes", json!({"name": VOLUME, "secret": secret})),
        ("/spec/containers/0/volumeMounts", json!({"name": VOLUME, "mountPath": DIRECTORY, "readOnly": true})),
    ] {
        template.pointer_mut(list).and_then(Value::as_array_mut).expect("the template has both lists").push(item);
    }
    template
}
