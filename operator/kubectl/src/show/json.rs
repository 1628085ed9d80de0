//! The `--json` forms of `status`, `why-blocked` and `recovery`. Fields are named as in the objects' status.

use headwater_crds::{Account, Condition, Consumer, Stream, User};
use kube_client::core::ObjectMeta;
use serde_json::{Value, json};

use super::{Objects, access, cluster_conditions, consumers, is_wrong, stream_conditions};

fn identity(kind: &str, metadata: &ObjectMeta) -> Value {
    let name = metadata.name.as_deref().unwrap_or_default();
    // Buckets are listed among the streams, under prefixed names.
    let (kind, name) = match name.split_once('/') {
        Some(("keyvalue", name)) => ("KeyValue", name),
        Some(("objectstore", name)) => ("ObjectStore", name),
        _ => (kind, name),
    };
    json!({"kind": kind, "namespace": metadata.namespace, "name": name})
}

/// Every object with its status and its abnormal conditions, or only the objects that have such conditions.
pub(crate) fn status(
    objects: &Objects,
    consumers: &[Consumer],
    (accounts, users): &(Vec<Account>, Vec<User>),
    only_blocked: bool,
) -> Value {
    let mut items = Vec::new();
    let mut add = |kind: &str, metadata: &ObjectMeta, status: Value, conditions: &[Condition]| {
        let problems: Vec<_> = conditions.iter().filter(|condition| is_wrong(condition)).collect();
        if !only_blocked || !problems.is_empty() {
            let mut item = identity(kind, metadata);
            item["status"] = status;
            item["problems"] = json!(problems);
            items.push(item);
        }
    };
    for each in &objects.clusters {
        add("StreamCluster", &each.metadata, json!(each.status), cluster_conditions(each));
    }
    for each in &objects.streams {
        add("Stream", &each.metadata, json!(each.status), stream_conditions(each));
    }
    for each in consumers {
        add("Consumer", &each.metadata, json!(each.status), consumers::conditions(each));
    }
    for each in accounts {
        add("Account", &each.metadata, json!(each.status), access::conditions(each.status.as_ref()));
    }
    for each in users {
        add("User", &each.metadata, json!(each.status), access::conditions(each.status.as_ref()));
    }
    json!({"items": items})
}

pub(crate) fn recovery(objects: &Objects, recovered: bool) -> Value {
    let item = |stream: &Stream| {
        let mut item = identity("Stream", &stream.metadata);
        item["replicas"] = json!(stream.status).get("replicas").cloned().unwrap_or_else(|| json!([]));
        item
    };
    json!({"items": objects.streams.iter().map(item).collect::<Value>(), "recovered": recovered})
}
