//! The settings of a managed cluster's pods. Defaults are in the accessors, not in the schema.

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

use crate::duration::GoDuration;

/// The volume size if the spec sets none.
const DEFAULT_SIZE: &str = "10Gi";
/// How long a restarted node may take to recover.
const DEFAULT_RECOVERY_TIMEOUT_MS: i64 = 15 * 60 * 1000;
/// How long a leadership transfer may take.
const DEFAULT_TRANSFER_TIMEOUT_MS: i64 = 30 * 1000;
/// How long a pod with a changed template must stay ready.
const DEFAULT_CANARY_MS: i64 = 30 * 1000;

/// Image pull policy.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImagePullPolicy {
    Always,
    IfNotPresent,
    Never,
}

impl ImagePullPolicy {
    /// The spelling in a pod's spec.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Always => "Always",
            Self::IfNotPresent => "IfNotPresent",
            Self::Never => "Never",
        }
    }
}

/// The volume of each node.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct VolumeSettings {
    /// Volume size. A larger one expands the volumes; one below their actual size changes nothing. Default: 10Gi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 32), regex(pattern = r"^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$"))]
    pub size: Option<String>,
    /// StorageClass name. Immutable. Default: the default StorageClass.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub storage_class_name: Option<String>,
    /// What happens to the PVC of a node that a scale-in has removed: `Retain` or `Delete`. `Delete` needs the
    /// operator's chart value `rbac.deleteVolumes`. Default: Retain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub when_scaled: Option<VolumeRetention>,
    /// A second volume of each node, for its write-ahead log. It can be added later, but not removed. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wal: Option<WalVolume>,
}

/// A second volume of each node, for its write-ahead log. It can be added later, but not removed. Default: none.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct WalVolume {
    /// Volume size, at least 1Gi. A larger one expands the volumes. Default: 10Gi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 32), regex(pattern = r"^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$"))]
    pub size: Option<String>,
    /// StorageClass name. Immutable. Default: `storage.storageClassName`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub storage_class_name: Option<String>,
}

impl WalVolume {
    /// The size to request in a PVC.
    pub fn size(&self) -> &str {
        self.size.as_deref().unwrap_or(DEFAULT_SIZE)
    }
}

/// What happens to the PVC of a node that a scale-in has removed: `Retain` or `Delete`. `Delete` needs the
/// operator's chart value `rbac.deleteVolumes`. Default: Retain.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum VolumeRetention {
    /// It is kept.
    Retain,
    /// It is deleted.
    Delete,
}

impl VolumeSettings {
    /// The size to request in a PVC.
    pub fn size(&self) -> &str {
        self.size.as_deref().unwrap_or(DEFAULT_SIZE)
    }

    /// The name and the size of each of a node's volumes. Its PVCs are called `NAME-POD`.
    #[doc(hidden)]
    pub fn volumes(&self) -> impl Iterator<Item = (&'static str, &str)> {
        [("data", self.size())].into_iter().chain(self.wal.as_ref().map(|wal| (WAL_VOLUME, wal.size())))
    }
}

/// The name of the volume that `storage.wal` adds.
#[doc(hidden)]
pub const WAL_VOLUME: &str = "wal";

/// Reference to a Secret in the same namespace.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
pub struct SecretName {
    /// Name of the Secret.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
}

/// Resource requests and limits of each pod.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    /// Resource requests, as in a container spec.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 16))]
    pub requests: BTreeMap<String, Quantity>,
    /// Resource limits, as in a container spec.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 16))]
    pub limits: BTreeMap<String, Quantity>,
}

/// An amount such as `500m`, `2Gi` or `2`.
#[derive(Serialize, Clone, Debug, PartialEq, Eq)]
#[serde(transparent)]
pub struct Quantity(String);

/// The error for a quantity that is not a number of bytes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a number of bytes; write one such as 1048576, 1Mi or 1M")]
pub struct QuantityError(String);

const BYTE_UNITS: [(&str, u64); 11] = [
    ("Ki", 1 << 10),
    ("Mi", 1 << 20),
    ("Gi", 1 << 30),
    ("Ti", 1 << 40),
    ("Pi", 1 << 50),
    ("k", 1_000),
    ("M", 1_000_000),
    ("G", 1_000_000_000),
    ("T", 1_000_000_000_000),
    ("P", 1_000_000_000_000_000),
    ("", 1),
];

impl Quantity {
    /// As it was written.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The number of bytes.
    ///
    /// # Errors
    /// If the quantity is not a number of bytes.
    pub fn bytes(&self) -> Result<u64, QuantityError> {
        let number = self.0.trim_end_matches(|c: char| !c.is_ascii_digit());
        let unit = &self.0[number.len()..];
        let factor = BYTE_UNITS.iter().find(|(name, _)| *name == unit).map(|(_, factor)| u128::from(*factor));
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let scale = u32::try_from(fraction.len()).ok().and_then(|digits| 10_u128.checked_pow(digits));
        format!("{whole}{fraction}")
            .parse::<u128>()
            .ok()
            .zip(factor)
            .and_then(|(number, factor)| number.checked_mul(factor))
            .zip(scale)
            .and_then(|(bytes, scale)| u64::try_from(bytes / scale).ok())
            .ok_or_else(|| QuantityError(self.0.clone()))
    }
}

impl From<&str> for Quantity {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl<'de> Deserialize<'de> for Quantity {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Written {
            Number(i64),
            Text(String),
        }
        Ok(Self(match Written::deserialize(deserializer)? {
            Written::Number(number) => number.to_string(),
            Written::Text(text) => text,
        }))
    }
}

impl JsonSchema for Quantity {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Quantity".into()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "x-kubernetes-int-or-string": true,
            "maxLength": 32,
            "pattern": r"^[0-9]+(\.[0-9]+)?(m|k|M|G|T|P|Ki|Mi|Gi|Ti|Pi)?$",
        })
    }
}

/// An object that is passed to Kubernetes unchanged, and validated there.
#[derive(Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(transparent)]
pub struct RawObject(pub Map<String, Value>);

impl JsonSchema for RawObject {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "RawObject".into()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
    }
}

/// A toleration, as in a pod spec.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Toleration {
    /// Key of the taint; without it, every key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 316))]
    pub key: Option<String>,
    /// `Exists` or `Equal` (the default).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 16))]
    pub operator: Option<String>,
    /// Value of the taint, with `Equal`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub value: Option<String>,
    /// `NoSchedule`, `PreferNoSchedule` or `NoExecute`; without it, every effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub effect: Option<String>,
    /// Seconds for which a pod tolerates a `NoExecute` taint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub toleration_seconds: Option<i64>,
}

/// Settings of the nodes. A change restarts them, one at a time.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[x_kube(validation = Rule::new("!has(self.maxPayload) || !has(self.formatLevel) || self.formatLevel >= 4 || quantity(string(self.maxPayload)).compareTo(quantity('32Mi')) <= 0").message("config.maxPayload above 32Mi needs format level 4: raise or remove config.formatLevel"))]
#[serde(rename_all = "camelCase")]
pub struct NodeConfig {
    /// Maximum message payload, such as `8Mi`; at most 64Mi. More than 32Mi needs format level 4, and nodes of release
    /// 0.1.0 do not start with it. Default: 1Mi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("quantity(string(self)).compareTo(quantity('1')) >= 0 && quantity(string(self)).compareTo(quantity('64Mi')) <= 0").message("config.maxPayload is a number of bytes from 1 to 64Mi"))]
    pub max_payload: Option<Quantity>,
    /// New messages are rejected when a volume has less free space than this. Default: 160Mi, or a quarter of the
    /// volume if that is less.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("!string(self).startsWith('-') && !string(self).endsWith('m')").message("config.minFreeSpace is a number of bytes, such as 0, 64Mi or 1G"))]
    pub min_free_space: Option<Quantity>,
    /// New messages are rejected when a node's file-backed replicas hold this much. For volumes whose size is not
    /// enforced. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("!string(self).endsWith('m') && quantity(string(self)).compareTo(quantity('1')) >= 0").message("config.maxStoreSize must be a positive number of bytes"))]
    pub max_store_size: Option<Quantity>,
    /// Bytes per second at which the scrubber checks stored messages for corruption; 0 disables it. Default: 8Mi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("!string(self).startsWith('-') && !string(self).endsWith('m')").message("config.scrubRate is a number of bytes, such as 0, 64Mi or 1G"))]
    pub scrub_rate: Option<Quantity>,
    /// Interval between the starts of two scrub passes. Default: 24h.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 2, max = 32), regex(pattern = r"^([1-9][0-9]{0,4}d)?([0-9]+(\.[0-9]+)?(ms|s|m|h))*$"))]
    #[x_kube(validation = Rule::new("self.contains('d') || duration(self) >= duration('1s')").message("config.scrubEvery must be at least 1s; scrubRate: 0 disables scrubbing"))]
    pub scrub_every: Option<String>,
    /// Longest network round trip between two nodes, from 200ms to 500ms. A higher value makes failover slower. Nodes of
    /// release 0.1.0 (level 2) do not start with it. Default: 200ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    #[x_kube(validation = Rule::new("self.matches('^([2-4][0-9][0-9]|500)ms$')").message("config.maxRoundTrip is a whole number of milliseconds from 200ms to 500ms"))]
    pub max_round_trip: Option<String>,
    /// Highest disk and wire format level that the nodes use. Pin it before an upgrade to keep a rollback possible.
    /// Default: the highest that every node supports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65535))]
    pub format_level: Option<i32>,
    /// What the nodes rebalance automatically: `All` (leaders and replicas), `Leaders` or `None`. Default: All.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub balance: Option<super::BalanceMode>,
    /// Limits on what clients create. Nodes of release 0.1.0 (level 2) do not start with them. The memory budget comes from
    /// `resources.limits.memory`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<super::CountLimits>,
}

/// Where the certificate for clients is.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct TlsSource {
    /// Secret with `tls.crt` and `tls.key`. Reloaded on change.
    #[schemars(length(min = 1, max = 253))]
    pub secret_name: String,
    /// Require client certificates signed by the Secret's `ca.crt` (mutual TLS). Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_certificates: Option<bool>,
}

/// Source of the client credentials.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct AuthSource {
    /// Secret with the key `auth.toml`: a `token`, or `[[users]]` with `user` and `password`. Reloaded on change.
    #[schemars(length(min = 1, max = 253))]
    pub secret_name: String,
}

/// Source of the remotes file.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct RemotesSource {
    /// Secret with the key `remotes.toml`. All its keys are mounted in `/etc/headwater-remotes`, and reloaded on change.
    #[schemars(length(min = 1, max = 253))]
    pub secret_name: String,
}

/// How changes reach the pods: one at a time, the next only when the last has recovered.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Rollout {
    /// Pause rolling restarts. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
    /// `HealthGated` restarts each pod once that is safe. `Manual` restarts a leader's pod only after an administrator
    /// has transferred its leadership. Default: HealthGated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub strategy: Option<RolloutStrategy>,
    /// How long a restarted node may take to recover before the cluster is `Stalled`, like `15m`. Default: 15m.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 2, max = 32), regex(pattern = r"^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$"))]
    #[x_kube(validation = Rule::new("duration(self) >= duration('10s') && duration(self) <= duration('168h')").message("recoveryTimeout must be between 10s and 168h"))]
    pub recovery_timeout: Option<String>,
    /// How long a pod with a changed template must stay ready before the next pod gets the change. Default: 30s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 2, max = 32), regex(pattern = r"^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$"))]
    #[x_kube(validation = Rule::new("duration(self) <= duration('168h')").message("canaryDuration must be at most 168h"))]
    pub canary_duration: Option<String>,
    /// Timeout for transferring leadership away from a pod. Default: 30s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 2, max = 32), regex(pattern = r"^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$"))]
    #[x_kube(validation = Rule::new("duration(self) >= duration('1s') && duration(self) <= duration('1h')").message("leaderTransferTimeout must be between 1s and 1h"))]
    pub leader_transfer_timeout: Option<String>,
    /// Replace a pod, with an empty volume, once its Kubernetes node has not been Ready for this long, like `30m`. Only
    /// if every stream has a healthy quorum elsewhere. Needs the operator's chart value `rbac.replacePods`. Default: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 2, max = 32), regex(pattern = r"^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$"))]
    #[x_kube(validation = Rule::new("duration(self) >= duration('10s')").message("replaceAfter must be at least 10s"))]
    pub replace_after: Option<String>,
    /// When the restart of a working pod may begin. Repairs and rollbacks do not wait for it. Default: at any time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<super::RolloutWindow>,
}

impl Rollout {
    /// Whether no pod may be restarted.
    pub fn is_paused(&self) -> bool {
        self.paused.unwrap_or(false)
    }

    /// How long a Kubernetes node must be dead before its pod is replaced (ms), if that is enabled.
    pub fn replace_after_ms(&self) -> Option<i64> {
        self.replace_after.as_deref().map(|text| milliseconds(Some(text), i64::MAX))
    }

    /// The strategy in force.
    pub fn strategy(&self) -> RolloutStrategy {
        self.strategy.unwrap_or_default()
    }

    /// How long a restarted node may take to recover (ms).
    pub fn recovery_timeout_ms(&self) -> i64 {
        milliseconds(self.recovery_timeout.as_deref(), DEFAULT_RECOVERY_TIMEOUT_MS)
    }

    /// How long a pod with a changed template must stay ready (ms).
    pub fn canary_duration_ms(&self) -> i64 {
        milliseconds(self.canary_duration.as_deref(), DEFAULT_CANARY_MS)
    }

    /// How long a leadership transfer may take (ms).
    pub fn leader_transfer_timeout_ms(&self) -> i64 {
        milliseconds(self.leader_transfer_timeout.as_deref(), DEFAULT_TRANSFER_TIMEOUT_MS)
    }
}

/// The API server admits only valid durations, so an unparsable one must come from another version of the schema.
fn milliseconds(text: Option<&str>, default: i64) -> i64 {
    text.and_then(|text| text.parse::<GoDuration>().ok()).map_or(default, |duration| duration.as_nanos() / 1_000_000)
}

/// `HealthGated` restarts each pod once that is safe. `Manual` restarts a leader's pod only after an administrator has
/// transferred its leadership. Default: HealthGated.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RolloutStrategy {
    /// Every pod is restarted, each once it is safe.
    #[default]
    HealthGated,
    /// Followers are restarted; a leader's pod waits until an administrator transfers its leadership.
    Manual,
}

/// Who may reach the nodes.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct NetworkPolicySettings {
    /// Create a NetworkPolicy that restricts the cluster and admin ports to the nodes and the operator. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_are_bytes_or_say_that_they_are_not() {
        for (written, bytes) in
            [("0", 0), ("1048576", 1 << 20), ("8Mi", 8 << 20), ("2G", 2_000_000_000), ("1.5Ki", 1536)]
        {
            assert_eq!(Quantity::from(written).bytes(), Ok(bytes), "{written}");
        }
        for written in ["", "Mi", "1.5.5Mi", "100m", "-1", "99999999999P"] {
            let why = Quantity::from(written).bytes().unwrap_err().to_string();
            assert!(why.contains(&format!("{written:?}")), "{why}");
        }
    }

    #[test]
    fn quantities_may_be_numbers() {
        let resources: Resources = serde_yaml::from_str("{requests: {cpu: 2, memory: 1Gi}}").unwrap();
        assert_eq!(resources.requests["cpu"].as_str(), "2");
        assert_eq!(resources.requests["memory"].bytes(), Ok(1 << 30));
    }

    #[test]
    fn an_empty_rollout_has_the_defaults() {
        let silent = Rollout::default();
        assert!(!silent.is_paused());
        assert_eq!((silent.recovery_timeout_ms(), silent.leader_transfer_timeout_ms()), (900_000, 30_000));
        let spoken = Rollout { recovery_timeout: Some("1m30s".into()), ..silent };
        assert_eq!(spoken.recovery_timeout_ms(), 90_000);
    }
}
