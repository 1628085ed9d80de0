//! The machine on its own: each test plays the driver, and decides when jobs run.

mod held_letters;
mod salvage;

use std::collections::BTreeSet;
use std::path::Path;

use headwater_core::budget::Budget;
use headwater_core::consumer::{ConsumerId, PumpAction};
use headwater_core::durability::{Durability, DurabilityCommand, SyncMode};
use headwater_core::ids::{Generation, GroupId, LogPosition, StreamId, Term, Timestamp};
use headwater_core::loss::Losses;
use headwater_core::memory::{MemoryBudget, Pool};
use headwater_core::recovery::{PhaseLatch, RecoveryPlan};
use headwater_core::rejoin::{Resumption, Standing};
use headwater_core::replica::lifecycle::Failure;
use headwater_core::stream::{Command, Publish, Purge};
use headwater_raft::{Committed, Proposed};
use headwater_storage::blocks::{StoreLog, StoreOptions};
use headwater_storage::disk::{Disk, SimDisk};

use super::*;
use crate::acks::Recipient;
use crate::files::load::{LoadOptions, load};
use crate::meter::Replayed;
use crate::{AckTo, PublishOutcome};

const NOW: Timestamp = Timestamp::new(1_000_000_000);
const TERM: Term = Term::new(1);

struct Rig {
    machine: Machine,
    fx: Effects,
    disk: Arc<dyn Disk>,
    jobs: Vec<Job>,
}

impl Rig {
    fn leader(log: StoreLog) -> Self {
        let is_replicated = matches!(log, StoreLog::Wal);
        let spec = ReplicaSpec {
            stream: StreamId::new(7),
            group: GroupId::new(7),
            raft_id: RaftNodeId::new(1),
            account: "$G".into(),
            name: "S".into(),
            is_replicated,
        };
        let (disk, dir): (Arc<dyn Disk>, _) = (Arc::new(SimDisk::new()), Path::new("/s"));
        disk.create_dir_all(dir).unwrap();
        let loaded = load(
            &disk,
            LoadOptions {
                store: StoreOptions::new(log),
                allows_cold: true,
                accepts_holes: false,
                wal: None,
                replay_bytes_max: 0,
            },
            &spec,
            dir,
            NOW,
        )
        .unwrap();
        let phase = PhaseLatch::new(&RecoveryPlan::Replay { from: LogIndex::new(0) }, LogIndex::new(0));
        let (health, charge) =
            (Health::new(phase, Losses::default()), MemoryBudget::unlimited().charge(Pool::Unflushed));
        let mut machine = Machine::new(Arc::new(spec), loaded, None, health, charge, Instant::now());
        let mut fx = Effects::default();
        if is_replicated {
            assert!(!machine.observe_role(Some(TERM), &mut fx), "the term's first entry is not applied");
            let at = LogPosition { term: TERM, index: LogIndex::new(1) };
            machine.apply(at, Committed::Blank, &mut Budget::unlimited(), NOW, &mut fx);
        }
        assert!(machine.observe_role(Some(TERM), &mut fx));
        machine.start_leading(TERM, Capacity::default(), NOW, &mut fx);
        Self { machine, fx, disk, jobs: Vec::new() }
    }

    fn publish(&mut self) -> bool {
        self.publish_with(b"", true)
    }

    fn publish_with(&mut self, headers: &[u8], has_lease: bool) -> bool {
        let to = Recipient::Publisher(AckTo::Reply { conn: None, reply: "inbox".into() });
        let facts = PublishFacts {
            is_low_on_space: false,
            may_compress: false,
            has_lease: &|| has_lease,
            account_space: &|_| None,
        };
        self.machine.publish(Publish { subject: b"a", headers, payload: b"x", now: NOW }, Some(to), facts, &mut self.fx)
    }

    /// Applies everything admitted, and returns the acks that are released without a flush.
    fn commit(&mut self) -> Vec<PublishOutcome> {
        while let Some((at, frame)) = self.machine.seal_local() {
            self.machine.apply(at, Committed::Command(&frame), &mut Budget::unlimited(), NOW, &mut self.fx);
        }
        self.machine.poll_flush(FlushFacts { now: Instant::now(), is_stopping: &|| false }, &mut self.fx);
        self.acks()
    }

    fn flush(&mut self) -> Vec<PublishOutcome> {
        for Job { job, head, .. } in std::mem::take(&mut self.jobs) {
            job.run(&*self.disk, &|_, _| Ok(()), &mut |done| {
                drop(self.machine.flush_done(done, head.as_ref(), &mut self.fx))
            });
        }
        self.acks()
    }

    fn acks(&mut self) -> Vec<PublishOutcome> {
        let mut sent = Vec::new();
        while let Some(effect) = self.fx.pop() {
            match effect {
                Effect::Ack(ack) => sent.push(ack.outcome),
                Effect::Acks(acks) => sent.extend(acks.into_iter().map(|ack| ack.outcome)),
                Effect::Flush(job) => self.jobs.push(*job),
                _ => {}
            }
        }
        sent
    }

    /// The leader of voters 1 to 3, after it has applied `messages` messages.
    fn in_group(messages: usize) -> Self {
        let mut rig = Self::leader(StoreLog::Wal);
        let nodes: BTreeSet<RaftNodeId> = (1..=3).map(RaftNodeId::new).collect();
        rig.append(TERM, Committed::Members(&Members { at: None, configs: vec![nodes.clone()], nodes }));
        for _ in 0..messages {
            rig.replicate_message();
        }
        rig
    }

    fn append(&mut self, term: Term, entry: Committed<'_>) {
        let at = LogPosition { term, index: self.machine.applied().next() };
        self.machine.apply(at, entry, &mut Budget::unlimited(), NOW, &mut self.fx);
    }

    fn replicate_message(&mut self) {
        self.publish();
        self.replicate();
    }

    fn purge_below(&mut self, seq: u64) {
        let purge = Purge { seq: Some(StreamSeq::new(seq)), ..Purge::default() };
        let _result = self.machine.propose(Command::Purge(purge), None, NOW, &mut self.fx).unwrap();
        self.replicate();
        assert_eq!(self.machine.state.first_seq().get(), seq);
    }

    fn replicate(&mut self) {
        while let Some((term, _, frame)) = self.machine.seal_for_raft(&mut self.fx) {
            self.append(term, Committed::Command(&frame));
        }
    }

    /// Wins the election of the next term, and stores one message in it.
    fn lead_next_term(&mut self) {
        let term = self.machine.state.applied().term.next();
        self.machine.observe_role(None, &mut self.fx);
        self.append(term, Committed::Blank);
        self.machine.start_leading(term, Capacity::default(), NOW, &mut self.fx);
        self.replicate_message();
    }

    fn resume(&mut self, longest: LogPosition, healthy: &[u64]) {
        let standing = Some(Standing::Sound { last: longest, repairing: false, leads: false });
        let others = healthy.iter().map(|id| (RaftNodeId::new(*id), standing)).collect();
        let log_end = self.machine.applied();
        self.machine.resume_after_loss(Resumption::new(longest, &others, NOW), false, log_end);
    }

    fn install_snapshot_of(&mut self, peer: Self) {
        let head = peer.machine.head();
        let Machine { state, store, .. } = peer.machine;
        let loaded = Loaded {
            state,
            store,
            head: Some(head.clone()),
            is_installed: true,
            lost: Vec::new(),
            replayed: Replayed::default(),
        };
        self.machine.begin_install(&mut self.fx);
        self.machine.end_resumption_at_snapshot(&head, loaded.state.first_seq(), NOW);
        self.machine.finish_install(head, loaded, &mut self.fx);
    }

    /// The first sequence of each reported loss.
    fn losses(&self) -> Vec<u64> {
        self.machine.health.losses.since(self.machine.state.first_seq()).map(|loss| loss.first.get()).collect()
    }
}

/// A replica with one message and a peer with two. Both have resumed beside the `healthy` voters.
fn resumed_pair(healthy: &[u64]) -> (Rig, Rig) {
    let (mut rig, mut peer) = (Rig::in_group(1), Rig::in_group(2));
    let longest = peer.machine.state.applied();
    rig.resume(longest, healthy);
    peer.resume(longest, healthy);
    (rig, peer)
}

#[test]
fn a_snapshot_with_the_new_leaders_first_entry_reports_a_loss_at_once_and_only_once() {
    let (mut rig, mut peer) = resumed_pair(&[3]);
    peer.lead_next_term();
    rig.install_snapshot_of(peer);
    assert_eq!(rig.losses(), [2]);
    rig.lead_next_term();
    assert_eq!(rig.losses(), [2]);
}

#[test]
fn a_snapshot_that_begins_after_the_replicas_last_message_does_not_hide_the_loss() {
    let (mut rig, mut peer) = resumed_pair(&[3]);
    peer.lead_next_term();
    peer.purge_below(3);
    assert_eq!(peer.losses(), [3]);
    rig.install_snapshot_of(peer);
    assert_eq!(rig.losses(), [3]);
}

#[test]
fn a_loss_is_ready_to_be_saved_before_the_snapshot_is_installed() {
    let (mut rig, mut peer) = resumed_pair(&[3]);
    peer.lead_next_term();
    peer.purge_below(3);
    rig.machine.end_resumption_at_snapshot(&peer.machine.head(), peer.machine.state.first_seq(), NOW);
    let unsaved = rig.machine.take_unsaved_losses().unwrap();
    assert_eq!(unsaved.iter().map(|loss| loss.first.get()).collect::<Vec<_>>(), [3]);
    rig.install_snapshot_of(peer);
    assert!(rig.machine.take_unsaved_losses().is_none());
}

#[test]
fn a_snapshot_adds_no_report_to_the_exact_one_of_a_peer() {
    let (mut rig, mut peer) = resumed_pair(&[3]);
    peer.lead_next_term();
    rig.machine.adopt_losses(peer.machine.current_losses());
    rig.install_snapshot_of(peer);
    rig.lead_next_term();
    assert_eq!(rig.losses(), [3]);
}

#[test]
fn a_snapshot_reports_no_loss_beside_a_healthy_majority() {
    let (mut rig, mut peer) = resumed_pair(&[2, 3]);
    peer.lead_next_term();
    rig.install_snapshot_of(peer);
    assert!(rig.losses().is_empty());
}

#[test]
fn a_snapshot_from_before_the_election_leaves_the_report_to_the_first_entry() {
    let (mut rig, peer) = resumed_pair(&[3]);
    rig.install_snapshot_of(peer);
    assert!(rig.losses().is_empty());
    rig.lead_next_term();
    assert_eq!(rig.losses(), [3]);
}

#[test]
fn an_r1_message_is_neither_acknowledged_nor_readable_before_its_fsync() {
    let mut rig = Rig::leader(StoreLog::Own);
    rig.publish();
    assert_eq!(rig.commit(), []);
    assert_eq!(rig.machine.view().unsettled, Some(StreamSeq::FIRST));
    assert_eq!(rig.flush(), [PublishOutcome::Stored { seq: 1 }]);
    assert_eq!(rig.machine.view().unsettled, None);
}

#[test]
fn a_weak_mode_is_used_only_after_it_is_recorded() {
    let mut rig = Rig::leader(StoreLog::Own);
    let desired = Durability { sync: SyncMode::NoWait, ..Durability::default() };
    let change = DurabilityCommand::Change { desired, generation: Generation::new(1), voters: Vec::new() };
    let _result = rig.machine.propose(Command::Durability(change), None, NOW, &mut rig.fx).unwrap();
    rig.commit();
    rig.flush();
    rig.publish();
    assert_eq!(rig.commit(), []);
    assert_eq!(rig.flush(), [PublishOutcome::Stored { seq: 1 }]);
    rig.machine.mode_recorded(SyncMode::NoWait, SyncMode::NoWait, &mut rig.fx);
    rig.publish();
    assert_eq!(rig.commit(), [PublishOutcome::Stored { seq: 2 }]);
}

/// An R1 stream that acknowledges in `interval`, with nothing left to flush.
fn r1_in_interval(interval_ms: u32) -> Rig {
    let mut rig = Rig::leader(StoreLog::Own);
    let desired = Durability { sync: SyncMode::Interval, interval_ms, ..Durability::default() };
    let change = DurabilityCommand::Change { desired, generation: Generation::new(1), voters: Vec::new() };
    let _result = rig.machine.propose(Command::Durability(change), None, NOW, &mut rig.fx).unwrap();
    rig.commit();
    rig.flush();
    rig.machine.mode_recorded(SyncMode::Interval, SyncMode::Interval, &mut rig.fx);
    rig
}

#[tokio::test(start_paused = true)]
async fn an_r1_stream_that_always_has_something_to_write_still_syncs_on_its_interval() {
    let mut rig = r1_in_interval(1000);
    for (elapsed_ms, is_synced) in [(600, false), (600, true), (600, false)] {
        tokio::time::advance(std::time::Duration::from_millis(elapsed_ms)).await;
        rig.publish();
        rig.commit();
        assert_eq!(rig.flush().len(), 1);
        assert_eq!(rig.machine.store_progress().synced == rig.machine.applied(), is_synced);
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_r1_stream_syncs_after_three_quarters_of_its_interval() {
    let mut rig = r1_in_interval(200);
    rig.publish();
    rig.commit();
    rig.flush();
    for (elapsed_ms, is_synced) in [(149, false), (1, true)] {
        tokio::time::advance(std::time::Duration::from_millis(elapsed_ms)).await;
        rig.commit();
        rig.flush();
        assert_eq!(rig.machine.store_progress().synced == rig.machine.applied(), is_synced);
    }
}

#[test]
fn a_failure_answers_each_waiting_publisher_once_and_ends_leadership() {
    let mut rig = Rig::leader(StoreLog::Own);
    rig.publish();
    rig.commit();
    rig.publish();
    rig.machine.fail(Failure::transient("disk full"), &mut rig.fx);
    assert!(matches!(rig.acks()[..], [PublishOutcome::Refused(_), PublishOutcome::Refused(_)]));
    assert_eq!(rig.flush(), []);
    assert!(!rig.publish() && !rig.machine.observe_role(Some(TERM), &mut rig.fx));
}

#[test]
fn the_sequencer_restarts_only_when_every_proposal_is_decided() {
    let mut rig = Rig::leader(StoreLog::Wal);
    let mut ordinals = Vec::new();
    for _ in 0..2 {
        rig.publish();
        ordinals.extend(std::iter::from_fn(|| rig.machine.seal_for_raft(&mut rig.fx)).map(|sealed| sealed.1));
    }
    for (decided, ordinal) in ordinals.iter().enumerate() {
        rig.machine.proposal_decided(TERM, *ordinal, &Proposed::Refused, &mut rig.fx);
        assert_eq!(rig.machine.leader().unwrap().admission.is_halted(), decided + 1 < ordinals.len());
    }
    assert_eq!(rig.acks(), [PublishOutcome::not_ready(), PublishOutcome::not_ready()]);
}

#[test]
fn a_deposed_leader_does_not_reject_what_may_still_commit() {
    let mut rig = Rig::leader(StoreLog::Wal);
    rig.publish();
    rig.machine.observe_role(None, &mut rig.fx);
    assert_eq!(rig.acks(), [PublishOutcome::Unknown]);
}

#[test]
fn a_job_beyond_the_limit_waits_for_one_to_end() {
    let mut rig = Rig::leader(StoreLog::Own);
    let mut running = vec![rig.machine.flush().use_files(); flush::JOBS_MAX];
    rig.publish();
    rig.commit();
    assert!(rig.jobs.is_empty());
    running.pop();
    rig.commit();
    assert_eq!(rig.jobs.len(), 1);
}

#[test]
fn a_conflict_with_a_message_in_flight_is_reported_only_with_the_lease() {
    for has_lease in [true, false] {
        let mut rig = Rig::in_group(0);
        rig.replicate();
        rig.publish();
        let (term, _, frame) = rig.machine.seal_for_raft(&mut rig.fx).unwrap();
        rig.publish_with(b"NATS/1.0\r\nNats-Expected-Last-Sequence: 2\r\n\r\n", has_lease);
        rig.append(term, Committed::Command(&frame));
        let acks = format!("{:?}", rig.acks());
        assert_eq!(acks.contains("wrong last sequence: 1"), has_lease, "{acks}");
        assert_eq!(acks.contains(&format!("{:?}", PublishOutcome::not_ready())), !has_lease, "{acks}");
    }
}

#[test]
fn consumer_actions_wait_for_the_lease_and_keep_their_order() {
    let Rig { mut machine, mut fx, .. } = Rig::leader(StoreLog::Wal);
    let mut release = |id: u64, has_lease| {
        let action = (ConsumerId::new(id), PumpAction::AckReply { to: "inbox".into() });
        machine.release_actions(vec![action], has_lease, &mut fx).iter().map(|(id, _)| id.get()).collect::<Vec<_>>()
    };
    assert_eq!(release(1, true), [1]);
    assert!(release(2, false).is_empty() && release(3, false).is_empty());
    assert_eq!(release(4, true), [2, 3, 4]);
    assert_eq!(release(5, true), [5]);
}

#[test]
fn bytes_count_as_replayed_until_their_checkpoint_is_complete_and_a_limit_starts_it() {
    let mut rig = Rig::in_group(1);
    let first = rig.machine.flush.replay_bytes();
    rig.commit();
    assert!(first > 0 && rig.jobs.iter().all(|job| job.head.is_none()), "so few bytes need no checkpoint");
    rig.flush();
    rig.machine.flush.max_replay_bytes = Some(2 * first);
    rig.commit();
    assert!(rig.jobs.iter().any(|job| job.head.is_some()), "half of the limit is reached");
    assert_eq!(rig.machine.flush.replay_bytes(), first);
    rig.replicate_message();
    let both = rig.machine.flush.replay_bytes();
    rig.flush();
    assert!(both > first && rig.machine.flush.replay_bytes() == both - first);
}

/// Over a slow link, the newest answer of the quorum is always old, and frames are always in flight.
#[test]
fn a_leader_gives_up_on_its_publishes_only_if_its_frames_have_stopped_committing() {
    let mut rig = Rig::in_group(0);
    let mut in_flight = None;
    let mut is_given_up_at = |second: u64, commits: bool| {
        rig.publish();
        let sealed = rig.machine.seal_for_raft(&mut rig.fx);
        if let Some((term, _, frame)) = std::mem::replace(&mut in_flight, sealed).filter(|_| commits) {
            rig.append(term, Committed::Command(&frame));
        }
        rig.machine.tick_cut_off(|| true, NOW.plus_ns(second * 1_000_000_000), &mut rig.fx);
        rig.acks().contains(&PublishOutcome::Unknown)
    };
    assert!(!(0..10).any(|second| is_given_up_at(second, true)));
    assert_eq!((10..20).find(|second| is_given_up_at(*second, false)), Some(12));
}
