//! Classifies a group by comparing what its replicas report with what the catalog expects.

use headwater_admin::observed::failed;
use headwater_admin::quorum::{in_newest_term, majority};
use headwater_admin::safety::Acting;
use headwater_admin::wire::{CatalogueRole, Durability, NodeReport};
use headwater_admin::{config, qualified_name};
use headwater_core::catalog::StreamEntry;
use headwater_core::ids::StreamId;
use headwater_protocol::api::dead_letters::FROM_KEY;
use serde::{Deserialize, Serialize};

use super::kind::Kind;
use super::sample::{Brief, LeaderBrief};

/// Most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Status {
    Unavailable,
    Damaged,
    Degraded,
    Recovering,
    Changing,
    Healthy,
}

/// What the catalog expects of a group.
#[derive(Clone)]
pub(super) struct Group {
    pub(super) id: u64,
    /// `None` for the catalog, as is `target`.
    pub(super) stream: Option<StreamId>,
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) takes_dead_letters: bool,
    pub(super) members: Vec<Member>,
    pub(super) target: Option<(Durability, Acting)>,
    pub(super) is_moving: bool,
    /// The commit index in the previous survey. A replica that has not received it yet is lagging.
    pub(super) committed_before: u64,
}

#[derive(Clone)]
pub(super) struct Member {
    pub(super) node: String,
    votes: bool,
}

impl Group {
    pub(super) fn of_stream(entry: &StreamEntry) -> Self {
        let members =
            entry.members().map(|each| Member { node: each.node.to_string(), votes: entry.votes(each.raft_id) });
        let members: Vec<Member> = members.collect();
        let acting = Acting { storage: config::storage(&entry.config), replicas: entry.wanted_replicas() };
        Self {
            id: entry.group.get(),
            stream: Some(entry.id),
            name: qualified_name(&entry.key.account, &entry.key.name),
            kind: Kind::of(&entry.key.name),
            takes_dead_letters: entry.config["metadata"][FROM_KEY].is_string(),
            is_moving: members.len() != acting.replicas || members.iter().any(|member| !member.votes),
            members,
            // An implied sync mode may also be `always`: see `Durability::target`.
            target: (!config::has_implied_sync_mode(&entry.config))
                .then(|| (Durability::from_config(&entry.config), acting)),
            committed_before: 0,
        }
    }

    pub(super) fn of_catalog<'a>(nodes: impl Iterator<Item = &'a NodeReport>) -> Self {
        let member =
            |node: &NodeReport| Member { node: node.name.clone(), votes: node.catalogue == CatalogueRole::Voter };
        Self {
            id: crate::meta::GROUP.get(),
            stream: None,
            name: "Catalog".to_owned(),
            kind: Kind::Stream,
            takes_dead_letters: false,
            members: nodes.map(member).collect(),
            target: None,
            is_moving: false,
            committed_before: 0,
        }
    }

    /// The status, and the leader with its position in `members`. `briefs` has one entry for each member.
    pub(super) fn assess(&self, briefs: &[Option<Brief>]) -> (Status, Option<(usize, LeaderBrief)>) {
        let reported = || briefs.iter().flatten();
        let is_running = |brief: &Option<Brief>| brief.is_some_and(|brief| !failed(brief.phase));
        let voters = || self.members.iter().zip(briefs).filter(|(member, _)| member.votes);
        let has_quorum = voters().filter(|(_, brief)| is_running(brief)).count() >= majority(voters().count());
        let placed = briefs.iter().enumerate().filter_map(|(at, brief)| Some((at, brief.as_ref()?)));
        let mut newest = in_newest_term(placed, |(_, brief)| brief.term);
        let leader = newest.find_map(|(at, brief)| Some((at, brief.leader?))).filter(|_| has_quorum);
        // A sample taken during a leadership transfer finds no leader, although publishes are only delayed. It differs
        // from an outage in that every replica is running and there was a working leader moments ago.
        let is_between_leaders = briefs.iter().all(is_running)
            && reported().any(|brief| brief.heard_leader)
            && !reported().any(|brief| brief.leads_without_quorum);
        let status = match leader {
            None if !is_between_leaders => Status::Unavailable,
            _ if reported().any(|brief| brief.has_losses) => Status::Damaged,
            Some((_, leader)) if leader.cannot_copy || !briefs.iter().all(is_running) => Status::Degraded,
            Some((_, leader)) if leader.has_blocked_letters => Status::Degraded,
            _ if reported().any(|brief| !brief.phase.serves()) => Status::Recovering,
            _ if reported().any(|brief| self.is_lagging(brief)) => Status::Degraded,
            Some((_, leader)) if self.is_moving || self.changes_durability(&leader) => Status::Changing,
            None => Status::Changing,
            Some(_) => Status::Healthy,
        };
        (status, leader)
    }

    pub(super) fn is_lagging(&self, brief: &Brief) -> bool {
        brief.phase.serves() && brief.accepted < self.committed_before
    }

    pub(super) fn changes_durability(&self, leader: &LeaderBrief) -> bool {
        self.target.is_some_and(|(target, acting)| leader.durability.is_none_or(|now| !acting.same(now, target)))
    }
}

#[cfg(test)]
mod tests {
    use headwater_admin::ReplicaPhase;

    use super::*;

    const FOLLOWER: Brief = Brief {
        group: 1,
        term: 2,
        phase: ReplicaPhase::Recovered,
        accepted: 5,
        has_losses: false,
        heard_leader: true,
        leads_without_quorum: false,
        leader: None,
    };
    const SILENT: Brief = Brief { heard_leader: false, ..FOLLOWER };

    fn status(briefs: [Option<Brief>; 3]) -> Status {
        let members = ["n1", "n2", "n3"].map(|node| Member { node: node.to_owned(), votes: true }).to_vec();
        Group { members, ..Group::of_catalog(std::iter::empty()) }.assess(&briefs).0
    }

    #[test]
    fn a_group_between_two_leaders_is_changing() {
        assert!(status([Some(SILENT), Some(FOLLOWER), Some(FOLLOWER)]) == Status::Changing);
    }

    #[test]
    fn a_group_whose_leader_has_crashed_is_unavailable_at_once() {
        assert!(status([None, Some(FOLLOWER), Some(FOLLOWER)]) == Status::Unavailable);
    }

    #[test]
    fn a_group_that_cannot_elect_a_leader_is_unavailable() {
        assert!(status([Some(SILENT); 3]) == Status::Unavailable);
    }

    #[test]
    fn a_group_whose_leader_gets_no_answers_is_unavailable() {
        let leader = Brief { leads_without_quorum: true, ..SILENT };
        assert!(status([Some(leader), Some(FOLLOWER), Some(FOLLOWER)]) == Status::Unavailable);
    }
}
