//! Self-repair: a node with a corrupt WAL or catalog checkpoint sets its store aside and rejoins empty (ADR 20).
//!
//! That is safe only if everything in the store has a healthy quorum on other nodes, so the node first asks its peers
//! for permission. `admin::node::repairs` answers for a running node. One peer's permission is enough, because that
//! peer checks every Raft group. The empty store gets a new node id, so the votes that are lost with the old one cannot
//! be cast twice.
//!
//! Setting a store aside renames its parts, and the hard state (the node's identity file) last. After a crash in
//! between, the next start finds the renamed parts, refuses to open the store, and asks again.

use std::fmt::Debug;
use std::time::Duration;

use anyhow::{Context as _, bail};
use futures::future::join_all;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::StreamId;
use headwater_core::space::FLOOR_BYTES;
use headwater_host::watched_files::Watched;
use headwater_storage::hard_state::{HardState, lock_store};
use headwater_storage::set_aside::set_aside;
use headwater_storage::wal_volume;
use headwater_transport::{LocalHello, ask_once};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use crate::config::{NodeConfig, PeerTlsSettings};
use crate::runtime::Machine;

/// The prefix of a repair request, which is the header of a bulk connection. A JSON array of the stream ids in the
/// store follows.
pub(crate) const REQUEST: &[u8] = b"headwater-repair 1 ";

/// Long enough for the peers to replace the leaders that this node had.
const PERMISSION_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(7);

const RETRY: Duration = Duration::from_millis(500);

/// A peer's answer. The node asks again after `NotYet`, until [`PERMISSION_TIMEOUT`], and gives up after `Denied`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Answer {
    Granted,
    NotYet(String),
    Denied(String),
}

/// Whether this process kept the store that it found.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoreOrigin {
    AsFound,
    /// A corrupt store was set aside, and this one started empty.
    Repaired,
}

/// What a new WAL grows to, which is eleven segments of 64 MiB, and the floor of free space.
const WAL_VOLUME_BYTES_MIN: u64 = (704 << 20) + FLOOR_BYTES;

/// Why the node may not discard its store.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotPermitted {
    #[error("it has no peers to copy from")]
    NoPeers,
    #[error("{0}")]
    Denied(String),
    #[error("{}", .0.join("; "))]
    TimedOut(Vec<String>),
}

/// Empties the store that failed to open with `corruption`, or returns an error that states the remedy.
pub(crate) async fn run(machine: &dyn Machine, config: &NodeConfig, corruption: &anyhow::Error) -> anyhow::Result<()> {
    let (disk, store) = (machine.disk(), &config.store_dir);
    let _lock = lock_store(&*disk, store)?;
    let _volume_lock = config.wal_dir.as_ref().map(|volume| lock_store(&*disk, volume)).transpose()?;
    let state = HardState::load(&*disk, store)?.context("the hard state has disappeared")?;
    if super::corruption::may_be_partial_copy(&*disk, store, corruption)? {
        bail!(
            "{corruption:#}. If the store is being copied, let that finish. Otherwise start the node again, and it \
             tries to repair itself"
        );
    }
    tracing::error!(error = format!("{corruption:#}"), "the store is corrupt: checking that its data exists elsewhere");
    if let Err(why) = ask_permission(config, &state, super::corruption::stream_ids(&*disk, store)?).await {
        bail!(
            "{corruption:#}. The node cannot repair itself: {why}. Its data is kept, and it checks again at every start. \
             Start any nodes that are down, or restore the damaged file. To give up this node's data instead, run \
             `kubectl headwater replace {} --accept-loss`, or outside Kubernetes move {}{} away",
            config.name,
            store.display(),
            config.wal_dir.as_ref().map_or_else(String::new, |volume| format!(" and the WAL in {}", volume.display()))
        );
    }
    let reserve = config.min_free_space.unwrap_or(FLOOR_BYTES);
    let mut deleted = Vec::new();
    if let Some(volume) = &config.wal_dir {
        let is_deleted = wal_volume::set_aside(&*disk, volume, state.node_incarnation, WAL_VOLUME_BYTES_MIN)
            .with_context(|| format!("--wal-dir {}: the corrupt store's WAL cannot be set aside", volume.display()))?;
        deleted.extend(is_deleted.then_some("wal"));
    }
    deleted.extend(
        set_aside(&*disk, store, state.node_incarnation, reserve)
            .with_context(|| format!("--store-dir {}: the corrupt store cannot be set aside", store.display()))?,
    );
    if !deleted.is_empty() {
        tracing::warn!(?deleted, "the volume cannot hold two copies: parts of the corrupt store were deleted");
    }
    tracing::warn!(old_node_id = state.node_incarnation, "the corrupt store was set aside: rejoining empty");
    Ok(())
}

/// Asks for permission to discard the store. Only the seeds (the peers named in the configuration) are asked, because
/// an empty node can rejoin only through them.
async fn ask_permission(config: &NodeConfig, state: &HardState, streams: Vec<StreamId>) -> Result<(), NotPermitted> {
    let peers: Vec<_> = config.seeds().into_iter().filter(|peer| peer.name != config.name).collect();
    if peers.is_empty() {
        return Err(NotPermitted::NoPeers);
    }
    let header = [REQUEST, json!(streams).to_string().as_bytes()].concat();
    let deadline = Instant::now() + PERMISSION_TIMEOUT;
    loop {
        let answers = join_all(peers.iter().map(|peer| ask(config, state, &peer.addr, &header))).await;
        let (mut not_yet, mut silent) = (None, Vec::new());
        for (peer, answer) in peers.iter().zip(answers) {
            match answer {
                Ok(Answer::Granted) => return Ok(()),
                Ok(Answer::Denied(why)) => return Err(NotPermitted::Denied(why)),
                Ok(Answer::NotYet(why)) => not_yet = Some(why),
                Err(error) => silent.push(format!("{} cannot be asked ({error:#})", peer.name)),
            }
        }
        if Instant::now() >= deadline {
            return Err(NotPermitted::TimedOut(not_yet.into_iter().chain(silent).collect()));
        }
        sleep(RETRY).await;
    }
}

async fn ask(config: &NodeConfig, state: &HardState, addr: &str, header: &[u8]) -> anyhow::Result<Answer> {
    // The hello has no cluster id. With one, the peer would compare the end of this WAL with what it remembers, and ban
    // the store.
    let hello =
        json!({"node_name": config.name, "node_id": state.node_incarnation, "format_level": config.format_level});
    let hello: LocalHello = serde_json::from_value(hello)?;
    let secret = config.cluster_secret.as_ref().map(Watched::now);
    let asked = ask_once(
        addr,
        &hello,
        secret.as_deref(),
        config.peer_tls.as_ref().map(PeerTlsSettings::now),
        FormatLevel::STREAM_FEATURES,
        header,
    );
    let answer = timeout(ANSWER_TIMEOUT, asked).await.context("no answer")??;
    serde_json::from_slice(&answer).context("no usable answer")
}
