//! Whether a node accepts a link from a peer.
//!
//! Raft is safe only if no member forgets a vote or an acknowledged entry. A store that was restored from an older
//! copy, or whose WAL lost fsynced records, may have done so without knowing it. Its peers can often tell, so they
//! check it in the handshake, before it can vote.
//!
//! An *incarnation* is the random Raft id of one store. A *boot epoch* is a number that grows with each start on that
//! store.

use thiserror::Error;

use crate::ban::Ban;
use crate::catalog::{Catalog, CatalogRefusal, NodeName};
use crate::format_level::FormatLevel;
use crate::ids::RaftNodeId;

/// What a peer reports about itself in the handshake.
#[derive(Clone, Copy, Debug)]
pub struct Applicant<'a> {
    pub name: &'a str,
    pub incarnation: RaftNodeId,
    /// `None` for an empty store.
    pub cluster_id: Option<&'a str>,
    pub format_level: FormatLevel,
    pub boot_epoch: u64,
    /// The epoch of its previous boot, according to its store.
    pub last_boot_epoch: Option<u64>,
    /// Segment and offset at which its WAL ended when it started; the offset is `u64::MAX` in a sealed segment. `None`
    /// for a WAL without records.
    pub wal_end: Option<(u64, u64)>,
}

/// What the deciding node knows.
#[derive(Clone, Copy, Debug)]
pub struct LocalView<'a> {
    pub name: &'a str,
    pub cluster_id: Option<&'a str>,
    pub catalog: &'a Catalog,
    /// An administrator has declared the applicant lost.
    pub is_declared_lost: bool,
    /// How far the applicant last reported its WAL to be fsynced. It is kept only in memory, so a node that has
    /// restarted since cannot make this check.
    pub wal_synced: Option<WalSynced>,
}

/// How far a node's WAL was synced in one of its boots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalSynced {
    pub boot_epoch: u64,
    pub segment: u64,
    pub offset: u64,
}

/// Why a peer is not admitted. Only a ban is permanent.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Rejection {
    #[error("{0}")]
    Banned(Ban),
    #[error("two nodes are called {0:?}")]
    SameName(String),
    #[error(transparent)]
    LevelTooLow(#[from] LevelTooLow),
    #[error("the two nodes belong to different clusters, {theirs} and {ours}")]
    OtherCluster { ours: String, theirs: String },
}

/// A node cannot read the formats that the cluster uses.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "the cluster uses format level {level}, but node {node} supports at most level {supported}: start that node with a \
     newer headwater, and without a lower --format-level"
)]
pub struct LevelTooLow {
    pub node: String,
    pub supported: FormatLevel,
    pub level: FormatLevel,
}

/// Checks a peer before it can vote: a store that has forgotten a vote could cast it twice.
pub fn admit(local: &LocalView<'_>, peer: &Applicant<'_>) -> Result<(), Rejection> {
    // A lost node would vote in groups that have continued without it.
    if local.is_declared_lost {
        return Err(Rejection::Banned(CatalogRefusal::NodeLost.into()));
    }
    if peer.name == local.name {
        return Err(Rejection::SameName(peer.name.to_owned()));
    }
    let level = local.catalog.format_level();
    if peer.format_level < level {
        return Err(LevelTooLow { node: peer.name.to_owned(), supported: peer.format_level, level }.into());
    }
    // A node with an empty store has no vote yet. It is checked when it asks to join.
    let Some(theirs) = peer.cluster_id else { return Ok(()) };
    if let Some(ours) = local.cluster_id.filter(|ours| *ours != theirs) {
        return Err(Rejection::OtherCluster { ours: ours.to_owned(), theirs: theirs.to_owned() });
    }
    let admitted =
        local.catalog.admits(&NodeName::new(peer.name), peer.incarnation, peer.boot_epoch, peer.last_boot_epoch);
    let ban = admitted.err().map(Ban::from).or_else(|| lost_records(local.wal_synced?, peer));
    ban.map_or(Ok(()), |ban| Err(Rejection::Banned(ban)))
}

/// Bans a peer that has restarted with a WAL that ends before the position that it had reported as fsynced. Within one
/// boot the two cannot be compared, because `wal_end` dates from the start.
fn lost_records(seen: WalSynced, peer: &Applicant<'_>) -> Option<Ban> {
    let (end, synced) = (peer.wal_end.unwrap_or((0, 0)), (seen.segment, seen.offset));
    let at = |(segment, offset): (u64, u64)| match offset {
        u64::MAX => format!("the end of segment {segment}"),
        _ => format!("byte {offset} of segment {segment}"),
    };
    (peer.boot_epoch != seen.boot_epoch && end < synced).then(|| {
        Ban::Quarantined(format!(
            "its WAL ends at {}, and was synced up to {}: it was restored from an older copy, or has lost records",
            at(end),
            at(synced)
        ))
    })
}
