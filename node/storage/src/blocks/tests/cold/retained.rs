//! Removed messages that dead letters still refer to.

use headwater_core::consumer::{
    AckPolicy, ConsumerConfig, ConsumerId, ConsumerOp, CreateConsumer, DeliveredRun, SeqRun, StartAt, encode_forwarded,
    encode_ops,
};
use headwater_core::ids::ConsumerSeq;

use super::*;

fn terminate(stream: &mut Stream, seqs: &[u64]) {
    let config = ConsumerConfig {
        name: "c".into(),
        ack_policy: AckPolicy::Explicit,
        dead_letter_stream: Some("D".into()),
        ..ConsumerConfig::default()
    };
    let create = CreateConsumer { config, config_json: "{}".into(), start: StartAt::Next(StreamSeq::FIRST) };
    let (id, mut body) = (ConsumerId::new(1), Vec::new());
    let delivered =
        (1..).zip(seqs).map(|(nth, raw)| DeliveredRun { seq: seq(*raw), cseq: ConsumerSeq::new(nth), len: 1 });
    let ops = [
        ConsumerOp::Create { ts: NOW, create: Box::new(create) },
        ConsumerOp::Delivered { id, ts: NOW, runs: delivered.collect() },
        ConsumerOp::Term { id, runs: seqs.iter().map(|raw| SeqRun { seq: seq(*raw), len: 1 }).collect() },
    ];
    encode_ops(&ops, &mut body);
    stream.propose(Command::Consumers(body.into()));
}

fn reclaim(stream: &mut Stream) {
    for _ in 0..100 {
        stream.store.survey_idle(&stream.state);
        stream.store.poll_erasure();
        stream.checkpoint();
        if !stream.store.is_sparse() {
            return;
        }
    }
    panic!("the store stays sparse");
}

#[test]
fn a_retained_message_outlives_compaction_and_restarts_until_its_letter_has_arrived() {
    let (few, many) = (vec![1, 702, 703, 2_500], Vec::from_iter(1..=1_500));
    for (log, held) in [(StoreLog::Wal, &few), (StoreLog::Own, &few), (StoreLog::Wal, &many)] {
        let mut stream = Stream::filled(log, 3_000);
        terminate(&mut stream, held);
        stream.delete(2_501, true);
        stream.purge(">", 2_990, 0);
        for _ in 0..2 {
            reclaim(&mut stream);
            stream = stream.restarted();
            stream.assert_matches_model();
            assert!(held.iter().all(|raw| stream.read(*raw) == Some(payload(*raw, 20))));
        }
        let mut body = Vec::new();
        encode_forwarded("D", u64::MAX, &mut body);
        stream.propose(Command::Consumers(body.into()));
        reclaim(&mut stream);
        stream = stream.restarted();
        // A few messages are not worth a compaction.
        assert!(held == &few || matches!(stream.store.record(seq(1)), Ok(None)));
    }
}
