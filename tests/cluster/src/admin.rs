//! A client for the admin API: recovery reports, the node list and leadership transfers.
//!
//! It defines its own types instead of using the server's, so that these tests also check the documented JSON.

use std::time::Duration;

use anyhow::{Context, ensure};
use reqwest::Method;
use serde::Deserialize;
use serde_json::json;

/// A node's answer to `GET /v1/recovery`.
#[derive(Debug, Clone, Deserialize)]
pub struct Recovery {
    pub cluster_id: String,
    pub node: String,
    /// Its Raft incarnation, as text.
    pub node_id: String,
    /// Identifies this boot.
    pub boot_id: String,
    pub groups: Vec<Group>,
}

/// A loss of messages that a stream reports.
#[derive(Clone, Debug, Deserialize)]
pub struct Loss {
    /// `damaged` or `unsynced`.
    pub kind: String,
    /// The first affected sequence.
    pub first_seq: u64,
    /// The number of messages, or 0 if it is unknown.
    pub messages: u64,
    /// The cause, as text for an administrator.
    pub why: String,
}

/// One replica on that node. All positions are log indexes.
#[derive(Debug, Clone, Deserialize)]
pub struct Group {
    /// The stream's name; empty for the catalog.
    pub stream: String,
    pub role: String,
    #[serde(default)]
    pub leader: Option<String>,
    pub term: u64,
    pub watermarks: Watermarks,
    #[serde(default)]
    pub snapshot: Option<Snapshot>,
    pub phase: String,
    #[serde(default)]
    pub phase_why: Option<String>,
    /// The losses that this replica knows of.
    #[serde(default)]
    pub losses: Vec<Loss>,
    pub effective: Durability,
    pub desired: Durability,
    pub promise: Durability,
    /// The group's voters.
    #[serde(default)]
    pub voters: Vec<Voter>,
    /// Names of nodes whose replicas do not vote yet.
    #[serde(default)]
    pub learners: Vec<String>,
}

/// A member of a group that votes.
#[derive(Debug, Clone, Deserialize)]
pub struct Voter {
    pub node: String,
}

/// `purged ≤ persisted ≤ stored ≤ applied ≤ committed`, always.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct Watermarks {
    pub purged: u64,
    pub persisted: u64,
    pub stored: u64,
    pub applied: u64,
    pub committed: u64,
    pub accepted: u64,
    pub synced: u64,
    pub written: u64,
}

/// A snapshot; `async` if it's ahead of the data on disk.
#[derive(Debug, Clone, Copy, Deserialize)]
pub struct Snapshot {
    pub index: u64,
    pub r#async: bool,
}

/// A durability setting.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Durability {
    pub sync_mode: String,
    #[serde(default)]
    pub sync_interval_ms: Option<u64>,
    pub allow_async_flush: bool,
}

impl Recovery {
    /// Fetches a node's report.
    ///
    /// # Errors
    /// If it doesn't answer within 2 s, or not with a recovery document.
    pub async fn get(client: &reqwest::Client, http: &str) -> anyhow::Result<Recovery> {
        let url = format!("{http}/v1/recovery");
        let answer = client.get(&url).timeout(Duration::from_secs(2)).send().await?.error_for_status()?;
        let text = answer.text().await?;
        serde_json::from_str(&text).with_context(|| format!("{url} answered {text}"))
    }

    /// True if every group is recovered.
    pub fn is_recovered(&self) -> bool {
        !self.groups.is_empty() && self.groups.iter().all(|group| group.phase == "Recovered")
    }

    /// The replica of a stream.
    pub fn stream(&self, name: &str) -> Option<&Group> {
        self.groups.iter().find(|group| group.stream == name)
    }
}

/// A node, as another one knows it.
#[derive(Clone, Debug, Deserialize)]
pub struct Member {
    pub name: String,
    /// Its Raft incarnation, as text.
    pub node_id: String,
    /// `active` or `leaving`.
    pub state: String,
    pub up: bool,
    pub replicas: u64,
    /// `voter`, `learner` or `none`.
    pub catalogue: String,
    pub waits: Vec<Wait>,
    /// Why the answering node refuses to talk to it.
    #[serde(default)]
    pub refused: Option<String>,
    /// The newest format level that it supports, if it is connected.
    #[serde(default)]
    pub format_level: Option<u16>,
}

/// Why a stream still has a replica on a leaving node.
#[derive(Clone, Debug, Deserialize)]
pub struct Wait {
    pub stream: String,
    pub why: String,
}

impl Member {
    /// Fetches the list of nodes from one node.
    ///
    /// # Errors
    /// If it doesn't answer within 2 s, or not with a list of nodes.
    pub async fn all(client: &reqwest::Client, http: &str) -> anyhow::Result<Vec<Member>> {
        #[derive(Deserialize)]
        struct Nodes {
            nodes: Vec<Member>,
        }
        let answer = client.get(format!("{http}/v1/nodes")).timeout(Duration::from_secs(2)).send().await?;
        Ok(answer.error_for_status()?.json::<Nodes>().await?.nodes)
    }

    /// Whether the node was asked to leave, and has no replica and no catalog vote any more.
    pub fn has_left(&self) -> bool {
        self.state == "leaving" && self.replicas == 0 && self.catalogue != "voter"
    }
}

/// Acquires a fence and sends a change to the node with this URL. `body` is a JSON object, to which the fence is added.
pub(crate) async fn change(
    client: &reqwest::Client,
    http: &str,
    method: Method,
    path: &str,
    mut body: serde_json::Value,
) -> anyhow::Result<String> {
    #[derive(Deserialize)]
    struct Fence {
        number: u64,
    }
    let send = async |method: &Method, path: &str, body: &serde_json::Value| -> anyhow::Result<String> {
        let request = client.request(method.clone(), format!("{http}{path}")).json(body);
        let answer = request.timeout(Duration::from_secs(5)).send().await?;
        let (status, text) = (answer.status(), answer.text().await?);
        ensure!(status.is_success(), "{method} {path}: {status} {text}");
        Ok(text)
    };
    let fence = send(&Method::POST, "/v1/fence", &json!({"holder": "cluster-tests", "ttl_ms": 2000})).await?;
    body["fence"] = serde_json::from_str::<Fence>(&fence)?.number.into();
    send(&method, path, &body).await
}

/// Moves a stream's leadership from one node to another, through the node with this URL.
pub(crate) async fn transfer(
    client: &reqwest::Client,
    http: &str,
    stream: &str,
    from: &str,
    to: &str,
) -> anyhow::Result<()> {
    let body = json!({"account": "$G", "stream": stream, "from": from, "to": to});
    change(client, http, Method::POST, "/v1/leadership/transfer", body).await?;
    Ok(())
}
