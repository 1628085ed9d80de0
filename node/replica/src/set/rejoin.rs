//! Quarantine: what a replica does when it is corrupt, or may have lost acknowledged entries.
//!
//! Raft assumes that a member never forgets what it has acknowledged. Such a replica must therefore not vote under its
//! old Raft id (I-9, ADR 5). It stays out of its group and polls its peers for their [`Standing`], which says whether
//! each is healthy and where its log ends. [`headwater_core::rejoin`] then picks one of these:
//!
//! - *Rejoin*, if the healthy peers form a quorum. That quorum overlaps every one that committed an entry, so one of
//!   them holds it. The replica gets a new id from the catalog, discards its files, and catches up as a learner. A
//!   replica that is only a learner needs just a leader to rejoin. During a membership change, a voter waits until a
//!   leader has kept its quorum without it.
//! - *Resume*, if the healthy peers are no quorum, every peer has answered, none still leads a quorum, and no replica
//!   is quarantined as corrupt. All replicas restart with the logs and ids that they have, and only the one with the
//!   *longest* log (by term, then index) may campaign. At most a suffix of the stream is lost. If that one is lost
//!   before its election, the quarantine begins again (see `driver::resumed`).
//!   An in-memory stream gets a new group instead (see `in_memory`).
//! - *Refill*, if the replica is corrupt and its only peer has every commit (see `refill`).
//! - Otherwise the replica waits, and its status says why.
//!
//! A restart does not end the quarantine for a possible loss, because a flag on disk records it. The files are
//! discarded only after the catalog has the new id or that flag is set, so no crash lets the old id vote as if it still
//! had its log.

use std::time::Duration;

use headwater_core::catalog::{CatalogCommand, CatalogResponse, StreamEntry};
use headwater_core::ids::{RaftNodeId, StreamId};
use headwater_core::rejoin::poll::{Poll, Quarantined, Step};
use headwater_core::rejoin::{Next, Resumption, Standing, confirm_resume};
use headwater_raft::Members;
use headwater_raft::force_recovery::last_members;
use headwater_storage::replica_file::ReplicaFile;
use tokio::time::Instant;

use super::{has_offer, in_memory};
use crate::Replicas;
use crate::driver::Recovery;
use crate::env::{PEER_TIMEOUT, encode_numbers};
use crate::ports::{PeerMessage, PeerRequest, PortError};

const POLL: Duration = Duration::from_secs(1);

/// How a quarantine ended.
pub(super) enum Release {
    /// The catalog has a new id for the replica.
    NewMember,
    /// The replica continues with its log as it is. Only `leader`, which has the longest log, may campaign.
    Resume { leader: RaftNodeId, resumption: Resumption },
    /// The corrupt replica may discard its data and keep its id.
    Refill,
    /// The stream was closed, or the node stops.
    Cancelled,
}

pub(super) struct Quarantine<'a> {
    pub(super) set: &'a Replicas,
    pub(super) recovery: &'a Recovery,
    pub(super) entry: &'a StreamEntry,
    pub(super) own: RaftNodeId,
}

impl Quarantine<'_> {
    /// Polls the peers until the quarantine ends. `standing` says why it began.
    pub(super) async fn run(self, standing: Standing) -> Release {
        let Self { set, entry, own, .. } = self;
        let (env, stream) = (&set.env, &entry.key.name);
        let votes_by_log = self.votes_by_log().await;
        let (began, mut logged, mut leaderless_since) = (Instant::now(), None, None::<Instant>);
        while set.is_known(entry.id) && !env.stopping.is_cancelled() {
            let (is_catalog_current, current) = (env.catalog.is_current(), env.entry(entry.id));
            let votes_by_catalog = current.as_ref().is_none_or(|entry| entry.votes(own));
            let quarantined = Quarantined { id: own, standing, votes_by_log, votes_by_catalog };
            *self.recovery.quarantine.lock() = Some((own, quarantined.reported()));
            // The catalog no longer lists this id: the replica has a new one, or has been removed.
            if let Some(current) = current.as_ref().filter(|entry| entry.members().all(|member| member.raft_id != own))
            {
                // The files are kept if the new group starts from them.
                if current.regrouped.is_none_or(|regrouped| regrouped.source != own) {
                    self.remove_member_file().await;
                }
                // An in-memory learner may come to hold the only copy, so its peers must be told of its log.
                *self.recovery.quarantine.lock() = (!env.is_in_memory()).then_some((own, Standing::Rejoining));
                set.report_waiting(entry.id, None);
                return Release::NewMember;
            }
            // Members may have left or been replaced since the quarantine began, and those would never answer.
            let latest = Quarantine { set, recovery: self.recovery, entry: current.as_ref().unwrap_or(entry), own };
            let (absent, others) = (began.elapsed(), in_memory::ask_standings(env, latest.entry, own).await);
            // A change may also have begun while the others were asked.
            let members_change =
                latest.entry.members_change(own) || env.entry(entry.id).is_some_and(|now| now.members_change(own));
            let (is_in_memory, format_level) = (env.is_in_memory(), env.catalog.format_level());
            let poll = Poll {
                own: quarantined,
                others,
                absent,
                members_change,
                is_catalog_current,
                is_in_memory,
                format_level,
            };
            let (why, next) = (quarantined.why(), poll.next());
            if logged != Some((next.clone(), is_catalog_current)) {
                let others = &poll.others;
                tracing::info!(stream, ?why, ?others, ?next, is_catalog_current, "this replica is quarantined");
                latest.show(why, &next, is_catalog_current);
                logged = Some((next.clone(), is_catalog_current));
            }
            leaderless_since =
                matches!(next, Next::Resume { .. }).then(|| leaderless_since.unwrap_or_else(Instant::now));
            let step = poll.step(&next, leaderless_since.map_or(Duration::ZERO, |since| since.elapsed()));
            if let Some(release) = self.take(step, why, &latest).await {
                return release;
            }
            env.pause(POLL).await;
        }
        Release::Cancelled
    }

    /// Carries out `step`, which may end the quarantine. `latest` has the current members.
    async fn take(&self, step: Step, why: Standing, latest: &Quarantine<'_>) -> Option<Release> {
        let Self { set, entry, own, .. } = *self;
        let (env, stream) = (&set.env, &entry.key.name);
        match step {
            Step::Wait => {}
            Step::AskForNewId => self.ask_for_new_id().await,
            Step::LeaveGroup(leader) => match latest.leave_group(leader).await {
                Ok(()) => self.ask_for_new_id().await,
                Err(error) => tracing::info!(stream, %error, "the leader has not removed this learner yet"),
            },
            Step::Regroup(leader) => {
                // One round of answers may mix moments before and after an entry was copied.
                let others = in_memory::ask_standings(env, latest.entry, own).await;
                let longest = confirm_resume(own, why, &others, leader)?;
                in_memory::regroup(env, latest.entry, leader, longest).await;
            }
            Step::Resume(leader) => {
                latest.restart_others(leader);
                // A link delivers in order, so a peer that answers this has handled the restart request.
                let others = env.ask_standings(latest.entry, own).await;
                let longest = confirm_resume(own, why, &others, leader)?;
                tracing::warn!(stream, longest = %leader, "there is no quorum to rejoin: resuming from the longest log");
                // Peers still see this replica as quarantined, because its log proves nothing until there is a leader.
                return Some(Release::Resume { leader, resumption: Resumption::new(longest, &others, env.host.now()) });
            }
            Step::AskForRefill => {
                let stopped = set.get(entry.id).filter(|replica| replica.spec().raft_id == own);
                let applied = stopped.map(|replica| replica.0.read(|machine| machine.state().applied()));
                return has_offer(env, latest.entry, own, applied.unwrap_or_default()).await.then_some(Release::Refill);
            }
        }
        None
    }

    /// Whether the replica's log or checkpoint makes it a voter. The catalog learns of a promotion only later.
    /// A member that has lost its in-memory copy cannot tell, so it assumes that it votes.
    async fn votes_by_log(&self) -> bool {
        let members = logged_members(self.set, self.entry.id).await;
        members.map_or(self.set.env.is_in_memory(), |members| members.voters().contains(&self.own))
    }

    async fn ask_for_new_id(&self) {
        let (env, stream) = (&self.set.env, &self.entry.key.name);
        let (from, to) = (self.own, env.random_id());
        let command = CatalogCommand::RejoinReplica { id: self.entry.id, node: env.node.name.clone(), from, to };
        match env.catalog.propose(command).await {
            Ok(CatalogResponse::Refused(why)) => {
                tracing::info!(stream, %why, "the catalog has not assigned a new Raft id yet")
            }
            Ok(_) => tracing::warn!(stream, %from, %to, "rejoining as a new member"),
            Err(error) => tracing::debug!(stream, %error, "the catalog has not assigned a new Raft id yet"),
        }
    }

    /// Asks `leader` to remove this learner.
    async fn leave_group(&self, leader: RaftNodeId) -> Result<(), PortError> {
        let leader =
            self.entry.members().find(|member| member.raft_id == leader).ok_or("the leader is not a member")?;
        let (node, body) = (self.entry.node_of(leader), encode_numbers([self.entry.id.get(), self.own.get()]));
        self.set.env.request(node, PeerRequest::RemoveLearner, body, PEER_TIMEOUT).await.map(drop)
    }

    /// Explains the wait in the replica's status. A corrupt replica keeps its status, which already names the
    /// corruption.
    fn show(&self, why: Standing, next: &Next, is_catalog_current: bool) {
        let entry = self.entry;
        if why == Standing::Damaged {
            return;
        }
        let waits = match next {
            Next::Wait { silent } if silent.is_empty() => "waits for its leader to keep a quorum without it".to_owned(),
            Next::Wait { silent } => {
                let of = |id: &RaftNodeId| entry.members().find(|replica| replica.raft_id == *id);
                let names: Vec<&str> = silent.iter().filter_map(of).map(|replica| replica.node.as_str()).collect();
                format!("waits to hear from {}", names.join(" and "))
            }
            Next::Stuck => "most replicas are unhealthy, and a corrupt one may have the longest log".to_owned(),
            _ if !is_catalog_current => "waits for the catalog to catch up".to_owned(),
            Next::Rejoin | Next::RejoinWithout(_) => "rejoins as a new member".to_owned(),
            Next::Resume { .. } if self.set.env.is_in_memory() => {
                "moves to a new group with all other replicas".to_owned()
            }
            Next::Resume { .. } => "resuming with all other replicas".to_owned(),
        };
        match self.set.get(entry.id) {
            Some(replica) => {
                let why = format!("it may have lost acknowledged entries; {waits}");
                replica.0.turn(|machine, _| machine.show_quarantined(&why));
            }
            None => self.set.report_waiting(entry.id, Some(format!("its copy was in memory; {waits}"))),
        }
    }

    /// Removes the member file, which names the owner of the replica's files. The remaining files then belong to no
    /// member, and are deleted when the new member opens.
    async fn remove_member_file(&self) {
        let stream = self.entry.id;
        let removed = self.set.env.blocking(move |env| ReplicaFile::remove(&*env.disk, &env.node.store_dir, stream));
        if let Err(error) = removed.await {
            tracing::warn!(%stream, %error, "the former member's file could not be removed");
        }
    }

    /// Tells all peers to restart their Raft tasks, so that they forget how far this log had reached. Only `leader` is
    /// eligible to campaign afterwards.
    fn restart_others(&self, leader: RaftNodeId) {
        for member in self.entry.members() {
            // Every peer is included: a quarantined one may have resumed already, and one whose promotion is unfinished
            // may lead. A peer that is down misses the message, but restarts anyway.
            if member.raft_id != self.own {
                let body = [&self.entry.id.get().to_le_bytes()[..], &[u8::from(member.raft_id == leader)]].concat();
                self.set.env.send(self.entry.node_of(member), PeerMessage::StartOver, body.into());
            }
        }
    }
}

/// The newest membership in the log or checkpoint of the stream's replica, which may have stopped.
pub(super) async fn logged_members(set: &Replicas, stream: StreamId) -> Option<Members> {
    let replica = set.get(stream)?;
    let group = replica.spec().group;
    let (applied, persisted) = replica.0.read(|machine| (machine.head().members, machine.flush().persisted()));
    Some(set.env.blocking(move |env| last_members(&env.wal, group, persisted)).await.unwrap_or(applied))
}
