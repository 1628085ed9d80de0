//! Validation of consumer images.

use super::world::{Messages, explicit};
use crate::consumer::image::EXHAUSTED_MAX;
use crate::consumer::*;
use crate::ids::{ConsumerSeq, StreamSeq, Timestamp};

/// Applies `change` to a consumer that has delivered messages 1 to 3, and decodes its image.
fn with(change: impl FnOnce(&mut ConsumerState)) -> Result<ConsumerSet, Malformed> {
    let mut messages = Messages::default();
    for _ in 0..3 {
        messages.publish("s", 0);
    }
    let (mut set, mut effects) = (ConsumerSet::default(), ConsumerEffects::default());
    let create =
        CreateConsumer { config: explicit(), config_json: "{}".into(), start: StartAt::Next(StreamSeq::FIRST) };
    let run = DeliveredRun { seq: StreamSeq::new(1), cseq: ConsumerSeq::new(1), len: 3 };
    let ts = Timestamp::new(9);
    set.apply(&ConsumerOp::Create { ts, create: Box::new(create) }, &messages, &mut effects);
    let id = ConsumerId::new(1);
    set.apply(&ConsumerOp::Delivered { id, ts, runs: vec![run] }, &messages, &mut effects);
    change(set.consumers.get_mut(&id).unwrap());
    ConsumerSet::from_image(&set.image())
}

/// Such a consumer would have an ack floor above its last delivery.
#[test]
fn nothing_is_pending_that_was_not_delivered() {
    assert!(with(|_| {}).is_ok());
    assert!(with(|state| state.delivered.stream = StreamSeq::new(2)).is_err());
    assert!(with(|state| state.delivered.consumer = ConsumerSeq::new(2)).is_err());
    assert!(with(|state| state.delivered.stream = StreamSeq::new(u64::MAX)).is_err());
}

/// The next consumer's id would overflow.
#[test]
fn an_id_counter_that_could_overflow_is_refused() {
    let given = |ids_given| ConsumerSet::from_image(&ConsumerSet { ids_given, ..ConsumerSet::default() }.image());
    assert!(given(u64::MAX / 2).is_ok());
    assert!(given(u64::MAX / 2 + 1).is_err());
}

/// Decoding must not allocate memory for each message of a run.
#[test]
fn a_run_of_exhausted_messages_is_cheap_however_long() {
    let far = |len: u64| {
        with(|state| {
            state.delivered.stream = StreamSeq::new(EXHAUSTED_MAX * 2);
            state.exhausted.insert_range(10..10 + len);
        })
    };
    let (_, state) = far(EXHAUSTED_MAX).unwrap().iter().map(|(id, state)| (id, state.clone())).next().unwrap();
    assert!(state.is_exhausted(StreamSeq::new(9 + EXHAUSTED_MAX)));
    assert!(!state.is_exhausted(StreamSeq::new(10 + EXHAUSTED_MAX)));
    assert!(far(EXHAUSTED_MAX + 1).is_err());
}

#[test]
fn an_image_is_counted_without_decoding_it() {
    let set = with(|state| {
        state.delivered.stream = StreamSeq::new(100);
        state.last_per_subject_through = Some(StreamSeq::new(100));
        state.exhausted.extend([10, 12]);
        state.backfill.extend([20, 21, 23]);
        state.superseded.extend([30]);
    });
    let counts = ConsumerSet::count_image(&set.unwrap().image()).unwrap();
    assert_eq!((counts.consumers, counts.pending, counts.runs, counts.letters), (1, 3, 5, 0));
}
