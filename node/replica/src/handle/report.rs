//! What a replica reports to the admin API.

use std::collections::BTreeSet;

use headwater_admin::ReplicaPhase;
use headwater_admin::ReplicaRole;
use headwater_admin::wire;
use headwater_admin::wire::replay::{Replay, ReplayDetails};
use headwater_core::ids::{Generation, LogIndex, RaftNodeId};
use headwater_core::recovery::Phase;
use headwater_core::watermark::Watermarks;
use headwater_protocol::rfc3339::ApiTime;
use headwater_raft::{GroupState, Role};
use tokio::time::Instant;

use crate::machine::{LOCAL_TERM, Log, Machine, NO_MEMORY_FOR_LETTERS};
use crate::{Replica, report};

const OVERDUE: &str =
    "acknowledgements wait for fsync: the disk is too slow for the sync interval (seen in the last 5 s)";

impl Replica {
    pub fn watermarks(&self) -> Watermarks {
        let group = self.raft_state();
        self.0.read(|machine| self.watermarks_of(machine, group.as_ref()))
    }

    /// The positions that entries have reached in the log and in the store. Reads the lowest first, so that none
    /// appears to overtake the next. A wrong order is reported as it is.
    fn watermarks_of(&self, machine: &Machine, group: Option<&GroupState>) -> Watermarks {
        let (persisted, store, applied) = (machine.flush().persisted(), machine.store_progress(), machine.applied());
        let stored = store.stored;
        let Some(group) = group else {
            // The store is written and synced in place of a log.
            return Watermarks {
                purged: persisted,
                persisted,
                stored,
                applied,
                committed: applied,
                accepted: applied,
                synced: if machine.is_in_memory { stored } else { store.synced },
                written: stored,
            };
        };
        let (wal, id) = (&self.0.env.wal, self.spec().group);
        let log = wal.watermarks(id);
        let purged = wal.group(id).and_then(|log| log.purged).unwrap_or_default().index;
        // Purged entries count as synced, and so does an installed snapshot.
        let floor = purged.max(machine.flush().installed_at().unwrap_or_default());
        let at = |index: Option<LogIndex>| index.unwrap_or_default().max(floor);
        let accepted = at(log.accepted);
        // Raft's figure lags behind apply, and a leader may announce more than this replica holds.
        let committed = group.committed.max(applied).min(accepted);
        // An entry in memory never becomes more durable than it is when it is accepted.
        let (synced, written) =
            if machine.is_in_memory { (accepted, accepted) } else { (at(log.synced), at(log.written)) };
        Watermarks { purged, persisted, stored, applied, committed, accepted, synced, written }
    }

    /// The last recovery and the stream's counts, for `GET /v1/recovery`.
    pub fn details(&self) -> wire::ReplicaDetails {
        let contents = self.read(|view| wire::Contents {
            messages: view.state.messages(),
            bytes: view.state.bytes(),
            consumers: view.state.consumers().len() as u64,
        });
        wire::ReplicaDetails {
            last_recovery: self.0.recovery.recorder.lock().last(),
            contents: Some(contents),
            ..Default::default()
        }
    }

    /// What a crash would replay, and how far a recovery has come, for `GET /v1/recovery`.
    #[doc(hidden)]
    pub fn replay_details(&self) -> ReplayDetails {
        let (recovery, id) = (&self.0.recovery, self.spec().stream.get());
        let last = recovery.recorder.lock().last();
        let previous_recovery_at = last.and_then(|last| recovery.histories.previous_start(id, &last));
        if self.is_stopped() {
            return ReplayDetails { previous_recovery_at, ..ReplayDetails::default() };
        }
        let rate = recovery.histories.get(id).and_then(|history| history.replay_bytes_per_second);
        self.0.read(|machine| {
            let (flush, latch, now) = (machine.flush(), &machine.health().phase, Instant::now());
            let meter = recovery.meter.lock();
            let progress = meter.transfer_progress(now).or_else(|| match latch.phase() {
                // Raft replays what it knows to be committed while it starts, which is still the first phase.
                Phase::LoadingSnapshot | Phase::ReplayingLog | Phase::CatchingUp => {
                    meter.log_progress(machine.applied(), latch.target(), now)
                }
                _ => None,
            });
            let replay = Replay::new(flush.replay_bytes(), flush.max_replay_bytes, rate);
            let replay = Some(if machine.is_in_memory { Replay::IN_MEMORY } else { replay });
            let created = machine.is_in_memory.then(|| ApiTime::from_ns(machine.state().created().get()));
            ReplayDetails { replay, progress, previous_recovery_at, created }
        })
    }

    /// This replica's entry in `GET /v1/recovery`.
    pub fn report(&self) -> wire::GroupReport {
        let group = self.raft_state();
        self.0.read(|machine| self.report_of(machine, group.as_ref()))
    }

    fn report_of(&self, machine: &Machine, group: Option<&GroupState>) -> wire::GroupReport {
        let (spec, env, state, health) = (self.spec(), &self.0.env, machine.state(), machine.health());
        let marks = self.watermarks_of(machine, group);
        if !self.is_stopped()
            && let Err(violation) = marks.check()
        {
            // The order (I-4) keeps the log from being purged past the checkpoint, so a violation must be visible.
            tracing::error!(stream = spec.name, %violation, "watermarks out of order");
        }
        let modes = state.durability();
        let effective = |mode| report::durability(machine.effective(mode));
        let name = |id: RaftNodeId| env.peers.name_of(id).unwrap_or_else(|| id.to_string());
        let voters = group.map_or_else(|| BTreeSet::from([spec.raft_id]), |group| group.members.voters());
        let voter = |&id: &RaftNodeId| {
            let known = modes.replicas().get(&id);
            wire::Voter {
                node: name(id),
                node_id: env.node_of(id).get(),
                effective: effective(modes.effective(id)),
                generation: known.map_or(modes.generation(), |known| known.generation).get(),
                granted: known.and_then(|known| known.granted).map(Generation::get),
            }
        };
        let (phase, why) = match (report::phase(health.phase.phase()), health.corruption_loss(state)) {
            ((ReplicaPhase::Recovered, _), Some(why)) => (ReplicaPhase::Damaged, Some(why.to_owned())),
            (other, _) => other,
        };
        // The operator presents the text as the cause of any other phase.
        let is_serving = phase == ReplicaPhase::Recovered && !self.is_stopped();
        let ahead = machine.log().mark().filter(|mark| mark.is_async(marks.persisted));
        let own = wire::GroupReport {
            group: spec.group.get(),
            stream: spec.name.clone(),
            account: spec.account.clone(),
            role: match machine.log() {
                _ if self.is_stopped() => ReplicaRole::Unknown,
                Log::Raft(_) => group.map_or(ReplicaRole::Unknown, |group| report::role(group.role)),
                Log::Local(_) => ReplicaRole::Leader,
            },
            leader: group.map_or_else(|| Some(env.node.name.as_str().to_owned()), |group| group.leader.map(name)),
            term: group.map_or(LOCAL_TERM, |group| group.term).get(),
            watermarks: report::wire_marks(&marks),
            snapshot: Some(wire::Snapshot {
                index: ahead.map_or(marks.persisted, |mark| mark.at.index).get(),
                r#async: ahead.is_some(),
                missing: ahead.map_or(0, |mark| mark.missing(marks.persisted)),
            }),
            phase,
            phase_why: why
                .or_else(|| health.integrity.corruption().map(str::to_owned))
                .or_else(|| self.0.unreadable_config.lock().as_ref().map(ToString::to_string))
                .or_else(|| self.raft()?.transfer_failure(name))
                .or_else(|| machine.awaits_memory_for_letters().then(|| NO_MEMORY_FOR_LETTERS.to_owned()))
                .or_else(|| if is_serving { machine.why_letters_block() } else { None })
                .or_else(|| self.0.has_slow_syncs(machine).then(|| OVERDUE.to_owned()))
                .or_else(|| machine.why_letters_pause().filter(|_| is_serving))
                .or_else(|| machine.why_pending_is_limited().filter(|_| is_serving)),
            losses: health.losses.since(state.first_seq()).map(report::loss).collect(),
            effective: report::durability(machine.promised_mode()),
            desired: report::durability(modes.desired()),
            promise: effective(modes.promise(voters.iter().copied())),
            generation: modes.generation().get(),
            barrier: Some(modes.barrier().get()).filter(|barrier| *barrier > 0),
            quorum_acked_ms: group.and_then(|group| group.quorum_ack_ms),
            voters: voters.iter().map(voter).collect(),
            learners: group
                .iter()
                .flat_map(|group| group.members.nodes.difference(&voters))
                .copied()
                .map(name)
                .collect(),
        };
        // The previous leader may have committed a switch to a weaker mode. A new one has applied all such entries only
        // once it has applied the first of its own term.
        let is_taking_over = group.is_some_and(|group| group.role == Role::Leader && state.applied().term < group.term);
        // Until the first configuration is applied, the state may hold the default mode instead of the stream's.
        let is_known = own.knows_promise() && state.generation().get() > 0 && !is_taking_over;
        if is_known { own } else { wire::GroupReport { promise: report::WEAKEST_PROMISE, ..own } }
    }
}
