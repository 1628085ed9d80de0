//! What the operator keeps in Kubernetes: a Stream manifest, the pods of a StatefulSet, and the status of a roll.

use std::collections::BTreeMap;
use std::sync::Arc;

use headwater_core::durability::{FlushMode, SyncMode};
use headwater_plan::Desired;
use headwater_plan::roll::Operation;
use serde_json::json;

use crate::machine::{Node, SYNC_INTERVAL_MS};
use crate::stream::Mode;
use crate::world::World;

pub(super) const STREAM: &str = "SOP";

#[derive(Clone, Copy)]
pub(super) struct Manifest {
    pub(super) generation: u64,
    pub(super) replicas: usize,
    pub(super) mode: Mode,
}

impl Manifest {
    pub(super) fn desired(self) -> Desired {
        let (sync, flush) = self.mode;
        let object = json!({
            "apiVersion": "headwater.dev/v1alpha1",
            "kind": "Stream",
            "metadata": {"name": "sop", "namespace": "sim", "uid": "1", "generation": self.generation},
            "spec": {
                "name": STREAM,
                "subjects": [format!("{STREAM}.>")],
                "replicas": self.replicas,
                "duplicateWindow": "1h",
                "syncMode": sync,
                "syncInterval": (sync == SyncMode::Interval).then(|| format!("{SYNC_INTERVAL_MS}ms")),
                "allowAsyncFlush": flush == FlushMode::Async,
            },
        });
        Desired::from_stream(&serde_json::from_value(object).expect("it is a Stream")).expect("the manifest is valid")
    }
}

#[derive(Clone, Default)]
pub(super) struct Pod {
    /// Counts the pods that have had this name.
    pub(super) uid: u64,
    pub(super) revision: u64,
    /// The process that must exit before the pod is recreated.
    pub(super) terminating: Option<Arc<Node>>,
}

#[derive(Clone)]
pub(super) struct Kubernetes {
    pub(super) manifest: Manifest,
    /// The generation of the manifest for which the status says `DurabilityInSync`.
    pub(super) in_sync_generation: Option<u64>,
    /// The newest pod template.
    pub(super) revision: u64,
    /// By host.
    pub(super) pods: BTreeMap<usize, Pod>,
    /// Sets `spec.rollout.paused`, and a disruption budget that allows nothing.
    pub(super) is_frozen: bool,
    pub(super) operation: Option<Operation>,
    /// The resource version of `operation`.
    pub(super) version: u64,
}

impl Kubernetes {
    pub(super) fn new(manifest: Manifest, hosts: usize) -> Self {
        let pods = (0..hosts).map(|host| (host, Pod::default())).collect();
        Self { manifest, in_sync_generation: None, revision: 0, pods, is_frozen: false, operation: None, version: 0 }
    }

    pub(super) fn set_mode(&mut self, mode: Mode) {
        self.manifest = Manifest { generation: self.manifest.generation + 1, mode, ..self.manifest };
    }

    pub(super) fn is_rolling(&self) -> bool {
        self.operation.is_some() || self.pods.values().any(|pod| pod.revision != self.revision)
    }

    /// Writes `status.operation`, unless it has changed since `version`. Returns whether it did.
    pub(super) fn record(&mut self, version: u64, operation: Option<Operation>) -> bool {
        let is_current = version == self.version;
        if is_current {
            (self.operation, self.version) = (operation, version + 1);
        }
        is_current
    }

    /// Deletes a pod, unless it has been replaced. Returns whether it did.
    pub(super) fn delete(&mut self, world: &World, host: usize, uid: &str) -> bool {
        let Some(pod) = self.pods.get_mut(&host) else { return false };
        if self.is_frozen || pod.uid_on(host) != uid || pod.terminating.is_some() {
            return false;
        }
        pod.terminating = world.node(host);
        match &pod.terminating {
            Some(node) => node.terminate(),
            None => pod.recreate(self.revision),
        }
        true
    }

    /// The StatefulSet's controller. It keeps a pod for each node.
    pub(super) fn recreate_pods(&mut self, world: &World) {
        self.pods.retain(|host, _| world.hosts().any(|other| other == *host));
        for host in world.hosts() {
            self.pods.entry(host).or_insert(Pod { revision: self.revision, ..Pod::default() });
        }
        let has_exited = |pod: &&mut Pod| pod.terminating.as_ref().is_some_and(|node| node.process.is_killed());
        self.pods.values_mut().filter(has_exited).for_each(|pod| pod.recreate(self.revision));
    }
}

impl Pod {
    pub(super) fn uid_on(&self, host: usize) -> String {
        format!("{host}-{}", self.uid)
    }

    fn recreate(&mut self, revision: u64) {
        *self = Self { uid: self.uid + 1, revision, terminating: None };
    }
}
