//! The API server: reading objects.

mod kinds;

use std::collections::BTreeSet;
use std::sync::Once;

use anyhow::Context as _;
use headwater_admin_client::AdminToken;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube_client::api::ListParams;
use kube_client::config::KubeConfigOptions;
use kube_client::core::ObjectMeta;
use kube_client::{Api, Client, Config};

use headwater_crds::{ClusterRef, Stream, StreamCluster};

use crate::cli::{Place, Wide};
use crate::show::Objects;

pub(crate) use kinds::as_stream;

/// Label of every object of a managed cluster; its value is the StreamCluster's name.
const CLUSTER_LABEL: &str = "headwater.dev/cluster";
const LIST_ALL: &str = "`kubectl headwater status -A` lists those of all namespaces";

/// The namespace and name of a StreamCluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClusterKey {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

impl ClusterKey {
    /// The cluster that an object refers to.
    pub(crate) fn of(object: &ObjectMeta, reference: &ClusterRef) -> Self {
        let namespace = reference.namespace_or(object.namespace.as_deref().unwrap_or_default());
        Self { namespace: namespace.to_owned(), name: reference.name.clone() }
    }
}

/// A stream's account: the one that its cluster binds its namespace to, or else the spec's.
pub(crate) fn account(stream: &Stream) -> &str {
    stream.status.as_ref().and_then(|status| status.account.as_deref()).unwrap_or(stream.spec.account())
}

/// The note that objects of other namespaces are left out, if one of these clusters allows any.
pub(crate) fn shared_note(clusters: &[StreamCluster], wide: Wide) -> Option<String> {
    let cluster = clusters.iter().find(|it| !wide.all_namespaces && !it.spec.allowed_namespaces.is_empty())?;
    let name = cluster.metadata.name.as_deref().unwrap_or_default();
    Some(format!("note: other namespaces may use StreamCluster {name} too; -A includes them\n"))
}

/// The API server, and the selected namespace.
#[derive(Clone)]
pub(crate) struct Kubernetes {
    pub(crate) client: Client,
    pub(crate) namespace: String,
    pub(crate) kubectl_flags: Vec<String>,
}

impl Kubernetes {
    pub(crate) async fn connect(place: &Place) -> anyhow::Result<Self> {
        let options = KubeConfigOptions { context: place.context.clone(), ..KubeConfigOptions::default() };
        let mut config = Config::from_kubeconfig(&options)
            .await
            .context("there is no usable kubeconfig; check KUBECONFIG and --context")?;
        if place.as_user.is_some() {
            config.auth_info.impersonate.clone_from(&place.as_user);
            config.auth_info.impersonate_groups = Some(place.as_group.clone());
        }
        let namespace = place.namespace.clone().unwrap_or_else(|| config.default_namespace.clone());
        let client = crate::proxy::client(config).context("the kubeconfig cannot be used")?;
        Ok(Self { client, namespace, kubectl_flags: place.kubectl_flags() })
    }

    /// The same connection, with another namespace selected.
    pub(crate) fn within(&self, namespace: &str) -> Self {
        Self { namespace: namespace.to_owned(), ..self.clone() }
    }

    /// The clusters, streams and buckets in scope, and the clusters elsewhere that those refer to.
    pub(crate) async fn read(&self, wide: Wide) -> anyhow::Result<Objects> {
        // `--watch` reads repeatedly, and says each of these once.
        static FORBIDDEN: Once = Once::new();
        static SHARED: Once = Once::new();
        let all = ListParams::default();
        let (clusters, streams): (Api<StreamCluster>, Api<Stream>) = if wide.all_namespaces {
            (Api::all(self.client.clone()), Api::all(self.client.clone()))
        } else {
            (
                Api::namespaced(self.client.clone(), &self.namespace),
                Api::namespaced(self.client.clone(), &self.namespace),
            )
        };
        let (mut clusters, mut streams) = match (clusters.list(&all).await, streams.list(&all).await) {
            // A team that uses a shared cluster may have access to its Streams alone.
            (Err(kube_client::Error::Api(status)), Ok(streams)) if status.code == 403 => {
                FORBIDDEN.call_once(|| crate::print_stderr(&format!("warning: {}\n", status.message)));
                (Vec::new(), streams.items)
            }
            (clusters, streams) => {
                (clusters.map_err(cannot_list)?.items, streams.context("Streams cannot be listed")?.items)
            }
        };
        streams.extend(self.buckets(wide).await?);
        if let Some(note) = shared_note(&clusters, wide) {
            SHARED.call_once(|| crate::print_stderr(&note));
        }
        let keys = streams.iter().map(|stream| ClusterKey::of(&stream.metadata, &stream.spec.cluster_ref));
        let elsewhere: BTreeSet<_> =
            keys.filter(|key| !wide.all_namespaces && key.namespace != self.namespace).collect();
        for key in elsewhere {
            // A stream's own status repeats what matters of a cluster that is missing or may not be read.
            clusters.extend(self.within(&key.namespace).cluster(&key.name).await.ok());
        }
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
