//! Held dead letters and memory. Below format level 5, a checkpoint needs copies of their removed messages.

use headwater_core::consumer::{
    AckPolicy, ConsumerConfig, ConsumerOp, CreateConsumer, DeliveredRun, SeqRun, StartAt, encode_ops,
};
use headwater_core::ids::ConsumerSeq;
use headwater_protocol::headers::HeaderBlock;
use headwater_storage::FileError;
use headwater_storage::checkpoint::Checkpoint;

use super::*;

const MIB: u64 = 1 << 20;

impl Rig {
    fn run(&mut self, command: Command) {
        let _result = self.machine.propose(command, None, NOW, &mut self.fx).unwrap();
        self.apply_proposed();
    }

    fn apply_proposed(&mut self) {
        if self.machine.log.has_peers() {
            self.replicate();
        }
        // An entry pauses at each message that it has to read.
        while let Some((at, frame)) = self.machine.unfinished().cloned().or_else(|| self.machine.seal_local()) {
            self.machine.apply(at, Committed::Command(&frame), &mut Budget::unlimited(), NOW, &mut self.fx);
        }
    }

    fn operate(&mut self, ops: &[ConsumerOp]) {
        let mut body = Vec::new();
        encode_ops(ops, &mut body);
        self.run(Command::Consumers(body.into()));
    }

    /// Stores `len` messages of `bytes` each, and delivers them to a consumer that has a dead-letter stream.
    fn deliver(&mut self, len: u64, bytes: u64, max_ack_pending: Option<u32>) {
        let (name, dead_letter_stream, ack_policy) = ("c".into(), Some("D".into()), AckPolicy::Explicit);
        let config = ConsumerConfig { name, ack_policy, dead_letter_stream, max_ack_pending, ..Default::default() };
        let create = Box::new(CreateConsumer { config, config_json: "{}".into(), start: StartAt::AfterLast });
        self.operate(&[ConsumerOp::Create { ts: NOW, create }]);
        let facts =
            PublishFacts { is_low_on_space: false, may_compress: false, has_lease: &|| true, account_space: &|_| None };
        let payload = vec![7; bytes as usize];
        for _ in 0..len {
            let message = Publish { subject: b"a", headers: b"", payload: &payload, now: NOW };
            self.machine.publish(message, None, facts, &mut self.fx);
            self.apply_proposed();
            self.acks();
            self.commit_and_flush();
        }
        let (id, seq) = (ConsumerId::new(1), StreamSeq::FIRST);
        let runs = vec![DeliveredRun { seq, cseq: ConsumerSeq::new(1), len }];
        self.operate(&[ConsumerOp::Delivered { id, ts: NOW, runs }]);
    }

    /// Stores and delivers messages of 1 MiB, on a node that uses `used` of 100 MiB.
    fn delivering(mut self, len: u64, used: u64) -> Self {
        self.machine.set_format_level(FormatLevel::FOUR);
        self.deliver(len, MIB, None);
        self.machine.budget.node().set_limit(100 * MIB);
        self.machine.budget.node().observe(used * MIB);
        self
    }

    /// As [`delivering`](Self::delivering), and terminates the messages.
    fn holding(self, len: u64, used: u64) -> Self {
        let mut rig = self.delivering(len, used);
        rig.operate(&[ConsumerOp::Term { id: ConsumerId::new(1), runs: vec![SeqRun { seq: StreamSeq::FIRST, len }] }]);
        assert_eq!(rig.machine.state.consumers().letters().queue("D").unwrap().messages(), len);
        rig
    }

    fn commit_and_flush(&mut self) {
        self.commit();
        self.flush();
    }

    /// Polls often enough for every copy.
    fn settle(&mut self) {
        for _ in 0..40 {
            self.commit_and_flush();
        }
    }

    fn checkpoint(&mut self) -> bool {
        self.machine.persist_applied();
        self.settle();
        self.machine.persist_applied()
    }

    fn retains(&self) -> bool {
        self.machine.state.consumers().letters().has_retained()
    }
}

fn purge() -> Command {
    Command::Purge(Purge::default())
}

#[test]
fn the_status_reports_a_pause_only_while_a_consumer_is_left_to_pause() {
    let (mut rig, id) = (Rig::in_group(0), ConsumerId::new(1));
    rig.deliver(1000, 1, None);
    rig.operate(&[ConsumerOp::Term { id, runs: vec![SeqRun { seq: StreamSeq::FIRST, len: 1000 }] }]);
    rig.machine.budget.node().set_limit(8 * MIB);
    rig.machine.budget.node().observe(6 * MIB);
    assert!(rig.machine.why_letters_pause().unwrap().contains("get no new messages: memory is short"));
    rig.operate(&[ConsumerOp::Delete { id }]);
    assert_eq!(rig.machine.state.consumers().letters().queue("D").unwrap().messages(), 1000);
    assert_eq!(rig.machine.why_letters_pause(), None);
}

#[test]
fn the_status_names_a_consumer_that_memory_keeps_below_its_max_ack_pending() {
    let status = |pending, max_ack_pending, used| {
        let mut rig = Rig::in_group(0);
        rig.deliver(pending, 1, max_ack_pending);
        rig.machine.budget.node().set_limit(8 * MIB);
        rig.machine.budget.node().observe(used * MIB);
        rig.machine.why_letters_pause()
    };
    for max_ack_pending in [None, Some(2049)] {
        assert!(
            status(1024, max_ack_pending, 1).unwrap().starts_with("consumer c is limited to 2048 pending messages")
        );
    }
    assert_eq!([status(1023, None, 1), status(1024, Some(2048), 1), status(1024, None, 6)], [None, None, None]);
}

#[test]
fn letters_just_beyond_their_limit_get_a_checkpoint_at_high_pressure() {
    let mut rig = Rig::in_group(0).holding(9, 75);
    rig.run(purge());
    assert!(rig.checkpoint() && !rig.retains());
}

#[test]
fn copies_count_as_used_memory_before_a_checkpoint_is_due() {
    let mut rig = Rig::in_group(0).holding(1, 10);
    assert!(rig.checkpoint());
    rig.run(purge());
    rig.settle();
    assert!(!rig.retains() && rig.machine.budget.node().used() >= 11 * MIB);
}

#[test]
fn a_removal_is_rejected_if_its_copies_would_raise_the_pressure_to_high() {
    let is_rejected = |used| Rig::in_group(0).holding(2, used).machine.would_copy_too_much(&purge());
    assert_eq!([60, 69].map(is_rejected), [false, true]);
}

#[test]
fn a_removal_is_rejected_behind_many_terminations_in_flight_but_not_behind_a_few() {
    let is_rejected = |terminated: u64| {
        let (mut rig, mut batch, id) = (Rig::in_group(0).delivering(9, 0), OpsBatch::default(), ConsumerId::new(1));
        let token = rig.machine.wake_pump(id).unwrap().await_reset(NOW);
        let runs = vec![SeqRun { seq: StreamSeq::FIRST, len: terminated }];
        rig.machine.batch_ops(id, token, vec![ConsumerOp::Term { id, runs }], &mut batch);
        rig.machine.propose_ops(batch, NOW, &mut rig.fx);
        rig.machine.would_copy_too_much(&purge())
    };
    assert_eq!([2, 9].map(is_rejected), [false, true]);
}

#[test]
fn a_replica_without_memory_for_the_copies_recovers_and_stops_without_a_checkpoint() {
    for rig in [Rig::in_group(0), Rig::leader(StoreLog::Own)] {
        let mut rig = rig.holding(2, 91);
        let desired = Durability { sync: SyncMode::NoWait, ..Durability::default() };
        let generation = Generation::new(1);
        rig.run(Command::Durability(DurabilityCommand::Change { desired, generation, voters: Vec::new() }));
        rig.machine.mode_recorded(SyncMode::NoWait, SyncMode::NoWait, &mut rig.fx);
        rig.commit_and_flush();
        rig.run(purge());
        let is_r1 = !rig.machine.log.has_peers();
        assert_eq!(rig.machine.persist_for_stop(), !is_r1, "an R1 stream must fsync first");
        assert!(!rig.checkpoint() && rig.retains() && rig.machine.persist_for_stop());
        assert!(rig.machine.awaits_memory_for_letters());
        if is_r1 {
            // Unlike the purge, this entry needs no fsync of its own.
            rig.operate(&[ConsumerOp::Term {
                id: ConsumerId::new(1),
                runs: vec![SeqRun { seq: StreamSeq::FIRST, len: 1 }],
            }]);
            assert!(!rig.machine.persist_for_stop());
            assert!(!rig.checkpoint() && rig.machine.persist_for_stop(), "an fsync takes the place of the checkpoint");
            rig.machine.health.phase.loaded();
            rig.machine.observe_recovery(None);
            assert!(rig.machine.health.phase.is_recovered());
        }
        rig.machine.set_format_level(FormatLevel::FIVE);
        assert!(rig.checkpoint() && !rig.machine.awaits_memory_for_letters());
    }
}

#[test]
fn a_batch_has_one_letter_after_a_failure_and_is_small_under_pressure() {
    let (idle, busy) = (Rig::in_group(0).holding(2, 10).machine, Rig::in_group(0).holding(2, 75).machine);
    assert!(busy.letter_batch_bytes(false) < idle.letter_batch_bytes(false) / 16);
    let retry = idle.view().stream_view().dead_letter_batch("D", idle.letter_batch_bytes(true)).unwrap().unwrap();
    assert_eq!((idle.letter_batch_bytes(true), retry.messages.len()), (0, 1));
}

#[test]
fn a_target_in_memory_takes_the_reserve_of_its_nodes_for_letters_that_free_memory() {
    let mut machine = Rig::in_group(0).holding(1, 0).machine;
    let mut batch = machine.view().stream_view().dead_letter_batch("D", 0).unwrap().unwrap();
    machine.is_in_memory = true;
    for (used, is_source_in_memory, pending, left_at_peers, takes) in [
        (80, false, 0, 0, true),
        (86, true, MIB, 3 * MIB, true),
        (86, true, MIB, 2 * MIB, false),
        (86, false, MIB, 3 * MIB, false),
        (86, true, 0, 3 * MIB, false),
        (91, true, MIB, 3 * MIB, false),
    ] {
        machine.budget.node().observe(used * MIB);
        batch.pending = pending;
        let took = machine.claim_memory_for_letters(&batch, is_source_in_memory, |bytes| bytes <= left_at_peers);
        assert_eq!(took, takes, "{used} % used, {is_source_in_memory}, {pending} pending, {left_at_peers} left");
    }
}

#[test]
fn only_a_sole_voter_gives_up_a_corrupt_message_to_write_its_checkpoint() {
    let (mut rig, dir) = (Rig::in_group(0).holding(1, 0), Path::new("/s"));
    // At level 5 the message stays on disk, and a reload empties the cache.
    rig.machine.set_format_level(FormatLevel::FIVE);
    rig.run(purge());
    assert!(rig.checkpoint());
    let store = StoreOptions::new(StoreLog::Wal);
    let options = LoadOptions { store, allows_cold: true, accepts_holes: false, wal: None, replay_bytes_max: 0 };
    let loaded = load(&rig.disk, options, &rig.machine.spec, dir, NOW).unwrap();
    (rig.machine.state, rig.machine.store) = (loaded.state, loaded.store);
    let block = Checkpoint::load(&*rig.disk, dir).unwrap().unwrap().blocks[0];
    let file = rig.disk.open(&dir.join(block.block.file_name())).unwrap();
    file.write_vectored_at(MIB / 2, &[std::io::IoSlice::new(b"corrupt")]).unwrap();
    rig.machine.set_format_level(FormatLevel::FOUR);

    rig.append(TERM, Committed::Blank);
    assert!(!rig.checkpoint() && rig.retains(), "a peer has the message");
    let nodes = BTreeSet::from([RaftNodeId::new(1)]);
    rig.append(TERM, Committed::Members(&Members { at: None, configs: vec![nodes.clone()], nodes }));
    assert!(rig.checkpoint() && !rig.retains());
    let batch = rig.machine.view().stream_view().dead_letter_batch("D", 1 << 20).unwrap().unwrap();
    assert_eq!(HeaderBlock(&batch.messages[0].headers).get("Headwater-Dead-Letter-Damaged"), Some(&b"true"[..]));
}

#[test]
fn corruption_of_a_removed_message_is_not_harmless_while_a_letter_needs_it() {
    let is_harmless = |mut rig: Rig| {
        let dir = Path::new("/s");
        rig.machine.set_format_level(FormatLevel::FIVE);
        assert!(rig.checkpoint());
        let block = Checkpoint::load(&*rig.disk, dir).unwrap().unwrap().blocks[0];
        rig.run(purge());
        assert_eq!(rig.machine.state.messages(), 0);
        let path = dir.join(block.block.file_name());
        rig.disk.open(&path).unwrap().write_at(MIB / 2, b"corrupt").unwrap();
        let error = FileError::Damaged { path, offset: MIB / 2, expected: String::new(), found: String::new() };
        rig.machine.report_corruption(&error, NOW);
        rig.machine.health.wants_salvage(&rig.machine.state)
    };
    let rigs = [Rig::leader(StoreLog::Own).delivering(1, 0), Rig::leader(StoreLog::Own).holding(1, 0)];
    assert_eq!(rigs.map(is_harmless), [true, false]);
}

#[test]
fn a_checkpoint_that_frees_memory_does_not_wait_for_it() {
    let gets_checkpoint = |(is_in_memory, used): (bool, u64)| {
        let mut rig = Rig::in_group(0).delivering(9, used);
        let runs = vec![SeqRun { seq: StreamSeq::FIRST, len: 2 }];
        rig.operate(&[ConsumerOp::Term { id: ConsumerId::new(1), runs }]);
        rig.machine.is_in_memory = is_in_memory;
        rig.run(purge());
        rig.checkpoint()
    };
    assert_eq!([(true, 93), (true, 97), (false, 93)].map(gets_checkpoint), [true, false, false]);
}

#[tokio::test(start_paused = true)]
async fn at_critical_pressure_a_mostly_live_block_in_memory_is_compacted_if_its_copy_fits() {
    for (is_in_memory, used, expected_mib) in [(true, 86, 5), (true, 75, 9), (true, 95, 9), (false, 86, 9)] {
        let mut rig = Rig::leader(StoreLog::Own).delivering(9, used);
        rig.run(Command::Purge(Purge { seq: Some(StreamSeq::new(5)), ..Purge::default() }));
        assert!(rig.checkpoint());
        rig.machine.health.phase.loaded();
        rig.machine.observe_recovery(None);
        assert!(rig.machine.health.phase.is_recovered());
        rig.machine.is_in_memory = is_in_memory;
        // The second poll finds the stream idle.
        for _ in 0..2 {
            tokio::time::advance(std::time::Duration::from_secs(3)).await;
            rig.machine.tick_flush(FlushFacts { now: Instant::now(), is_stopping: &|| false }, None, &mut rig.fx);
            rig.settle();
        }
        let blocks = Checkpoint::load(&*rig.disk, Path::new("/s")).unwrap().unwrap().blocks;
        let bytes: u64 = blocks.iter().map(|block| block.valid_bytes).sum();
        assert_eq!(bytes / MIB, expected_mib, "in memory: {is_in_memory}, {used} % used");
    }
}
