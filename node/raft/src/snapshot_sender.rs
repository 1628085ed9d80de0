//! The leader's attempts to send one member a snapshot.
//!
//! openraft reads a snapshot, passes it here, and repeats both until that succeeds. A transfer may have to wait long
//! for its *turn*: for a link to the member's node, and for the transfers of other streams. Pinning the log meanwhile
//! would let a node that is down fill the WAL, and without a pin the snapshot becomes outdated. So the first call drops
//! its snapshot, waits for the turn, pins the log and fails. The next sends a snapshot that was read under the pin.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use headwater_core::backoff::Backoff;
use headwater_core::codec::SharedReader;
use headwater_core::ids::{GroupId, NodeId, RaftNodeId};
use headwater_transport::NodeTransport;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::sleep;

use super::codec;
use super::log_pins::TransferPin;
use super::member_state::MemberState;
use super::transfer::{self, Connection, Direction, Header, Outgoing, Throttle};
use super::transfers::Transfers;
use super::types::{GroupKind, SnapshotHead, Vote};

const LINK_POLL: Duration = Duration::from_millis(200);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(3));

struct Turn {
    node: NodeId,
    _permit: Option<OwnedSemaphorePermit>,
    _pin: TransferPin,
}

/// What lasts from one of openraft's calls to the next.
pub(super) struct Attempts {
    turn: Option<Turn>,
    backoff: Backoff,
}

impl Default for Attempts {
    fn default() -> Self {
        Self { turn: None, backoff: BACKOFF }
    }
}

/// Sends snapshots of `group` to its member `target`.
pub(super) struct SnapshotSender<'a> {
    pub(super) transport: &'a NodeTransport,
    pub(super) transfers: &'a Transfers,
    pub(super) shared: &'a MemberState,
    pub(super) kind: GroupKind,
    pub(super) group: GroupId,
    pub(super) target: RaftNodeId,
    /// Finds the target's node in the catalog.
    pub(super) node: &'a (dyn Fn() -> Option<NodeId> + Sync),
}

impl SnapshotSender<'_> {
    /// Returns the member's vote once it has the snapshot, or `None` once it is time for a call with a new one.
    pub(super) async fn send(
        &self,
        attempts: &mut Attempts,
        vote: Vote,
        head: SnapshotHead,
        body: Box<dyn Outgoing>,
    ) -> Option<Vote> {
        if let Some(turn) = attempts.turn.take() {
            match self.attempt(turn.node, vote, head, body).await {
                Ok(vote) => {
                    self.transfers.pins.installed(self.group, self.target);
                    self.transfers.counters.lock().sent += 1;
                    self.shared.failed_transfers.clear(Direction::To(self.target));
                    return Some(vote);
                }
                Err(error) => self.report(turn.node, &error),
            }
            drop(turn);
            sleep(attempts.backoff.advance()).await;
        } else {
            drop(body);
        }
        attempts.turn = Some(self.wait_for_turn().await);
        None
    }

    /// The catalog is small and its node cannot work without it, so it neither waits for streams nor is throttled.
    fn is_limited(&self) -> bool {
        self.kind == GroupKind::Stream
    }

    async fn wait_for_turn(&self) -> Turn {
        loop {
            if let Some(node) = (self.node)().filter(|node| self.transport.is_up(*node)) {
                let permit = if self.is_limited() { Some(self.transfers.permit(node).await) } else { None };
                if self.transport.is_up(node) {
                    return Turn { node, _permit: permit, _pin: self.transfers.pins.pin(self.group, self.target) };
                }
            }
            sleep(LINK_POLL).await;
        }
    }

    async fn attempt(&self, node: NodeId, vote: Vote, head: SnapshotHead, body: Box<dyn Outgoing>) -> io::Result<Vote> {
        let level = self.transport.peers().iter().find(|peer| peer.node() == node).map(|peer| peer.format_level);
        let level = level.ok_or_else(|| io::Error::new(io::ErrorKind::NotConnected, "no link to the node"))?;
        let (files, vote) = (body.files(), (vote.leader_id().term, vote.leader_id().voted_for, vote.is_committed()));
        let header = Header::new((self.group, self.target), vote, head, &files, level);
        let encoded = header.encode()?;
        let mut connection = Connection::new(self.transport.open_bulk(node, encoded).await?, header.is_paged());
        header.write_files(&mut connection, &files).await?;
        let unlimited = Throttle::default();
        let throttle = if self.is_limited() { &self.transfers.throttle } else { &unlimited };
        let on_sent = |bytes: u64| self.transfers.counters.lock().sent_bytes += bytes;
        transfer::send(&mut connection, &files, Arc::from(body), throttle, on_sent).await?;
        let vote = connection.read_vote(&files).await?;
        codec::read_vote(&mut SharedReader::new(Bytes::copy_from_slice(&vote))).map_err(io::Error::other)
    }

    fn report(&self, node: NodeId, error: &io::Error) {
        self.shared.failed_transfers.record(Direction::To(self.target), error);
        if let Some(unlogged) = self.transfers.send_failed(node) {
            let (group, to) = (self.group, node.get());
            tracing::warn!(%group, to, %error, unlogged, "cannot send a snapshot; retrying");
        }
    }
}
