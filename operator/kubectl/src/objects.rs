//! The API server: reading objects, and pausing a roll.

mod kinds;

use anyhow::Context as _;
use headwater_admin_client::AdminToken;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube_client::api::{ListParams, Patch, PatchParams};
use kube_client::config::KubeConfigOptions;
use kube_client::{Api, Client, Config};
use serde_json::json;

use headwater_crds::{Stream, StreamCluster};

use crate::cli::{Place, Wide};
use crate::show::Objects;

/// Label of every object of a managed cluster; its value is the StreamCluster's name.
const CLUSTER_LABEL: &str = "headwater.dev/cluster";
const LIST_ALL: &str = "`kubectl headwater status -A` lists those of all namespaces";

/// The API server, and the selected namespace.
pub(crate) struct Kubernetes {
    pub(crate) client: Client,
    pub(crate) namespace: String,
    pub(crate) context: Option<String>,
}

impl Kubernetes {
    pub(crate) async fn connect(place: &Place) -> anyhow::Result<Self> {
        let options = KubeConfigOptions { context: place.context.clone(), ..KubeConfigOptions::default() };
        let config = Config::from_kubeconfig(&options)
            .await
            .context("there is no usable kubeconfig; check KUBECONFIG and --context")?;
        let namespace = place.namespace.clone().unwrap_or_else(|| config.default_namespace.clone());
        let client = crate::proxy::client(config).context("the kubeconfig cannot be used")?;
        Ok(Self { client, namespace, context: place.context.clone() })
    }

    pub(crate) async fn read(&self, wide: Wide) -> anyhow::Result<Objects> {
        let all = ListParams::default();
        let (clusters, streams): (Api<StreamCluster>, Api<Stream>) = if wide.all_namespaces {
            (Api::all(self.client.clone()), Api::all(self.client.clone()))
        } else {
            (
                Api::namespaced(self.client.clone(), &self.namespace),
                Api::namespaced(self.client.clone(), &self.namespace),
            )
        };
        let clusters = clusters.list(&all).await.map_err(cannot_list)?.items;
        let mut streams = streams.list(&all).await.context("Streams cannot be listed")?.items;
        streams.extend(self.buckets(wide).await?);
        Ok(Objects { clusters, streams, everywhere: wide.all_namespaces, namespace: self.namespace.clone() })
    }

    /// Where [`Self::read`] looks, in words.
    pub(crate) fn place(&self, wide: Wide) -> String {
        if wide.all_namespaces { "any namespace".to_owned() } else { format!("namespace {}", self.namespace) }
    }

    pub(crate) async fn cluster(&self, name: &str) -> anyhow::Result<StreamCluster> {
        let clusters: Api<StreamCluster> = Api::namespaced(self.client.clone(), &self.namespace);
        let found = clusters.get_opt(name).await.with_context(|| format!("StreamCluster {name} cannot be read"))?;
        found.with_context(|| format!("there is no StreamCluster {name} in namespace {}; {LIST_ALL}", self.namespace))
    }

    pub(crate) async fn stream(&self, name: &str) -> anyhow::Result<Stream> {
        if name.contains('/') {
            return self.bucket(name).await;
        }
        let streams: Api<Stream> = Api::namespaced(self.client.clone(), &self.namespace);
        let found = streams.get_opt(name).await.with_context(|| format!("Stream {name} cannot be read"))?;
        found.with_context(|| format!("there is no Stream {name} in namespace {}; {LIST_ALL}", self.namespace))
    }

    /// The StatefulSet and the pods of a managed cluster.
    pub(crate) async fn pods(&self, cluster: &str) -> anyhow::Result<(Option<StatefulSet>, Vec<Pod>)> {
        let sets: Api<StatefulSet> = Api::namespaced(self.client.clone(), &self.namespace);
        let pods: Api<Pod> = Api::namespaced(self.client.clone(), &self.namespace);
        let set = sets.get_opt(cluster).await.context("the StatefulSet cannot be read")?;
        let ours = ListParams::default().labels(&format!("{CLUSTER_LABEL}={cluster}"));
        Ok((set, pods.list(&ours).await.context("pods cannot be listed")?.items))
    }

    pub(crate) async fn admin_token(&self, name: &str, key: &str) -> anyhow::Result<AdminToken> {
        let secrets: Api<Secret> = Api::namespaced(self.client.clone(), &self.namespace);
        let secret = secrets.get(name).await.with_context(|| {
            format!("Secret {name} with the admin token cannot be read; check that it exists and that you may get it")
        })?;
        let value =
            secret.data.unwrap_or_default().remove(key).with_context(|| format!("Secret {name} has no key {key}"))?;
        let token = AdminToken::with_warnings(&value.0).map(|(token, _)| token);
        token.with_context(|| format!("key {key} of Secret {name} does not hold a token"))
    }

    pub(crate) async fn pause(&self, cluster: &str, paused: bool) -> anyhow::Result<()> {
        let clusters: Api<StreamCluster> = Api::namespaced(self.client.clone(), &self.namespace);
        let change = json!({"spec": {"rollout": {"paused": paused}}});
        let changed = clusters.patch(cluster, &PatchParams::default(), &Patch::Merge(change)).await;
        changed.with_context(|| format!("StreamCluster {cluster} cannot be changed"))?;
        Ok(())
    }
}

/// The list of StreamClusters is the first request of most commands, so it meets any fault of the installation.
fn cannot_list(error: kube_client::Error) -> anyhow::Error {
    let advice = match &error {
        kube_client::Error::Api(status) if status.code == 404 => "install the headwater-operator chart for the CRDs",
        kube_client::Error::Api(status) if status.code == 403 => "check --namespace and your RBAC",
        _ => "check the connection with `kubectl cluster-info`",
    };
    anyhow::anyhow!("StreamClusters cannot be listed: {}; {advice}", crate::error_text(&error.into()).trim_end())
}
