//! `unowned`: lists the streams that no object owns, such as those that a deleted team has left behind.

use std::collections::BTreeSet;

use anyhow::Context as _;
use kube_client::api::{ApiResource, DynamicObject, ListParams};
use kube_client::{Api, ResourceExt as _};
use serde_json::{Value, json};

use headwater_admin::table::Table;
use headwater_admin_client::ClientError;
use headwater_crds::{Bucket as _, KeyValue, ObjectStore, Stream, StreamCluster};
use headwater_plan::qualified_name;
use headwater_plan::wire::Owner;
use headwater_plan::wire::streams::ListedStream;

use crate::cli::Output;
use crate::objects::Kubernetes;
use crate::reports::Connection;

#[derive(clap::Args, Debug)]
pub(crate) struct UnownedArgs {
    /// StreamCluster name
    #[arg(default_value = headwater_crds::DEFAULT_CLUSTER, value_name = "CLUSTER")]
    cluster: String,
    #[command(flatten)]
    output: Output,
}

pub(crate) async fn run(kubernetes: &Kubernetes, args: &UnownedArgs) -> anyhow::Result<String> {
    let cluster = kubernetes.cluster(&args.cluster).await?;
    let mut streams = Box::pin(streams(kubernetes, &cluster)).await?;
    let namespaces: BTreeSet<String> =
        streams.iter().filter_map(|stream| Some(stream.owner.as_ref()?.namespace.clone())).collect();
    for namespace in namespaces {
        let names = Box::pin(object_names(kubernetes, &namespace)).await?;
        let exists = |owner: &Owner| owner.namespace == namespace && names.contains(&owner.name);
        streams.retain(|stream| !stream.owner.as_ref().is_some_and(exists));
    }
    streams.sort_by(|one, other| (&one.account, &one.name).cmp(&(&other.account, &other.name)));
    Ok(args.output.choose(text(&streams), &json!({"items": streams.iter().map(item).collect::<Value>()})))
}

/// The most recent list among the nodes that answer.
async fn streams(kubernetes: &Kubernetes, cluster: &StreamCluster) -> anyhow::Result<Vec<ListedStream>> {
    let Connection { client, nodes } = Connection::open(kubernetes, cluster).await?;
    let ask = nodes.iter().map(async |node| {
        let url = node.url.as_ref().map_err(|why| anyhow::anyhow!("{why:#}"))?;
        anyhow::Ok(client.streams(url, None).await?)
    });
    let lists = futures::future::join_all(ask).await;
    let newest = lists.into_iter().max_by_key(|list| list.as_ref().ok().map(|list| list.index));
    let list = newest.context("the cluster has no pods")?;
    let is_too_old =
        |error: &anyhow::Error| matches!(error.downcast_ref(), Some(ClientError::Refused { status: 404, .. }));
    let advice = if list.as_ref().is_err_and(is_too_old) { ", which needs release 0.3.0" } else { "" };
    Ok(list.with_context(|| format!("no node lists its streams{advice}"))?.streams.unwrap_or_default())
}

/// The names under which the namespace's objects own streams.
async fn object_names(kubernetes: &Kubernetes, namespace: &str) -> anyhow::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for (resource, prefix) in [
        (ApiResource::erase::<Stream>(&()), String::new()),
        (ApiResource::erase::<KeyValue>(&()), format!("{}/", KeyValue::SINGULAR)),
        (ApiResource::erase::<ObjectStore>(&()), format!("{}/", ObjectStore::SINGULAR)),
    ] {
        let api: Api<DynamicObject> = Api::namespaced_with(kubernetes.client.clone(), namespace, &resource);
        let list = api.list_metadata(&ListParams::default()).await;
        let list = list.with_context(|| format!("the {}s in namespace {namespace} cannot be listed", resource.kind))?;
        names.extend(list.iter().map(|object| format!("{prefix}{}", object.name_any())));
    }
    Ok(names)
}

fn former_owner(stream: &ListedStream) -> Option<String> {
    stream.owner.as_ref().map(|owner| format!("{}/{}", owner.namespace, owner.name))
}

fn sync_mode(stream: &ListedStream) -> &'static str {
    if stream.in_memory { "memory" } else { stream.durability.sync_mode.as_str() }
}

fn text(streams: &[ListedStream]) -> String {
    if streams.is_empty() {
        return "every stream has an owner\n".to_owned();
    }
    let mut table = Table::kubectl(&["STREAM", "REPLICAS", "SYNC-MODE", "FORMER-OWNER"]);
    for stream in streams {
        let (name, owner) = (qualified_name(&stream.account, &stream.name), former_owner(stream));
        let owner = owner.unwrap_or_else(|| "<none>".to_owned());
        table.row(vec![name, stream.replicas.to_string(), sync_mode(stream).to_owned(), owner]);
    }
    table.render()
}

fn item(stream: &ListedStream) -> Value {
    json!({
        "account": stream.account, "stream": stream.name, "replicas": stream.replicas,
        "syncMode": sync_mode(stream), "formerOwner": former_owner(stream),
    })
}
