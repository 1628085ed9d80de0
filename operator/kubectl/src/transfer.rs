//! `transfer-leader`: transfers leadership at an administrator's request.

use anyhow::{Context as _, bail};
use headwater_admin_client::AdminClient;
use headwater_plan::Request;
use headwater_plan::wire::{LeadershipTransfer, Maintenance};
use serde_json::json;

use crate::cli::TransferArgs;
use crate::nodes::{self, Node};
use crate::objects::{ClusterKey, Kubernetes, account};

/// How long a node leads no group after `--from` (ms).
const MAINTENANCE_MS: u64 = 60_000;

/// Requests the transfer, and returns the text to print.
pub(crate) async fn run(kubernetes: &Kubernetes, args: &TransferArgs) -> anyhow::Result<String> {
    let Some(name) = &args.stream else {
        return everything(kubernetes, args, args.from.as_deref().unwrap_or_default()).await;
    };
    let stream = kubernetes.stream(name).await?;
    let key = ClusterKey::of(&stream.metadata, &stream.spec.cluster_ref);
    let kubernetes = &kubernetes.within(&key.namespace);
    let cluster = kubernetes.cluster(&key.name).await?;
    let account = account(&stream);
    let server_name = stream.spec.name.clone().unwrap_or_else(|| name.clone());
    let client = nodes::admin(kubernetes, &cluster).await?;
    let endpoints = nodes::all(kubernetes, &cluster).await?;
    // Status may be a minute old; the nodes know who leads now.
    let mut leader = None;
    for url in endpoints.iter().filter_map(|node| node.url.as_ref().ok()) {
        let Ok(report) = client.recovery(url).await else { continue };
        let group = report.stream(account, &server_name);
        if group.is_some_and(|group| group.role == headwater_crds::ReplicaRole::Leader) {
            leader = Some((report.node.clone(), url.clone()));
        }
    }
    let (from, url) = leader.with_context(|| format!("no reachable node leads {server_name}"))?;
    let result = json!({"account": account, "stream": server_name, "from": from, "to": args.to});
    if args.to.as_ref() == Some(&from) {
        return Ok(args.output.choose(format!("{from} leads {server_name} already\n"), &result));
    }
    let transfer = async |fence: u64| -> anyhow::Result<()> {
        let body = LeadershipTransfer {
            account: account.to_owned(),
            stream: Some(server_name.clone()),
            from: from.clone(),
            to: args.to.clone(),
            fence,
        };
        Ok(client.send(&url, account, &server_name, &Request::Transfer(body)).await?)
    };
    nodes::fenced(&client, &url, transfer).await?;
    let to = args.to.as_deref().unwrap_or("the most caught up replica");
    Ok(args.output.choose(format!("{from} is transferring leadership of {server_name} to {to}\n"), &result))
}

async fn everything(kubernetes: &Kubernetes, args: &TransferArgs, from: &str) -> anyhow::Result<String> {
    let cluster = kubernetes.cluster(&args.cluster).await?;
    let client = nodes::admin(kubernetes, &cluster).await?;
    let endpoints = nodes::all(kubernetes, &cluster).await?;
    let url = find(&client, &endpoints, from).await?;
    let drain = async |fence: u64| -> anyhow::Result<()> {
        Ok(client.maintenance(&url, &Maintenance { ttl_ms: MAINTENANCE_MS, fence }).await?)
    };
    nodes::fenced(&client, &url, drain).await?;
    let result = json!({"from": from, "maintenanceMs": MAINTENANCE_MS});
    Ok(args.output.choose(
        format!("{from} is transferring all leadership, and leads nothing for {} s\n", MAINTENANCE_MS / 1_000),
        &result,
    ))
}

/// The URL of the named node. The nodes of an external cluster must be asked for their names.
async fn find(client: &AdminClient, endpoints: &[Node], name: &str) -> anyhow::Result<String> {
    for node in endpoints {
        match &node.url {
            Ok(url) if node.name == name => return Ok(url.clone()),
            Ok(url) if client.recovery(url).await.is_ok_and(|report| report.node == name) => return Ok(url.clone()),
            Err(why) if node.name == name => bail!("{name} cannot be reached: {why:#}"),
            Ok(_) | Err(_) => {}
        }
    }
    bail!("no reachable node is named {name}")
}
