//! A corrupt node asks its peers whether it may give up its store. Its own catalog is unreadable or stale.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures::future::join_all;
use headwater_core::catalog::Verdict;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::StreamId;
use headwater_plan::redundancy::summary;
use headwater_storage::hard_state::HardState;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Instant, sleep, timeout};

use crate::config::NodeConfig;
use crate::node::Context;
use headwater_host::watched_files::Watched;
use headwater_transport::{BulkStream, LocalHello, NodeId, ask_once};

/// Begins the header of the bulk connection. A JSON array of the stream ids in the store follows.
pub(crate) const REQUEST: &[u8] = b"headwater-repair 1 ";
/// Long enough for the peers to replace the leaders that this node had.
const GIVE_UP_AFTER: Duration = Duration::from_secs(15);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(7);
const RETRY: Duration = Duration::from_millis(500);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Answer {
    Granted,
    NotYet(String),
    Denied(String),
}

/// Asks the nodes in `--peers`, because an empty node can rejoin only through them. The error says why not.
pub(super) async fn obtain(config: &NodeConfig, state: &HardState, streams: Vec<u64>) -> Result<(), String> {
    let peers: Vec<_> = config.peers.iter().filter(|peer| peer.name != config.name).collect();
    if peers.is_empty() {
        return Err("it has no peers to copy from".to_owned());
    }
    let header = [REQUEST, json!(streams).to_string().as_bytes()].concat();
    let deadline = Instant::now() + GIVE_UP_AFTER;
    loop {
        let answers = join_all(peers.iter().map(|peer| ask(config, state, &peer.addr, &header))).await;
        let (mut not_yet, mut silent) = (None, Vec::new());
        for (peer, answer) in peers.iter().zip(answers) {
            match answer {
                Ok(Answer::Granted) => return Ok(()),
                Ok(Answer::Denied(why)) => return Err(why),
                Ok(Answer::NotYet(why)) => not_yet = Some(why),
                Err(error) => silent.push(format!("{} cannot be asked ({error:#})", peer.name)),
            }
        }
        if Instant::now() >= deadline {
            return Err(not_yet.into_iter().chain(silent).collect::<Vec<_>>().join("; "));
        }
        sleep(RETRY).await;
    }
}

async fn ask(config: &NodeConfig, state: &HardState, addr: &str, header: &[u8]) -> anyhow::Result<Answer> {
    // Without a cluster id: the peer would compare the end of this WAL with what it has seen, and ban the store.
    let hello =
        json!({"node_name": config.name, "node_id": state.node_incarnation, "format_level": config.format_level});
    let hello: LocalHello = serde_json::from_value(hello)?;
    let secret = config.cluster_secret.as_ref().map(Watched::now);
    let asked = ask_once(addr, &hello, secret.as_deref(), FormatLevel::STREAM_FEATURES, header);
    let answer = timeout(ANSWER_TIMEOUT, asked).await.context("no answer")??;
    serde_json::from_slice(&answer).context("no usable answer")
}

/// Answers a bulk connection whose header begins with [`REQUEST`].
pub(crate) async fn serve(context: Arc<Context>, from: NodeId, mut bulk: BulkStream) {
    let answer = match serde_json::from_slice::<Vec<u64>>(&bulk.header[REQUEST.len()..]) {
        Ok(streams) => answer(&context, from, &streams).await,
        Err(error) => Answer::Denied(format!("its request is malformed: {error}")),
    };
    let answer = serde_json::to_vec(&answer).expect("plain data");
    let _asks_again = timeout(ANSWER_TIMEOUT, bulk.stream.write_all(&answer)).await;
}

async fn answer(context: &Arc<Context>, from: NodeId, streams: &[u64]) -> Answer {
    let Some(name) = context.meta.read(|c| c.node_by_incarnation(from).map(|n| n.name.clone())) else {
        return Answer::NotYet("the catalog does not list this store as a member".to_owned());
    };
    context.repair.corrupt_peers.lock().insert(from);
    let mut check = match crate::admin::replace_check::check(context, name.as_str()).await {
        Ok(check) => check,
        Err(refusal) => return Answer::NotYet(refusal.message),
    };
    check.at_risk.retain(|risk| risk.held);
    if check.at_risk.iter().any(|risk| risk.permanent) {
        return Answer::Denied(summary(&check.at_risk));
    }
    if !check.at_risk.is_empty() {
        return Answer::NotYet(summary(&check.at_risk));
    }
    if check.up {
        return Answer::NotYet(format!("another process is running as {name}"));
    }
    // After a forced recovery of the catalog, such a directory may be an only copy.
    let is_unknown = |id: u64| context.meta.read(|c| matches!(c.verdict(StreamId::new(id), &name), Verdict::Unknown));
    match streams.iter().find(|id| is_unknown(**id)) {
        Some(id) => Answer::NotYet(format!("the catalog does not know the data in streams/{id}")),
        None => Answer::Granted,
    }
}
