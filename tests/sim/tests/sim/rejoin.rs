//! A member that may have lost what it confirmed, or has a new disk: as the node's own does (`stream/rejoin.rs`), it asks
//! the others where they stand, and the pure decision says whether it comes back as somebody new or all go on from what
//! is left. What the catalogue does for them is done here by the one who sees everything.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use headwater_core::ids::RaftNodeId;
use headwater_core::rejoin::{Next, Standing, decide};
use headwater_storage::disk::SimDisk;
use openraft::ChangeMembers;

use super::spawn;
use super::world::World;

/// How often the others are asked, in simulated milliseconds.
const ASK_EVERY_MS: u64 = 1000;

/// A member that is kept out of its group.
#[derive(Clone, Copy)]
pub(super) struct KeptOut {
    pub(super) standing: Standing,
    /// When it asks next; `None` once it goes on with all others, until there is a leader.
    pub(super) asks_at: Option<u64>,
}

impl World {
    /// Gives a node an empty disk and a new Raft id.
    pub(super) fn renew(&self, node: usize) {
        let mut nodes = self.nodes.lock();
        // Those of the founders are below 10.
        let new = nodes.iter().map(|n| n.raft_id).max().unwrap_or(0).max(10) + 1;
        let renewed = &mut nodes[node];
        (renewed.disk, renewed.raft_id, renewed.faulty) = (SimDisk::new(), new, false);
        (renewed.votes, renewed.forgot, renewed.kept_out) = (false, false, None);
        self.watch.disk_gone(node);
    }

    /// Whether the group's members are those that it is to have, and all vote.
    pub(super) fn has_its_members(&self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let nodes = self.nodes.lock();
        let wanted: BTreeSet<u64> = nodes.iter().map(|n| n.raft_id).collect();
        let members = nodes[leader].running.as_ref().map(|r| r.members());
        members.is_some_and(|m| !m.is_joint() && m.voters() == wanted && m.nodes == wanted)
    }

    /// How many others have no vote yet.
    fn without_vote_but(&self, node: usize) -> usize {
        self.nodes.lock().iter().enumerate().filter(|(other, n)| *other != node && !n.votes).count()
    }

    /// What node `asked` says of itself to node `by`, if it hears.
    fn standing(&self, asked: usize, by: usize) -> Option<Standing> {
        let nodes = self.nodes.lock();
        if !self.net.connects(asked, by) {
            return None;
        }
        let node = &nodes[asked];
        let leads = node.running.as_ref().is_some_and(|running| running.leads_a_majority());
        if let Some(kept_out) = node.kept_out.as_ref().filter(|_| !leads) {
            return Some(kept_out.standing.with_log(node.running.as_ref().map(|running| running.log_end())));
        }
        let running = node.running.as_ref()?;
        Some(if node.votes || running.members().voters().contains(&running.raft_id) {
            Standing::Sound { last: running.log_end(), repairing: false, leads: running.leads_a_majority() }
        } else {
            Standing::Rejoining
        })
    }

    /// Lets every member that is kept out ask, if it is time.
    pub(super) fn ask_for_those_kept_out(&self) {
        let now = self.now_ms();
        let count = self.nodes.lock().len();
        for node in 0..count {
            let (own, kept_out) = {
                let mut nodes = self.nodes.lock();
                let Some(kept_out) = &mut nodes[node].kept_out else { continue };
                if kept_out.asks_at.is_none_or(|at| at > now) {
                    continue;
                }
                kept_out.asks_at = Some(now + ASK_EVERY_MS);
                let standing = kept_out.standing;
                (nodes[node].raft_id, standing)
            };
            let id = |other: usize| RaftNodeId::new(self.nodes.lock()[other].raft_id);
            let others: BTreeMap<RaftNodeId, (usize, Option<Standing>)> = (0..count)
                .filter(|other| *other != node)
                .map(|other| (id(other), (other, self.standing(other, node))))
                .collect();
            let said = others.iter().map(|(id, (_, standing))| (*id, *standing)).collect();
            match decide(RaftNodeId::new(own), kept_out, kept_out != Standing::Rejoining, &said) {
                // The catalogue's rule: the others are a majority that votes.
                Next::Rejoin if self.without_vote_but(node) >= (count - 1) / 2 => {}
                Next::Rejoin => {
                    self.watch.happened(now, format_args!("node {node} comes back as somebody new"));
                    self.watch.count("rejoined");
                    self.renew(node);
                    self.nodes.lock()[node].due = Some(now);
                }
                Next::Resume { leader, .. } => {
                    self.watch.happened(now, format_args!("node {node} goes on with all others, {leader} first"));
                    self.watch.count("resumed");
                    self.watch.goes_on_from_what_is_left();
                    for (id, (other, standing)) in others {
                        match standing {
                            Some(Standing::Sound { .. } | Standing::MayHaveLost { .. }) => {
                                self.start_over(other, id == leader);
                            }
                            Some(Standing::Rejoining) => self.fetch_everything(other),
                            _ => {}
                        }
                    }
                    if kept_out == Standing::Rejoining {
                        self.fetch_everything(node);
                        continue;
                    }
                    let node = &mut self.nodes.lock()[node];
                    node.kept_out = Some(KeptOut { standing: kept_out, asks_at: None });
                    (node.stands, node.due) = (leader.get() == own, Some(now));
                }
                // Nobody leads here with fewer than most of all nodes.
                Next::RejoinWithout(_) | Next::Wait { .. } | Next::Stuck => {}
            }
        }
    }

    /// A member without a vote may hold more than the log that is gone on from. The node's own finds that out when its
    /// group's task dies of it again and again, and comes back as somebody new then; here it does so at once.
    fn fetch_everything(&self, node: usize) {
        self.net.down(node);
        if let Some(running) = self.nodes.lock()[node].running.take() {
            running.end();
        }
        self.renew(node);
        self.nodes.lock()[node].due = Some(self.now_ms());
    }

    /// A member that leads no majority starts anew on the same log, so that it assumes nothing of the others'.
    fn start_over(&self, node: usize, stands: bool) {
        let mut nodes = self.nodes.lock();
        let member = &mut nodes[node];
        let Some(running) = member.running.take_if(|running| !running.leads_a_majority()) else { return };
        // Its process goes on, with what it has in memory.
        running.wal.drive();
        running.wal.drive_sync();
        let failed = running.wal.failure().is_some();
        self.net.down(node);
        running.end();
        member.disk.kill();
        member.forgot |= failed;
        (member.stands, member.due) = (stands, Some(self.now_ms()));
    }

    /// There is a leader over what is left: whoever was kept out is as good as any other.
    pub(super) fn let_in(&self) {
        for node in self.nodes.lock().iter_mut() {
            let Some(running) = node.running.as_ref().filter(|running| running.has_leader()) else { continue };
            if !std::mem::replace(&mut node.stands, true) {
                running.raft.runtime_config().elect(true);
            }
            (node.kept_out, node.forgot) = (None, false);
        }
    }
}

/// Brings the members of the group to what they are to be, one after the other: learner first, then a voter in the place
/// of one that is gone.
pub(super) fn keep_members(world: &Arc<World>) {
    let world = Arc::clone(world);
    spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_millis(300)).await;
            if world.has_its_members() {
                continue;
            }
            let Some(leader) = world.leader() else { continue };
            let found = world.nodes.lock()[leader].running.as_ref().map(|r| (r.raft.clone(), r.members()));
            let Some((raft, members)) = found else { continue };
            let wanted: BTreeSet<u64> = world.nodes.lock().iter().map(|n| n.raft_id).collect();
            let voters = members.voters();
            let limit = Duration::from_secs(5);
            // Any of these may fail with the leader; then the next one is asked.
            if let Some(new) = wanted.difference(&members.nodes).next() {
                let _tried =
                    tokio::time::timeout(limit, raft.add_learner(*new, openraft::EmptyNode::new(), true)).await;
                continue;
            }
            let change = match (wanted.difference(&voters).next(), voters.difference(&wanted).next()) {
                (Some(new), Some(old)) if !members.is_joint() => {
                    let voters = voters.iter().copied().filter(|id| id != old).chain([*new]).collect();
                    ChangeMembers::ReplaceAllVoters(voters)
                }
                _ if members.is_joint() || voters != wanted => ChangeMembers::ReplaceAllVoters(wanted),
                _ => ChangeMembers::RemoveNodes(members.nodes.difference(&wanted).copied().collect()),
            };
            let _tried = tokio::time::timeout(limit, raft.change_membership(change, false)).await;
        }
    });
}
