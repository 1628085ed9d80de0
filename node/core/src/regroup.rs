//! Forced recovery of a Raft group that has permanently lost its majority ("regrouping").
//!
//! Raft cannot change its membership without a quorum, so an administrator names the surviving replicas, and the group
//! restarts from one of them. [`decide`] chooses that replica, or refuses the request. It chooses the most up-to-date
//! log (by last term, then index), which contains every committed entry that any of the named survivors holds. Entries
//! that only the other replicas had are gone: they are a suffix of what was acknowledged.
//!
//! `node/server/src/cluster/regroup.rs` carries out the recovery, and keeps a lost member that returns from disturbing
//! the group.

use thiserror::Error;

use crate::catalog::{NodeName, StreamEntry};
use crate::ids::{LogIndex, LogPosition, RaftNodeId};
use crate::rejoin::Standing;

/// One member of the group to recover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its node.
    pub node: NodeName,
    /// Its Raft id.
    pub raft_id: RaftNodeId,
    /// Whether its node is connected.
    pub is_up: bool,
    /// Its reported condition. `None` if its node has not answered, or has no replica to report on.
    pub standing: Option<Standing>,
}

/// An administrator's recovery request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Order {
    /// The surviving nodes to recover from.
    pub named: Vec<NodeName>,
    /// Recover from a named node even if another member answers and has a more up-to-date log. This is the request's
    /// `force`, which applies only to streams.
    pub less_will_do: bool,
    /// Members that are not named are removed permanently, and must be down. Set for the catalog's Raft group, which
    /// keeps its group id: a running member would continue with a catalog of its own.
    pub shuts_out: bool,
}

/// Why a forced recovery is refused.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RegroupRefusal {
    /// A majority is healthy, so the group needs no forced recovery.
    #[error("a majority of the group answers: {0}")]
    MajorityAnswers(Names),
    /// The request names no node.
    #[error("no voter to recover from is named; list the surviving nodes in --voters")]
    NobodyNamed,
    /// A named node is not a member of the group.
    #[error("{0} has no replica in this group")]
    NotAMember(NodeName),
    /// A named node did not answer.
    #[error("{0} does not answer, or its replica has stopped")]
    Silent(NodeName),
    /// A node that would be removed permanently is running.
    #[error("{0} is up: name it too, or stop it")]
    StillUp(NodeName),
    /// A named node has only a learner, which had not caught up.
    #[error("{0} has no replica to recover from: it is a new member that had not caught up")]
    Empty(NodeName),
    /// A named node's replica is damaged.
    #[error("the replica on {0} is damaged")]
    Damaged(NodeName),
    /// A node that is not named has a more up-to-date log.
    #[error("{node} also answers and has a newer Raft log, which ends at entry {} of term {}", last.index, last.term)]
    OtherHasMore {
        /// Its node.
        node: NodeName,
        /// The end of its log.
        last: LogPosition,
    },
}

/// Node names, formatted for messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names(pub Vec<NodeName>);

impl std::fmt::Display for Names {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and "))
    }
}

/// Returns the member to recover from and the end of its log: the named member with the most up-to-date log.
///
/// # Errors
/// [`RegroupRefusal`], after which the caller must change nothing.
pub fn decide(members: &[Member], order: &Order) -> Result<(RaftNodeId, LogPosition), RegroupRefusal> {
    // Quarantined replicas do not count toward the majority: they wait for the lost ones, and cannot resume on their
    // own.
    let is_healthy = |member: &&Member| matches!(member.standing, Some(Standing::Sound { .. }));
    let answering: Vec<NodeName> = members.iter().filter(is_healthy).map(|member| member.node.clone()).collect();
    if answering.len() > members.len() / 2 {
        return Err(RegroupRefusal::MajorityAnswers(Names(answering)));
    }
    let mut best: Option<(LogPosition, RaftNodeId)> = None;
    for name in &order.named {
        let member = members.iter().find(|member| member.node == *name);
        let member = member.ok_or_else(|| RegroupRefusal::NotAMember(name.clone()))?;
        match member.standing {
            None => return Err(RegroupRefusal::Silent(name.clone())),
            Some(Standing::Damaged) => return Err(RegroupRefusal::Damaged(name.clone())),
            Some(Standing::Rejoining) => return Err(RegroupRefusal::Empty(name.clone())),
            Some(Standing::Sound { last, .. } | Standing::MayHaveLost { last }) => {
                best = best.max(Some((last, member.raft_id)));
            }
        }
    }
    let (best, source) = best.ok_or(RegroupRefusal::NobodyNamed)?;
    for member in members.iter().filter(|member| !order.named.contains(&member.node)) {
        if order.shuts_out && member.is_up {
            return Err(RegroupRefusal::StillUp(member.node.clone()));
        }
        if let Some(Standing::Sound { last, .. } | Standing::MayHaveLost { last }) = member.standing
            && last > best
            && !order.less_will_do
        {
            return Err(RegroupRefusal::OtherHasMore { node: member.node.clone(), last });
        }
    }
    Ok((source, best))
}

/// Checks that a stream may be recovered from the replica on `source`, whose log ends at `last`.
///
/// # Errors
/// The replica of a pair has an empty log while it waits to be refilled. Its peer has the only copy, which the recovery
/// would discard.
#[doc(hidden)]
pub fn check_source(stream: &StreamEntry, source: &NodeName, last: LogPosition) -> Result<(), RegroupRefusal> {
    let is_pair = stream.members().filter(|member| stream.votes(member.raft_id)).count() == 2;
    if is_pair && !stream.is_in_memory() && last.index.get() == 0 {
        return Err(RegroupRefusal::Empty(source.clone()));
    }
    Ok(())
}

/// What the chosen member knows about the entries that it may lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Known {
    /// The end of its log.
    pub last: LogPosition,
    /// The highest entry that it knows to be committed. It can be beyond `last`, because a leader may announce a commit
    /// index that the member has not reached.
    pub committed: LogIndex,
    /// Milliseconds since it last heard from a leader or, if it is the leader, from a majority. `None` if it has not
    /// since it started.
    pub heard_ms: Option<u64>,
}

impl Known {
    /// Entries that are known to be committed, and that it does not have.
    pub fn missing(&self) -> u64 {
        self.committed.get().saturating_sub(self.last.index.get())
    }

    /// Describes the possible loss for an administrator.
    pub fn may_be_lost(&self) -> String {
        let newest = match self.heard_ms {
            Some(ms) => format!(
                "what others acknowledged in the last {:.1} s, when it heard nothing from the group",
                ms as f64 / 1e3
            ),
            None => "what was acknowledged without it: it has heard nothing from the group since it started".to_owned(),
        };
        match self.missing() {
            0 => newest,
            1 => format!("at least the last entry that was acknowledged, and {newest}"),
            n => format!("at least the last {n} entries that were acknowledged, and {newest}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Term;

    fn at(term: u64, index: u64) -> LogPosition {
        LogPosition { term: Term::new(term), index: LogIndex::new(index) }
    }

    fn healthy(term: u64, index: u64) -> Option<Standing> {
        Some(Standing::Sound { last: at(term, index), repairing: false, leads: false })
    }

    fn lost(term: u64, index: u64) -> Option<Standing> {
        Some(Standing::MayHaveLost { last: at(term, index) })
    }

    fn name(n: usize) -> NodeName {
        NodeName::new(format!("n{n}"))
    }

    fn ask(standings: &[Option<Standing>], named: &[usize], less: bool) -> Result<u64, RegroupRefusal> {
        let member = |(n, standing): (usize, &Option<Standing>)| Member {
            node: name(n),
            raft_id: RaftNodeId::new(n as u64),
            is_up: standing.is_some(),
            standing: *standing,
        };
        let members: Vec<Member> = (1..).zip(standings).map(member).collect();
        let named: Vec<NodeName> = named.iter().map(|n| name(*n)).collect();
        let order = Order { named, less_will_do: less, shuts_out: false };
        decide(&members, &order).map(|(source, _)| source.get())
    }

    #[test]
    fn with_a_majority_there_is_nothing_to_do() {
        let two = [healthy(1, 5), healthy(1, 9), None];
        assert_eq!(ask(&two, &[1], true), Err(RegroupRefusal::MajorityAnswers(Names(vec![name(1), name(2)]))));
        let text = ask(&two, &[1], true).unwrap_err().to_string();
        assert_eq!(text, "a majority of the group answers: n1 and n2");
        // A majority of two needs both members, and a majority of four needs three.
        assert_eq!(ask(&[healthy(1, 5), None], &[1], false), Ok(1));
        assert_eq!(ask(&[healthy(1, 5), healthy(1, 5), None, None], &[1, 2], false), Ok(2));
        // Two quarantined replicas that wait for the third cannot resume on their own.
        assert_eq!(ask(&[lost(1, 5), lost(1, 9), None], &[1, 2], false), Ok(2));
        assert_eq!(ask(&[lost(1, 5), healthy(1, 3), None], &[1, 2], false), Ok(1));
    }

    #[test]
    fn the_named_member_with_the_newest_log_is_chosen() {
        assert_eq!(ask(&[healthy(3, 90), None, None], &[1], false), Ok(1));
        let five = [healthy(3, 90), healthy(4, 2), None, None, None];
        assert_eq!(ask(&five, &[1, 2], false), Ok(2), "a later term beats a longer log");
        let more = RegroupRefusal::OtherHasMore { node: name(2), last: at(4, 2) };
        assert_eq!(ask(&five, &[1], false), Err(more));
        assert_eq!(ask(&five, &[1], true), Ok(1), "an administrator may force it");
        assert_eq!(ask(&five, &[2], false), Ok(2), "the other has less");
    }

    #[test]
    fn every_named_node_must_have_a_usable_replica() {
        let two = [healthy(3, 90), None, None];
        assert_eq!(ask(&two, &[], false), Err(RegroupRefusal::NobodyNamed));
        assert_eq!(ask(&two, &[4], true), Err(RegroupRefusal::NotAMember(name(4))));
        assert_eq!(ask(&two, &[1, 2], true), Err(RegroupRefusal::Silent(name(2))));
        assert_eq!(ask(&[Some(Standing::Damaged), None, None], &[1], true), Err(RegroupRefusal::Damaged(name(1))));
        assert_eq!(ask(&[Some(Standing::Rejoining), None, None], &[1], true), Err(RegroupRefusal::Empty(name(1))));
    }

    #[test]
    fn a_node_that_is_removed_permanently_must_be_down() {
        let member = |n: usize, standing: Option<Standing>| Member {
            node: name(n),
            raft_id: RaftNodeId::new(n as u64),
            is_up: n < 3,
            standing,
        };
        let members = [member(1, healthy(3, 90)), member(2, None), member(3, None)];
        let order = |shuts_out| Order { named: vec![name(1)], less_will_do: false, shuts_out };
        assert_eq!(decide(&members, &order(true)), Err(RegroupRefusal::StillUp(name(2))));
        assert_eq!(decide(&members, &order(false)), Ok((RaftNodeId::new(1), at(3, 90))));
    }

    #[test]
    fn the_loss_is_described_as_far_as_it_is_known() {
        let known = |last: u64, heard_ms: Option<u64>| {
            Known { last: at(3, last), committed: LogIndex::new(90), heard_ms }.may_be_lost()
        };
        assert_eq!(
            known(90, Some(2_340)),
            "what others acknowledged in the last 2.3 s, when it heard nothing from the group"
        );
        assert!(known(80, Some(1)).starts_with("at least the last 10 entries that were acknowledged, and what others"));
        assert!(known(95, None).contains("since it started"));
    }
}
