//! A member receives one snapshot, and installs it unless its log already covers it. `transfer` describes the protocol.
//!
//! The snapshot is *staged*, written and fsynced in a separate directory, before openraft sees it. A failure or crash
//! before the install leaves the replica's files as they were, and the leader sends a snapshot again.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use headwater_core::ids::GroupId;
use headwater_storage::blocks::passes;
use headwater_storage::disk::Disk;
use headwater_transport::Socket;
use openraft::raft::{AppendEntriesRequest, AppendError};
use tokio_util::sync::CancellationToken;

use super::codec;
use super::machine::SnapshotBody;
use super::member::Member;
use super::transfer::{self, Connection, Direction, FileEntry, Header, Moved, Reuse, Staged, Staging};
use super::types::*;

/// Serves the transfer that `header` has opened, and records its outcome.
pub(super) async fn receive(member: &Member, disk: Arc<dyn Disk>, header: Header, socket: Socket) -> io::Result<()> {
    let superseded = CancellationToken::new();
    std::mem::replace(&mut *member.incoming.newest.lock(), superseded.clone()).cancel();
    let received = serve(member, disk, header, socket, superseded.clone()).await;
    match &received {
        Ok(()) => member.shared.failed_transfers.clear(Direction::FromLeader),
        // The newer transfer has an outcome of its own. Closing the member cancels a transfer too.
        Err(error) if superseded.is_cancelled() && !member.shared.is_removed() => {
            tracing::debug!(%error, "a snapshot transfer was superseded");
            return Ok(());
        }
        Err(error) => {
            member.shared.failed_transfers.record(Direction::FromLeader, error);
            member.net.transfers.counters.lock().receive_failures += 1;
        }
    }
    received
}

async fn serve(
    member: &Member,
    disk: Arc<dyn Disk>,
    mut header: Header,
    socket: Socket,
    superseded: CancellationToken,
) -> io::Result<()> {
    let mut connection = Connection::new(socket, header.is_paged()).watching_disk(&member.shared.liveness);
    let files = header.read_files(&mut connection).await?;
    let (term, node, committed) = header.vote;
    let vote = if committed { Vote::new_committed(term, node) } else { Vote::new(term, node) };
    let offer = Offer { member, group: header.group, vote, head: header.head(), files, superseded };
    // The last transfer may still be installing. If it hangs, the leader's retries must not pile up behind it.
    let turn = transfer::unless_superseded(&offer.superseded, async { Ok(member.incoming.turn.lock().await) });
    let mut reuse = connection.keep_alive(turn).await?;
    if member.shared.is_removed() {
        return Err(io::Error::other("the member has been closed"));
    }
    let vote = if let Some(vote) = offer.decline().await? {
        drop(reuse);
        transfer::want_nothing(&mut connection).await?;
        vote
    } else {
        member.replica.receiving(Some((0, 0)));
        let installed = match offer.stage(&mut connection, disk, &mut reuse).await {
            Ok(staged) => connection.keep_alive(offer.install(staged, &mut reuse)).await,
            Err(error) => Err(error),
        };
        member.replica.receiving(None);
        drop(reuse);
        installed?
    };
    let mut answer = BytesMut::new();
    codec::put_vote(&mut answer, &vote);
    connection.answer(&answer).await
}

/// The snapshot that a leader wants to send to `member`.
struct Offer<'a> {
    member: &'a Member,
    group: GroupId,
    vote: Vote,
    head: SnapshotHead,
    files: Vec<FileEntry>,
    superseded: CancellationToken,
}

impl Offer<'_> {
    /// The vote to answer with, if the member does not want the snapshot. Either the sender is deposed, or the member's
    /// log already contains the entry at which the snapshot ends. It then also learns that this entry is committed.
    ///
    /// A leader that has lost answers does not know how far a follower is. Installing a snapshot that the follower has
    /// already passed would move openraft's record of its progress backwards.
    async fn decline(&self) -> io::Result<Option<Vote>> {
        let (vote, at) = (self.vote, Some(to_log_id(self.head.at)));
        self.member.check_history(&vote, at).map_err(io::Error::other)?;
        self.member.shared.record_leader_request();
        let request = AppendEntriesRequest { vote, prev_log_id: at, entries: Vec::new(), leader_commit: at };
        Ok(match self.member.raft.append_entries(request).await {
            Ok(Ok(_)) => Some(vote),
            // The sender takes any vote that is not above its own as a completed install.
            Ok(Err(AppendError::HigherVote(higher))) if higher > vote => Some(higher),
            Ok(Err(_)) | Err(_) => None,
        })
    }

    async fn stage(&self, connection: &mut Connection, disk: Arc<dyn Disk>, reuse: &mut Reuse) -> io::Result<Staged> {
        let Member { replica, incoming, .. } = self.member;
        let (staging, own) = (Staging { disk, dir: incoming.staging.clone() }, incoming.own_files.clone());
        let on_progress = |done: u64, total: u64| replica.receiving(Some((done, total)));
        let received =
            transfer::receive(connection, &self.files, staging.clone(), own, reuse, &self.superseded, on_progress);
        let (staged, Moved { received, reused }) = match received.await {
            Err(error) if passes(&error) => {
                // The error is transient, such as a full disk, and the staged files may be the cause. Abandoning them
                // lets the replica delete them when it is reopened. That call fails harmlessly if none has arrived.
                let _nothing = staging.run(Staging::abandon).await;
                replica.cannot_stage(&error);
                return Err(error);
            }
            received => received?,
        };
        replica.fetched(received);
        tracing::info!(group = %self.group, received, reused, "snapshot received");
        Ok(staged)
    }

    /// Returns the member's vote.
    async fn install(&self, staged: Staged, reuse: &mut Reuse) -> io::Result<Vote> {
        // Delayed appends may have arrived during the transfer.
        if let Some(vote) = self.decline().await? {
            return Ok(vote);
        }
        let head = &self.head;
        let snapshot = openraft::storage::Snapshot {
            meta: SnapshotMeta { last_log_id: Some(to_log_id(head.at)), last_membership: to_stored(&head.members) },
            snapshot: SnapshotBody::Staged(staged),
        };
        let installed = self.member.raft.install_full_snapshot(self.vote, snapshot).await.map_err(io::Error::other)?;
        // openraft also returns `Ok` for a snapshot that it ignored, for example one from a deposed leader.
        if self.member.replica.snapshot().is_some_and(|now| now.at == head.at) {
            reuse.installed(&self.files);
        }
        Ok(installed.vote)
    }
}
