//! `discard-lost`: deletes an R1 stream whose files are gone, so that it can be created again.

use anyhow::{Context as _, bail, ensure};
use headwater_admin_client::AdminClient;
use headwater_crds::StreamCluster;
use headwater_plan::wire::{GroupReport, Owner, StreamDelete};
use headwater_plan::{Request, split_qualified};

use crate::cli::{Output, Wide};
use crate::nodes;
use crate::objects::{ClusterKey, Kubernetes};
use crate::show::Objects;

#[derive(clap::Args, Debug)]
pub(crate) struct DiscardLostArgs {
    /// Name of the stream in JetStream, as in the DataLost condition: ACCOUNT/NAME outside $G
    #[arg(value_name = "STREAM")]
    stream: String,
    /// StreamCluster of the stream (default: the only one that the namespace has or uses)
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    #[command(flatten)]
    output: Output,
}

pub(crate) async fn run(kubernetes: &Kubernetes, args: &DiscardLostArgs) -> anyhow::Result<String> {
    let name = &args.stream;
    let (account, stream) = split_qualified(name);
    let cluster = cluster(kubernetes, args.cluster.as_deref()).await?;
    let kubernetes = &kubernetes.within(cluster.metadata.namespace.as_deref().unwrap_or(&kubernetes.namespace));
    let client = nodes::admin(kubernetes, &cluster).await?;
    let all = nodes::all(kubernetes, &cluster).await?;
    for url in all.iter().filter_map(|node| node.url.as_ref().ok()) {
        if !is_lost(&client, url, account, stream).await {
            continue;
        }
        let delete = async |fence: u64| -> anyhow::Result<Option<Owner>> {
            let entry = client.stream(url, account, stream).await;
            let entry = entry.with_context(|| format!("cannot read stream {name}"))?;
            // The stream may have been recreated during the wait for the fence.
            ensure!(
                is_lost(&client, url, account, stream).await,
                "{name} is no longer reported as lost; nothing was deleted"
            );
            let delete = StreamDelete { owner: entry.owner.clone(), generation: entry.generation, fence };
            client.send(url, account, stream, &Request::Delete(delete)).await?;
            Ok(entry.owner)
        };
        let next = match nodes::fenced(&client, url, delete).await? {
            Some(owner) => format!("the operator recreates it empty if {owner} still exists"),
            None => "no object manages it, so create it again yourself".to_owned(),
        };
        let result = serde_json::json!({"account": account, "stream": stream, "deleted": true});
        return Ok(args.output.choose(format!("deleted the lost stream {name}; {next}\n"), &result));
    }
    bail!("no reachable node reports a JetStream stream {name} as lost; nothing was deleted")
}

async fn is_lost(client: &AdminClient, url: &str, account: &str, stream: &str) -> bool {
    client.recovery(url).await.is_ok_and(|report| report.stream(account, stream).is_some_and(GroupReport::is_lost))
}

async fn cluster(kubernetes: &Kubernetes, name: Option<&str>) -> anyhow::Result<StreamCluster> {
    if let Some(name) = name {
        return kubernetes.cluster(name).await;
    }
    let Objects { mut clusters, streams, .. } = kubernetes.read(Wide { all_namespaces: false }).await?;
    let namespace = &kubernetes.namespace;
    if let ([], [stream, ..]) = (&clusters[..], &streams[..]) {
        let key = ClusterKey::of(&stream.metadata, &stream.spec.cluster_ref);
        let cluster = kubernetes.within(&key.namespace).cluster(&key.name).await;
        return cluster.context("discard-lost needs the rights of the StreamCluster's administrator");
    }
    ensure!(
        clusters.len() < 2,
        "namespace {namespace} has or uses several StreamClusters: name one with --cluster, and its namespace with -n"
    );
    clusters
        .pop()
        .with_context(|| format!("there is no StreamCluster in namespace {namespace}; choose another with -n"))
}
