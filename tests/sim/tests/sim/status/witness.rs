//! Records how each process ended and which replicas that put at risk, which is the truth that reports are held to.
//!
//! It also checks I-15: a replica is neither quarantined nor rejoins after a crash that its mode lets it survive.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::anyhow;
use headwater_admin::{RecoveryCause, ReplicaPhase};
use headwater_core::durability::SyncMode;
use headwater_core::ids::{RaftNodeId, StreamId};
use headwater_core::stream::StreamState;
use headwater_replica::{Replica, ReplicaSpec};
use parking_lot::{Mutex, MutexGuard};

use super::promise::sync_mode;
use crate::machine::Node;
use crate::stream::Stream;
use crate::world::{Crash, World, name_of};

#[derive(Default)]
pub(crate) struct Witness(Mutex<Facts>);

#[derive(Default)]
pub(super) struct Facts {
    pub(super) hosts: BTreeMap<usize, HostFacts>,
    pub(super) streams: BTreeMap<StreamId, StreamFacts>,
}

#[derive(Default)]
pub(super) struct HostFacts {
    /// The causes that its process can give. A process that ends while it starts may have recorded that start or not.
    pub(super) causes: Vec<RecoveryCause>,
    pub(super) down_at_ms: u64,
    /// Whether its disk has ever failed, or has been damaged or replaced.
    pub(super) is_harmed: bool,
    /// Whether its node has the name of a former one. Its first recoveries are repairs, as those of a replaced store are.
    pub(super) reuses_name: bool,
}

#[derive(Default)]
pub(super) struct StreamFacts {
    pub(super) members: BTreeMap<RaftNodeId, Member>,
    /// The hosts on which one of its files was damaged.
    corrupted: BTreeSet<usize>,
    /// Whether the faults have ever exposed a majority while a replica was at risk.
    pub(super) may_have_lost: bool,
    /// The first sequences of the losses that each host's replica has reported.
    reported: BTreeMap<usize, BTreeSet<u64>>,
    /// Those whose disk was lost before any other replica reported them.
    pub(super) excused: BTreeSet<u64>,
    /// The desired sync mode at each log index.
    desired: BTreeMap<u64, SyncMode>,
}

pub(super) struct Member {
    pub(super) host: usize,
    /// The weakest mode that it has used since it last finished a switch.
    mode: SyncMode,
    has_tightened: bool,
    /// Its mode at a crash that can lose entries in that mode.
    at_risk: Option<SyncMode>,
    pub(super) has_restarted: bool,
    is_open: bool,
    /// It has been `Failed` since it was last healthy.
    has_failed: bool,
}

impl Facts {
    fn member(&mut self, host: usize, spec: &ReplicaSpec) -> &mut Member {
        let mode = SyncMode::Always;
        let new = Member {
            host,
            mode,
            has_tightened: false,
            at_risk: None,
            has_restarted: false,
            is_open: false,
            has_failed: false,
        };
        self.streams.entry(spec.stream).or_default().members.entry(spec.raft_id).or_insert(new)
    }

    /// The host may have lost what it acknowledged in `mode` or a weaker one.
    fn expose(&mut self, world: &World, host: usize, mode: SyncMode) {
        for (id, facts) in &mut self.streams {
            for member in facts.members.values_mut().filter(|member| member.host == host) {
                if member.mode >= mode {
                    member.at_risk = member.at_risk.max(Some(member.mode));
                } else if member.has_tightened {
                    world.journal.count("crashed-after-tightening", 1);
                }
            }
            world.stream(*id).inspect(|stream| facts.note_exposure(stream));
        }
    }

    /// Whether the member is a voter of a pair that corruption or a disk fault has hit. It keeps its id when it discards
    /// its files, and is then quarantined.
    fn may_be_refilled(&self, stream: &Stream, host: usize, spec: &ReplicaSpec) -> bool {
        let (entry, Some(facts)) = (stream.entry(), self.streams.get(&stream.id)) else { return false };
        let is_harmed = self.hosts.get(&host).is_some_and(|host| host.is_harmed);
        let has_failed = facts.members.get(&spec.raft_id).is_some_and(|member| member.has_failed);
        entry.members().filter(|member| entry.votes(member.raft_id)).count() == 2
            && (facts.corrupted.contains(&host) || (is_harmed && has_failed))
    }

    /// Whether anything explains the repair of the host's replica.
    pub(super) fn may_need_repair(&self, world: &World, stream: Option<&Stream>, host: usize) -> bool {
        let is_harmed = self.hosts.get(&host).is_some_and(|host| host.is_harmed);
        let (is_faulty, is_damaged) = condition(world, host);
        // A learner that holds entries of a lost suffix has to start over.
        let may_have_diverged = stream.is_some_and(|stream| stream.audit.lock().history.has_lost());
        let facts = stream.and_then(|stream| self.streams.get(&stream.id));
        let may_be_corrupt = facts.is_some_and(|facts| facts.corrupted.contains(&host));
        is_harmed || is_faulty || is_damaged || may_have_diverged || may_be_corrupt
    }
}

impl StreamFacts {
    fn note_exposure(&mut self, stream: &Stream) {
        let exposed = stream.audit.lock().history.exposed;
        self.may_have_lost |= exposed.is_some() && self.members.values().any(|member| member.at_risk >= exposed);
    }

    fn forget_host(&mut self, host: usize) {
        self.members.retain(|_, member| member.host != host);
    }

    fn lose_reports(&mut self, host: usize) {
        let lost = self.reported.remove(&host).unwrap_or_default();
        let others = || self.members.values().filter_map(|member| self.reported.get(&member.host));
        self.excused.extend(lost.into_iter().filter(|first| !others().any(|reported| reported.contains(first))));
    }
}

/// Whether the host's disk is faulty, and whether its store is damaged.
fn condition(world: &World, host: usize) -> (bool, bool) {
    let state = world.host(host);
    (state.is_faulty, state.is_damaged)
}

impl Witness {
    pub(super) fn facts(&self) -> MutexGuard<'_, Facts> {
        self.0.lock()
    }

    pub(crate) fn on_applied(&self, host: usize, spec: &ReplicaSpec, state: &StreamState) {
        let (mut facts, index) = (self.facts(), state.applied().index.get());
        let desired = &mut facts.streams.entry(spec.stream).or_default().desired;
        desired.insert(index, state.durability().desired().sync);
        // The member may have reached the previous index by a snapshot, and adopted a mode that this entry ends.
        let previous = desired.get(&index.saturating_sub(1)).copied().unwrap_or(SyncMode::Always);
        let member = facts.member(host, spec);
        member.mode = member.mode.max(previous).max(state.durability().effective(spec.raft_id).sync);
    }

    pub(crate) fn on_opened(&self, world: &World, host: usize, replica: &Replica) {
        let (spec, report, (_, is_damaged)) = (replica.spec(), replica.report(), condition(world, host));
        let mut facts = self.facts();
        if is_damaged {
            facts.expose(world, host, SyncMode::Interval);
        }
        let is_refilled = world.stream(spec.stream).is_some_and(|stream| facts.may_be_refilled(&stream, host, spec));
        let member = facts.member(host, spec);
        let is_quarantined = report.phase == ReplicaPhase::Quarantined;
        let unexplained = (is_quarantined && member.at_risk.is_none() && !is_refilled).then_some(member.mode);
        (member.mode, member.is_open) = (member.mode.max(sync_mode(report.effective)), true);
        world.journal.count("quarantined", is_quarantined.into());
        if let Some(mode) = unexplained {
            let name = &spec.name;
            world.journal.check(Err(anyhow!("{name}: n{host} is quarantined, although it had switched to {mode}")));
        }
        let members = &mut facts.streams.entry(spec.stream).or_default().members;
        members.retain(|id, member| member.host != host || *id == spec.raft_id);
    }

    /// The member `from` asks for a new id.
    pub(crate) fn on_rejoin(&self, world: &World, host: usize, stream: StreamId, from: RaftNodeId) {
        let (facts, Some(stream)) = (self.facts(), world.stream(stream)) else { return };
        let member = facts.streams.get(&stream.id).and_then(|facts| facts.members.get(&from));
        if member.is_none_or(|member| member.at_risk.is_none()) && !facts.may_need_repair(world, Some(&stream), host) {
            world.journal.check(Err(anyhow!("{}: n{host} rejoins, although it has lost nothing", stream.name)));
        }
    }

    /// A host has crashed. `node` is its process, unless it was down already.
    pub(crate) fn on_down(&self, world: &World, host: usize, node: Option<&Node>, how: Crash, was_faulty: bool) {
        use RecoveryCause::{CleanStop, Crash as Killed, PowerLoss};
        let had_started = node.is_some_and(|node| node.parts().is_some());
        let is_clean = world.has_stopped_cleanly(host) && (!had_started || node.is_some_and(Node::is_stopping));
        // A mode that arrives in a snapshot passes no entry.
        for replica in node.map(Node::replicas).unwrap_or_default() {
            let mode = replica.read(|view| view.state.durability().effective(replica.spec().raft_id).sync);
            let mut facts = self.facts();
            let member = facts.member(host, replica.spec());
            member.mode = member.mode.max(mode);
        }
        let mut facts = self.facts();
        let known = facts.hosts.entry(host).or_default();
        known.is_harmed |= was_faulty;
        known.down_at_ms = world.now_ms();
        // A failed fsync counts as a power loss, and its record outlasts a start that fails.
        let may_lack_synced = was_faulty || (!had_started && known.causes.contains(&PowerLoss));
        known.causes = match how {
            _ if is_clean => vec![CleanStop],
            Crash::Power => vec![PowerLoss],
            Crash::Kill if node.is_none() && !known.causes.contains(&Killed) => vec![PowerLoss],
            Crash::Kill => vec![Killed],
        };
        if may_lack_synced {
            known.causes.push(PowerLoss);
        }
        let members = facts.streams.values_mut().flat_map(|facts| facts.members.values_mut());
        members.filter(|member| member.host == host).for_each(|member| member.has_restarted |= member.is_open);
        if was_faulty || (!is_clean && how == Crash::Power) {
            facts.expose(world, host, SyncMode::Interval);
        } else if !is_clean {
            facts.expose(world, host, SyncMode::NoWait);
        }
    }

    /// An administrator has accepted whatever a forced recovery loses, so no report of it is due.
    pub(crate) fn on_loss_accepted(&self, stream: StreamId) {
        self.facts().streams.entry(stream).or_default().excused.insert(0);
    }

    /// A file of the host's replica was damaged on purpose.
    pub(crate) fn on_corrupted(&self, host: usize, stream: StreamId) {
        self.facts().streams.entry(stream).or_default().corrupted.insert(host);
    }

    pub(crate) fn is_corrupted(&self, stream: StreamId) -> bool {
        self.facts().streams.get(&stream).is_some_and(|facts| !facts.corrupted.is_empty())
    }

    pub(crate) fn on_wiped(&self, host: usize) {
        let mut facts = self.facts();
        facts.hosts.entry(host).or_default().is_harmed = true;
        for facts in facts.streams.values_mut() {
            facts.forget_host(host);
            facts.lose_reports(host);
        }
    }

    /// A new node is about to start.
    pub(crate) fn on_added(&self, host: usize, reuses_name: bool) {
        self.facts().hosts.insert(host, HostFacts { reuses_name, ..HostFacts::default() });
    }

    /// A node has left the cluster, so the others must have its loss reports.
    pub(crate) fn on_removed(&self, host: usize) {
        for facts in self.facts().streams.values_mut() {
            facts.forget_host(host);
            facts.reported.remove(&host);
        }
    }

    /// Follows the replicas' switches and loss reports.
    pub(crate) fn sample(&self, world: &World) {
        let mut all = self.facts();
        for host in world.hosts() {
            let (is_faulty, is_damaged) = condition(world, host);
            all.hosts.entry(host).or_default().is_harmed |= is_faulty || is_damaged;
        }
        for stream in world.streams() {
            let facts = all.streams.entry(stream.id).or_default();
            facts.note_exposure(&stream);
            for host in world.hosts() {
                match stream.replica(host) {
                    Some(replica) => sample_replica(facts, &stream, host, &replica),
                    None if !facts.members.values().any(|member| member.host == host) => {}
                    None => {
                        let is_placed = stream.entry().replica_on(name_of(host).as_str()).is_some();
                        if !is_placed && world.is_member(host) {
                            facts.forget_host(host);
                        }
                    }
                }
                if condition(world, host).1 {
                    facts.lose_reports(host);
                }
            }
        }
    }
}

fn sample_replica(facts: &mut StreamFacts, stream: &Stream, host: usize, replica: &Replica) {
    let id = replica.spec().raft_id;
    if !stream.audit.lock().history.told_losses.is_empty() {
        facts.reported.entry(host).or_default().extend(replica.report().losses.iter().map(|loss| loss.first_seq));
    }
    let Some(member) = facts.members.get_mut(&id) else { return };
    if replica.is_stopped() {
        member.has_failed |= replica.report().phase == ReplicaPhase::Failed;
    } else if member.has_failed && replica.is_healthy() {
        member.has_failed = false;
    }
    if replica.read(|view| view.state.durability().effective(id).sync) < member.mode && replica.is_healthy() {
        // As for `DurabilityInSync`, a switch is finished once the replica itself says so.
        let mode = sync_mode(replica.report().effective);
        if mode < member.mode {
            (member.mode, member.has_tightened, member.at_risk) = (mode, true, None);
        }
    }
}
