//! `headwater nodes`: lists the cluster's nodes, and decommissions them.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use headwater_admin::table::Table;
use headwater_plan::wire::{CatalogueRole, FenceRequest, MemoryReport, NodeMemory, NodeState, NodesReport};
use headwater_protocol::count::counted;

use super::home;
use super::recover::admin_client;
use super::recovery::base_url;
use crate::cli::planner::{AdminClient, ClientError};

const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(500);
/// The fence's time to live, in case this command cannot release it.
const FENCE_TTL_MS: u64 = 10_000;

/// Arguments of `headwater nodes`.
#[derive(clap::Args)]
#[command(
    after_help = "A leaving node moves its replicas and its catalog vote to other nodes while clients continue. A \
dead node can leave too: its replicas are rebuilt from the others. Once `leave --wait` succeeds, stop and forget it. \
If it is started again after that, it exits with status 70; at the start after that one, it erases its data and \
joins as a new node. A node that was down while it left keeps its data and serves nothing: move its store aside."
)]
pub(crate) struct NodesArgs {
    #[command(subcommand)]
    change: Option<Change>,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    /// Admin URL of any node
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:8222", global = true)]
    #[arg(help_heading = "Connection")]
    url: String,
    /// File containing the admin token
    #[arg(long, value_name = "FILE", global = true, value_parser = home::text(), help_heading = "Connection")]
    admin_token_file: Option<String>,
}

#[derive(clap::Subcommand)]
enum Change {
    /// Decommission a node: move its replicas and its catalog vote to other nodes
    Leave {
        /// Node name
        name: String,
        /// Wait until the node can be stopped
        #[arg(long)]
        wait: bool,
    },
    /// Cancel the decommissioning of a node
    Stay {
        /// Node name
        name: String,
    },
    /// Remove a decommissioned, stopped node from the catalog
    Forget {
        /// Node name
        name: String,
    },
}

pub(crate) async fn run(args: NodesArgs) -> anyhow::Result<ExitCode> {
    let (client, url) = (admin_client(args.admin_token_file.as_deref())?, base_url(&args.url));
    if let Some(change) = &args.change {
        apply_change(&client, &url, change).await?;
    }
    let mut nodes = client.nodes(&url).await?;
    if let Some(Change::Leave { name, wait: true }) = &args.change {
        while !has_left(&nodes, name)? {
            tokio::time::sleep(RETRY).await;
            // This fails if `--url` is the leaving node, and that node has been stopped.
            nodes = client.nodes(&url).await?;
        }
    }
    // Release 0.1.0 (level 2) does not report memory.
    let memory = client.memory(&url).await.unwrap_or_default();
    match args.json {
        true => println!("{}", to_json(&nodes, &memory)?),
        false => print!("{}", render(&nodes, &memory)),
    }
    Ok(ExitCode::SUCCESS)
}

/// Fails if the node is not listed. That is no proof that it has left: a node that has restarted or lost its disk
/// answers from a catalog that may be older than the leaving node.
fn has_left(report: &NodesReport, name: &str) -> anyhow::Result<bool> {
    let node = report.nodes.iter().find(|node| node.name == name).with_context(|| {
        format!(
            "cannot tell whether {name} has left: the node at --url does not list it. Either that node's catalog is \
             behind, or {name} was forgotten. Keep its data, and repeat the command"
        )
    })?;
    Ok(node.has_left())
}

/// Acquires the fence, makes the change, and releases the fence.
async fn apply_change(client: &AdminClient, url: &str, change: &Change) -> anyhow::Result<()> {
    let holder = format!("headwater nodes, process {}", std::process::id());
    let mut ask = FenceRequest { holder, ttl_ms: FENCE_TTL_MS };
    let fence = retried(async || client.fence(url, &ask).await).await;
    let fence = fence.context("cannot acquire the fence for this change")?.number;
    let changed = match change {
        Change::Leave { name, .. } => retried(async || client.leave(url, name, fence).await).await.map(|_| ()),
        Change::Stay { name } => retried(async || client.stay(url, name, fence).await).await.map(|_| ()),
        Change::Forget { name } => client.forget(url, name, fence).await,
    };
    ask.ttl_ms = 0;
    // If the release fails, the fence expires.
    let _late = client.fence(url, &ask).await;
    Ok(changed?)
}

/// Repeats `call` while another planner holds the fence, or the node has no current catalog.
async fn retried<T>(call: impl AsyncFn() -> Result<T, ClientError>) -> Result<T, ClientError> {
    let deadline = tokio::time::Instant::now() + RETRY_TIMEOUT;
    loop {
        match call().await {
            Err(ClientError::Refused { code, .. })
                if matches!(code.as_str(), "fence_held" | "no_leader") && tokio::time::Instant::now() < deadline =>
            {
                tokio::time::sleep(RETRY).await;
            }
            result => return result,
        }
    }
}

fn to_json(report: &NodesReport, memory: &MemoryReport) -> serde_json::Result<serde_json::Value> {
    let mut json = serde_json::to_value(report)?;
    for (at, node) in report.nodes.iter().enumerate() {
        json["nodes"][at]["memory"] = serde_json::to_value(memory.nodes.get(&node.name))?;
    }
    Ok(json)
}

fn memory_cell(memory: &NodeMemory) -> String {
    let limit = memory.limit_bytes.map(|limit| format!("/{}", limit >> 20)).unwrap_or_default();
    format!("{}{limit}MiB", memory.used_bytes >> 20)
}

fn render(report: &NodesReport, memory: &MemoryReport) -> String {
    let nodes = &report.nodes;
    let mut table = Table::new(&[
        ("NODE", false),
        ("STATE", false),
        ("UP", false),
        ("REPLICAS", true),
        ("CATALOGUE", false),
        ("VERSION", false),
        ("LEVEL", true),
        ("CLIENTS", false),
        ("ADMIN", false),
        ("ID", false),
        ("MEMORY", true),
        ("REJECTED", true),
    ]);
    for node in nodes {
        let state = match node.state {
            NodeState::Active => "active",
            NodeState::Leaving if node.has_left() => "left",
            NodeState::Leaving => "leaving",
        };
        let catalog_role = match node.catalogue {
            CatalogueRole::Voter => "voter",
            CatalogueRole::Learner => "learner",
            CatalogueRole::None => "-",
        };
        let memory = memory.nodes.get(&node.name);
        table.row(vec![
            node.name.clone(),
            state.to_owned(),
            if node.up { "yes" } else { "no" }.to_owned(),
            node.replicas.to_string(),
            catalog_role.to_owned(),
            node.version.clone().unwrap_or_else(|| "-".to_owned()),
            node.format_level.map_or_else(|| "-".to_owned(), |level| level.to_string()),
            node.client.clone(),
            node.admin.clone(),
            format!("{:x}", node.node_id),
            memory.map_or_else(|| "-".to_owned(), memory_cell),
            memory.map_or_else(|| "-".to_owned(), |memory| memory.rejections.to_string()),
        ]);
    }
    let mut text = table.render();
    for node in nodes {
        if let Some(why) = &node.refused {
            text += &format!("{}: refused: {why}\n", node.name);
        }
        if let Some(warning) = memory.nodes.get(&node.name).and_then(|memory| memory.warning(&node.name)) {
            text += &format!("{warning}\n");
        }
        for wait in &node.waits {
            let stream = headwater_admin::table::escape(&headwater_admin::qualified_name(&wait.account, &wait.stream));
            text += &format!("{}: {stream}: {}\n", node.name, wait.why);
        }
        let unnamed = node.replicas.saturating_sub(node.waits.len() as u64);
        if !node.waits.is_empty() && unnamed > 0 {
            text += &format!("{}: and {}\n", node.name, counted(unnamed, "more stream"));
        }
    }
    if let Some(waits) = report.format_waits() {
        text += &format!("{waits}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use headwater_plan::wire::{MemoryPressure, NodeReport, StreamWait};

    use super::*;

    #[test]
    fn a_node_that_is_not_listed_does_not_count_as_having_left() {
        for current in [false, true] {
            assert!(has_left(&NodesReport { nodes: Vec::new(), current, format_level: 1 }, "n4").is_err());
        }
    }

    #[test]
    fn a_leaving_node_lists_the_streams_that_it_waits_for() {
        let node = |name: &str, state, replicas, catalogue| NodeReport {
            name: name.into(),
            node_id: 0xab,
            state,
            client: format!("{name}:4222"),
            cluster: format!("{name}:6222"),
            admin: format!("http://{name}:8222"),
            up: true,
            replicas,
            catalogue,
            waits: Vec::new(),
            version: Some("0.1.0".into()),
            format_level: Some(2),
            refused: None,
        };
        let mut nodes = vec![
            node("n1", NodeState::Active, 3, CatalogueRole::Voter),
            node("n4", NodeState::Leaving, 2, CatalogueRole::Learner),
            node("n5", NodeState::Leaving, 0, CatalogueRole::Learner),
        ];
        nodes[1].waits =
            vec![StreamWait { account: "$G".into(), stream: "ORDERS".into(), why: "its new replica is late".into() }];
        (nodes[0].up, nodes[0].version, nodes[0].format_level) = (false, None, None);
        nodes[0].refused = Some("it is too old".into());
        let expected = "\
NODE  STATE    UP   REPLICAS  CATALOGUE  VERSION  LEVEL  CLIENTS  ADMIN           ID      MEMORY  REJECTED
n1    active   no          3  voter      -            -  n1:4222  http://n1:8222  ab           -         -
n4    leaving  yes         2  learner    0.1.0        2  n4:4222  http://n4:8222  ab  190/256MiB        12
n5    left     yes         0  learner    0.1.0        2  n5:4222  http://n5:8222  ab           -         -
n1: refused: it is too old
n4 is near its memory limit of 256 MiB: new messages, streams and durable consumers are rejected
n4: ORDERS: its new replica is late
n4: and 1 more stream
format level 1 is in use; 2 waits for n1 to be up
";
        let n4 = NodeMemory {
            used_bytes: 190 << 20,
            limit_bytes: Some(256 << 20),
            pressure: MemoryPressure::High,
            rejections: 12,
        };
        let memory = MemoryReport { nodes: [("n4".to_owned(), n4)].into(), ..MemoryReport::default() };
        assert_eq!(render(&NodesReport { nodes, current: true, format_level: 1 }, &memory), expected);
    }
}
