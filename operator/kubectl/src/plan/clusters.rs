//! What the user can learn of a cluster that the manifests change or refer to.

use anyhow::Context as _;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube_client::api::ListParams;
use kube_client::{Api, Error};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::OnceCell;

use headwater_crds::{DEFAULT_CLUSTER, StreamCluster};
use headwater_plan::cluster::Problem;
use headwater_plan::cluster::volumes::wal_conflict;
use headwater_plan::tenancy::Member;
use headwater_plan::wire::pause::PausedStream;
use headwater_plan::{NodeAnswer, Now};

use super::input::{Id, Kind};
use crate::objects::{ClusterKey, Kubernetes};
use crate::reports::Connection;
use crate::roll::now;

/// The nodes of a cluster, and what they reported at one time.
pub(super) struct Nodes {
    pub(super) connection: Connection,
    pub(super) answers: Vec<NodeAnswer>,
    paused: OnceCell<Vec<PausedStream>>,
}

impl Nodes {
    /// The streams that are paused on the nodes. Only the first call asks a node.
    pub(super) async fn paused(&self) -> &[PausedStream] {
        let ask = async || {
            let answer = self.answers.iter().find(|answer| answer.report.is_ok())?;
            self.connection.client.full_recovery(&answer.url).await.ok()?.paused_streams
        };
        self.paused.get_or_init(async || ask().await.unwrap_or_default()).await
    }
}

/// The cluster that an object is, or refers to.
pub(super) fn cluster_of(id: &Id, object: &Value) -> ClusterKey {
    let reference = &object["spec"]["clusterRef"];
    let name = match id.kind {
        Kind::StreamCluster => &id.name,
        _ => reference["name"].as_str().unwrap_or(DEFAULT_CLUSTER),
    };
    let namespace = reference["namespace"].as_str().unwrap_or(&id.namespace);
    ClusterKey { namespace: namespace.to_owned(), name: name.to_owned() }
}

/// The object in the account that its cluster binds it to, or why the operator will not act on it.
pub(super) fn admitted<K: Member + DeserializeOwned>(object: &Value, cluster: &Cluster) -> Result<K, String> {
    let read = |object: Value| serde_json::from_value::<K>(object).map_err(|why| why.to_string());
    let typed = read(object.clone())?;
    let Some(tenant) = typed.tenant().filter(|_| cluster.is_known) else { return Ok(typed) };
    let mut bound = object.clone();
    bound["status"]["account"] = json!(tenant.admit(cluster.applied.as_ref()).map_err(|obstacle| obstacle.why)?);
    read(bound)
}

/// Why a new cluster cannot use what a predecessor has left behind. What the user may not read counts as absent.
pub(super) async fn leftover_conflict(kubernetes: &Kubernetes, new: &StreamCluster) -> Option<Problem> {
    let name = new.metadata.name.as_deref().filter(|_| new.spec.external.is_none())?;
    let set = kubernetes.pods(name).await.ok().and_then(|(set, _)| set);
    let pvcs: Api<PersistentVolumeClaim> = Api::namespaced(kubernetes.client.clone(), &kubernetes.namespace);
    let pvcs = pvcs.list(&ListParams::default()).await.map(|list| list.items).unwrap_or_default();
    wal_conflict(new, set.as_ref(), &pvcs)
}

pub(super) struct Cluster {
    /// False if the user may not read the StreamCluster, and the manifests do not have it.
    pub(super) is_known: bool,
    pub(super) stored: Option<StreamCluster>,
    /// As it will be once the manifests are applied.
    pub(super) applied: Option<StreamCluster>,
    /// Or why they cannot be asked.
    pub(super) nodes: Result<Nodes, String>,
    pub(super) at: Now,
}

impl Cluster {
    /// `edited` is the result of the cluster's own manifest, if there is one.
    ///
    /// # Errors
    /// If the API server does not answer.
    pub(super) async fn load(
        kubernetes: &Kubernetes,
        key: &ClusterKey,
        edited: Option<&Value>,
    ) -> anyhow::Result<Self> {
        let api: Api<StreamCluster> = Api::namespaced(kubernetes.client.clone(), &key.namespace);
        let (stored, is_readable) = match api.get_opt(&key.name).await {
            Ok(stored) => (stored, true),
            Err(Error::Api(status)) if status.code == 403 => (None, false),
            Err(error) => return Err(error).with_context(|| format!("StreamCluster {} cannot be read", key.name)),
        };
        let edited = edited.map(|object| serde_json::from_value(object.clone())).transpose();
        let edited: Option<StreamCluster> = edited.with_context(|| format!("StreamCluster {} is invalid", key.name))?;
        let nodes = match &stored {
            Some(stored) => Box::pin(ask(kubernetes, stored)).await.map_err(|why| crate::error_text(&why)),
            None if is_readable => Err("the StreamCluster does not exist yet".to_owned()),
            None => Err(format!("you may not read StreamCluster {}/{}", key.namespace, key.name)),
        };
        let is_known = is_readable || edited.is_some();
        Ok(Self { is_known, applied: edited.or_else(|| stored.clone()), stored, nodes, at: now() })
    }

    /// How many nodes it will have. One that is not known is assumed to have enough.
    pub(super) fn size(&self) -> Option<usize> {
        headwater_plan::cluster::template::size(&self.applied.as_ref()?.spec)
    }
}

async fn ask(kubernetes: &Kubernetes, cluster: &StreamCluster) -> anyhow::Result<Nodes> {
    let connection = Connection::open(kubernetes, cluster).await?;
    Ok(Nodes { answers: connection.answers().await?, connection, paused: OnceCell::new() })
}
