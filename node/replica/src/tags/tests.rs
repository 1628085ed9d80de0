use headwater_core::frame::{Frame, FrameBuilder};
use headwater_core::ids::{GroupId, StreamId};

use super::*;
use crate::forward::{PublishOutcome, TermFence};

const NODE: NodeId = NodeId::new(7);
const TERM: Term = Term::new(3);

/// A log in which the frame with ordinal `n` stores the message `n`, and is made `n` milliseconds after the start.
#[derive(Default)]
struct Rig {
    log: TagLog,
    ordinal: u64,
}

impl Rig {
    fn frame(&mut self, kind: FrameKind, tag: Option<Vec<u8>>, has_effect: bool) {
        self.ordinal += 1;
        let (seq, time) = (StreamSeq::new(self.ordinal), Timestamp::new(self.ordinal * 1_000_000));
        let mut builder = FrameBuilder::new(kind, StreamId::new(1), TERM, Ordinal::new(self.ordinal), seq, time);
        builder.push_body(b"").unwrap();
        let bytes = builder.finish();
        if let Some(tag) = tag {
            self.log.add(&bytes, tag.into());
        }
        if has_effect {
            self.log.applied(&bytes, &Frame::parse(bytes.clone()).unwrap().header(), seq);
        }
    }

    fn publish(&mut self, node: NodeId, batch: u64, has_effect: bool) {
        let run = Run { node, batch, first: 0, count: 1, outcome: PublishOutcome::Stored { seq: self.ordinal + 1 } };
        self.frame(FrameKind::Messages, Some(of_publishes([run].into_iter())), has_effect);
    }

    /// The stored batches, and whether those are all.
    fn ask(&self, after: u64, batches: std::ops::RangeInclusive<u64>) -> (Vec<u64>, bool) {
        let fence = TermFence { group: GroupId::new(1), term: TERM };
        let query = Query { stream: StreamId::new(1), fence, after: StreamSeq::new(after), batches };
        let verdict = self.log.verdict(NODE, &query);
        (verdict.stored.iter().map(|run| run.batch).collect(), verdict.is_complete)
    }

    /// Logs first deliveries, as pairs of ticket and sequence.
    fn deliver(&mut self, deliveries: &[(u64, u64)]) {
        let dispatch = |&(ticket, seq): &(u64, u64)| Dispatch {
            ticket,
            seq: StreamSeq::new(seq),
            cseq: ConsumerSeq::new(seq),
            deliveries: 1,
        };
        let mut tag = Vec::new();
        put_dispatches(ConsumerId::new(1), deliveries.iter().map(dispatch), &mut tag);
        put_dispatches(ConsumerId::new(2), [dispatch(&(1, 99))].into_iter(), &mut tag);
        self.frame(FrameKind::Consumers, Some(tag), true);
    }

    fn lost(&self, ticket: u64, received: Option<u64>) -> Vec<u64> {
        let lost = self.log.lost(ConsumerId::new(1), ticket, received.map(|seq| (StreamSeq::new(seq), 1)));
        lost.iter().rev().map(|dispatch| dispatch.seq.get()).collect()
    }
}

#[test]
fn a_verdict_lists_only_the_askers_publishes_that_took_effect() {
    let mut rig = Rig::default();
    for (node, batch, has_effect) in [(NODE, 1, true), (NODE, 2, true), (NodeId::new(8), 3, true), (NODE, 3, false)] {
        rig.publish(node, batch, has_effect);
    }
    assert_eq!(rig.ask(0, 2..=4), (vec![2], true));
}

#[test]
fn a_verdict_is_incomplete_if_a_frame_without_a_tag_may_hold_the_publish() {
    let mut rig = Rig::default();
    rig.frame(FrameKind::Messages, None, true);
    rig.publish(NODE, 1, true);
    assert_eq!([rig.ask(0, 1..=2), rig.ask(1, 1..=2)], [(vec![1], false), (vec![1], true)]);
    rig.log.loaded((TERM, Ordinal::new(9)), StreamSeq::new(9));
    assert_eq!([rig.ask(8, 2..=2).1, rig.ask(9, 2..=2).1], [false, true]);
}

#[test]
fn a_verdict_is_incomplete_once_a_tag_of_the_batches_is_forgotten() {
    for is_idle in [false, true] {
        let mut rig = Rig::default();
        rig.publish(NODE, 1, true);
        if is_idle {
            [1, 2 * KEPT_NS + 2].into_iter().for_each(|ns| rig.log.tick(Timestamp::new(ns)));
        } else {
            (0..5_001).for_each(|batch| rig.publish(NodeId::new(8), batch, true));
        }
        assert_eq!([rig.ask(0, 1..=2), rig.ask(0, 2..=2)], [(vec![], false), (vec![], true)], "{is_idle}");
    }
}

#[test]
fn tags_stay_within_their_memory() {
    let mut rig = Rig::default();
    (0..100).for_each(|_| rig.frame(FrameKind::Consumers, Some(vec![0; 40_000]), true));
    assert!((BYTES_MAX / 2..=BYTES_MAX).contains(&rig.log.bytes));
}

#[test]
fn consecutive_messages_share_a_run_but_not_across_a_gap() {
    let message = |(first, seq)| Run { node: NODE, batch: 1, first, count: 1, outcome: PublishOutcome::Stored { seq } };
    let tag = of_publishes([(0, 5), (1, 6), (3, 7), (4, 9)].into_iter().map(message));
    let runs: Vec<_> = Run::read_all(tag.into()).map(Result::unwrap).map(|run| (run.first, run.count)).collect();
    assert_eq!(runs, [(0, 2), (3, 1), (4, 1)]);
}

#[test]
fn the_deliveries_after_the_last_one_received_are_lost_unless_another_pull_got_them() {
    let mut rig = Rig::default();
    rig.deliver(&[(1, 1), (1, 2), (2, 3), (1, 4)]);
    rig.deliver(&[(1, 5), (1, 6), (2, 7)]);
    assert_eq!(
        [rig.lost(1, None), rig.lost(1, Some(2)), rig.lost(1, Some(6))],
        [vec![1, 2, 4, 5, 6], vec![4, 5, 6], vec![]]
    );
    assert_eq!(rig.lost(1, Some(3)), [4, 5, 6], "the inbox may also have pulls with another ticket");
    rig.deliver(&[(0, 5)]);
    assert_eq!(rig.lost(1, Some(2)), [4, 6]);
}

#[test]
fn no_delivery_is_lost_that_a_frame_without_a_tag_may_have_repeated_or_followed() {
    let mut rig = Rig::default();
    rig.deliver(&[(1, 1)]);
    rig.frame(FrameKind::Consumers, None, true);
    rig.deliver(&[(1, 3)]);
    assert_eq!(rig.lost(1, Some(2)), [3]);
}
