//! The Job or CronJob of a task.
//!
//! Its pod holds the admin token. So the task's author chooses only arguments, storage and identity, and the cluster's author
//! chooses the code that runs.

use headwater_crds::backup::{BackupStorage, WebIdentity};
use headwater_crds::conditions::{RunReason, find};
use headwater_crds::{ConditionStatus, ConditionType, GROUP, SecretKeyRef, StreamCluster, StreamClusterSpec, VERSION};
use serde_json::{Value, json};

use super::task::Args;
use super::{Obstacle, Task};
use crate::cluster::names;

/// On Jobs and their pods: the UID of the Backup or Restore.
pub const OWNER_LABEL: &str = "headwater.dev/task-uid";
/// On Jobs and their pods: its name.
pub const NAME_LABEL: &str = "headwater.dev/task";
/// On pods that the named cluster's NetworkPolicy admits to the admin port. The cluster label would make them nodes.
pub const CLIENT_LABEL: &str = "headwater.dev/admin-client";

pub(super) const CONTAINER: &str = "headwater";
const RETRIES: i32 = 6;
/// The command's exit codes for wrong usage and for failures that a retry cannot fix.
const PERMANENT_EXITS: [i32; 2] = [2, 3];
/// Fixed, so that a task's author cannot obtain a token that the API server accepts.
const TOKEN_AUDIENCE: &str = "sts.amazonaws.com";
const TOKEN_SECONDS: i64 = 3600;

/// The CronJob of a scheduled task, or the Job of any other. Null stands for an unset field.
///
/// # Errors
/// Why it must not be created now.
pub fn workload(
    task: &Task<'_>,
    cluster: &StreamCluster,
    default_image: &str,
    security_context: &Value,
) -> Result<Value, Obstacle> {
    check(task, cluster)?;
    let owner = task.metadata;
    let labels = json!({
        "app.kubernetes.io/name": format!("headwater-{}", task.kind.to_lowercase()),
        NAME_LABEL: owner.name,
        OWNER_LABEL: owner.uid,
        CLIENT_LABEL: cluster.spec.external.is_none().then_some(task.cluster),
    });
    let job = json!({
        "backoffLimit": RETRIES,
        "activeDeadlineSeconds": task.timeout_seconds(),
        "podFailurePolicy": {"rules": [
            {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]},
            {"action": "FailJob", "onExitCodes": {"containerName": CONTAINER, "operator": "In", "values": PERMANENT_EXITS}},
        ]},
        "template": {"metadata": {"labels": labels}, "spec": pod(task, &cluster.spec, default_image, security_context)},
    });
    let metadata = json!({
        "name": task.workload_name(),
        "namespace": owner.namespace,
        "labels": labels,
        "ownerReferences": [{
            "apiVersion": format!("{GROUP}/{VERSION}"),
            "kind": task.kind,
            "name": owner.name,
            "uid": owner.uid,
            "controller": true,
        }],
    });
    Ok(match task.schedule {
        None => json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": job}),
        Some(schedule) => json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": metadata, "spec": {
            "schedule": schedule.cron,
            "timeZone": schedule.time_zone,
            "suspend": schedule.is_suspended,
            "concurrencyPolicy": "Forbid",
            "jobTemplate": {"metadata": {"labels": labels}, "spec": job},
        }}),
    })
}

fn check(task: &Task<'_>, cluster: &StreamCluster) -> Result<(), Obstacle> {
    if let Some(volume) = &task.storage.persistent_volume_claim
        && let Some((name, pod)) = volume.claim_name.split_once('-')
        && cluster.spec.storage.clone().unwrap_or_default().volumes().any(|(own, _)| own == name)
        && pod.strip_prefix(&format!("{}-", task.cluster)).is_some_and(|ordinal| ordinal.parse::<u32>().is_ok())
    {
        let why = format!("spec.storage.persistentVolumeClaim: {} is a node's own volume", volume.claim_name);
        return Err((RunReason::Refused, why));
    }
    let ready = cluster.status.as_ref().and_then(|status| find(&status.conditions, ConditionType::Ready));
    if task.schedule.is_none() && ready.is_none_or(|ready| ready.status != ConditionStatus::True) {
        return Err((RunReason::ClusterNotReady, format!("waiting for StreamCluster {} to be ready", task.cluster)));
    }
    // A restore caps the replicas at the number of nodes that have joined.
    let serving = cluster.status.as_ref().and_then(|status| status.ready_replicas).unwrap_or(0);
    if task.kind == "Restore" && serving < cluster.spec.replicas() {
        return Err((RunReason::ClusterNotReady, format!("waiting for every pod of StreamCluster {}", task.cluster)));
    }
    Ok(())
}

fn pod(task: &Task<'_>, cluster: &StreamClusterSpec, default_image: &str, security_context: &Value) -> Value {
    let env = [("JOB_NAME", "job-name"), ("JOB_UID", "controller-uid")].map(|(name, label)| {
        let path = format!("metadata.labels['batch.kubernetes.io/{label}']");
        json!({"name": name, "valueFrom": {"fieldRef": {"apiVersion": "v1", "fieldPath": path}}})
    });
    let mut inputs = Inputs { args: task.args.clone(), env: env.into(), volumes: Vec::new(), mounts: Vec::new() };
    inputs.args.add("result-file", ["/dev/termination-log"]);
    inputs.add_cluster(task, cluster);
    inputs.add_storage(task.storage);
    let resources = match &task.settings.resources {
        Some(given) => json!(given),
        None => json!({"requests": {"cpu": "100m", "memory": "512Mi"}}),
    };
    json!({
        "restartPolicy": "Never",
        "serviceAccountName": task.service_account().or(cluster.external.is_none().then_some(task.cluster)),
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "imagePullSecrets": cluster.image_pull_secrets,
        "nodeSelector": cluster.node_selector,
        "tolerations": cluster.tolerations,
        "securityContext": security_context,
        "volumes": inputs.volumes,
        "containers": [{
            "name": CONTAINER,
            "image": cluster.image.as_deref().unwrap_or(default_image),
            "imagePullPolicy": cluster.image_pull_policy,
            "command": ["headwater"],
            "args": inputs.args.0,
            "env": inputs.env,
            "volumeMounts": inputs.mounts,
            "resources": resources,
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": {"drop": ["ALL"]},
            },
        }],
    })
}

/// What the command is given.
struct Inputs {
    args: Args,
    env: Vec<Value>,
    volumes: Vec<Value>,
    mounts: Vec<Value>,
}

impl Inputs {
    fn add_cluster(&mut self, task: &Task<'_>, cluster: &StreamClusterSpec) {
        let is_https = cluster.security().serves_https();
        let token = if let Some(external) = &cluster.external {
            self.args.add("url", external.admin_urls.first());
            external.admin_token_secret_ref.clone()
        } else {
            let host = names::admin_tls_name(task.metadata.namespace.as_deref().unwrap_or_default(), task.cluster);
            self.args
                .add("url", [format!("{}://{host}:{}", if is_https { "https" } else { "http" }, names::HTTP_PORT)]);
            Some(SecretKeyRef { name: names::admin_secret(task.cluster), key: None })
        };
        if let Some(token) = token {
            self.add_file("admin-token-file", &token.name, token.key());
        }
        if is_https {
            let directory = self.mount("admin-ca", json!({"configMap": {"name": names::admin_ca(task.cluster)}}));
            self.env.push(json!({"name": "SSL_CERT_FILE", "value": format!("{directory}/ca.crt")}));
        }
    }

    fn add_storage(&mut self, storage: &BackupStorage) {
        if let Some(volume) = &storage.persistent_volume_claim {
            let directory = self.mount("backups", json!({"persistentVolumeClaim": {"claimName": volume.claim_name}}));
            self.args.add("storage", [format!("file://{directory}/{}", volume.path.as_deref().unwrap_or("headwater"))]);
        }
        let Some(s3) = &storage.s3 else { return };
        self.args.add("storage", [format!("s3://{}/{}", s3.bucket, s3.prefix.as_deref().unwrap_or_default())]);
        self.args.add("s3-endpoint", s3.endpoint.as_ref());
        self.args.add("s3-region", s3.region.as_ref());
        if let Some(identity) = &s3.web_identity {
            self.add_web_identity(identity);
        } else if s3.pod_identity.is_some() {
            self.args.add("s3-credentials", ["pod-identity"]);
        } else {
            self.add_keys(&s3.secret_name);
        }
        if let Some(secret) = &s3.ca_secret_name {
            self.add_file("s3-ca-file", secret, "ca.crt");
        }
    }

    /// Key by key: other keys of the Secret could set a proxy, which would see the admin token.
    fn add_keys(&mut self, secret: &str) {
        for (key, optional) in
            [("AWS_ACCESS_KEY_ID", false), ("AWS_SECRET_ACCESS_KEY", false), ("AWS_SESSION_TOKEN", true)]
        {
            let source = json!({"secretKeyRef": {"name": secret, "key": key, "optional": optional}});
            self.env.push(json!({"name": key, "valueFrom": source}));
        }
    }

    /// Without a role, a webhook adds the token and the variables to the pod.
    fn add_web_identity(&mut self, identity: &WebIdentity) {
        self.args.add("s3-credentials", ["web-identity"]);
        self.args.add("s3-sts-endpoint", identity.sts_endpoint.as_ref());
        let Some(role) = &identity.role_arn else { return };
        let token = json!({"audience": TOKEN_AUDIENCE, "expirationSeconds": TOKEN_SECONDS, "path": "token"});
        let directory = self.mount("web-identity", json!({"projected": {"sources": [{"serviceAccountToken": token}]}}));
        self.env.push(json!({"name": "AWS_ROLE_ARN", "value": role}));
        self.env.push(json!({"name": "AWS_WEB_IDENTITY_TOKEN_FILE", "value": format!("{directory}/token")}));
    }

    /// Passes one key of a Secret as a file. Without it the pod still starts, so that the command reports it.
    fn add_file(&mut self, flag: &str, secret: &str, key: &str) {
        let source = json!({"secretName": secret, "optional": true, "items": [{"key": key, "path": key}]});
        let directory = self.mount(flag, json!({"secret": source}));
        self.args.add(flag, [format!("{directory}/{key}")]);
    }

    /// Returns the mount path.
    fn mount(&mut self, name: &str, mut volume: Value) -> String {
        let path = format!("/mnt/{name}");
        volume["name"] = name.into();
        self.volumes.push(volume);
        self.mounts.push(json!({"name": name, "mountPath": path}));
        path
    }
}
