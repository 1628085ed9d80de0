//! What a consumer will do differently on the target. No I/O.

use headwater_protocol::api::stream_config::{Retention, StreamConfig};
use headwater_protocol::count::counted;

use super::consumers::Consumer;

/// `last` is the stream's last sequence, and `selected` has the streams of this migration.
pub(super) fn notes(consumer: &Consumer, stream: &StreamConfig, last: u64, selected: &[String]) -> Vec<String> {
    let (position, delivered) = (consumer.position().stream_seq, consumer.delivered.stream_seq);
    let mut notes = Vec::new();
    if position < delivered {
        notes.push(repeats(consumer, stream, position + 1, delivered));
    } else if consumer.num_redelivered > 0 {
        let exhausted = counted(consumer.num_redelivered, "message");
        notes.push(format!("gave up on {exhausted} at max_deliver, which it may no longer count or keep"));
    }
    if consumer.num_unmatched.is_none() {
        notes.push("skips any unacknowledged message that only an earlier filter of it matched".to_owned());
    }
    if consumer.config["deliver_policy"] == "last_per_subject" && stream.max_msgs_per_subject != 1 && position < last {
        notes.push(format!(
            "has the policy last_per_subject, but gets every message from {} on, even one that was superseded before \
             the consumer was created",
            position + 1
        ));
    }
    if let Some(target) = consumer.dead_letter_stream().filter(|target| !selected.iter().any(|name| name == target)) {
        notes.push(format!(
            "sends dead letters to {target}, which is not part of this migration; they are held until the target has \
             that stream"
        ));
    }
    notes.into_iter().map(|note| format!("consumer {} {note}", consumer.name)).collect()
}

/// For a consumer that goes back to `first` after it has reached `last`.
fn repeats(consumer: &Consumer, stream: &StreamConfig, first: u64, last: u64) -> String {
    let cause = match consumer.num_ack_pending {
        0 => "messages that wait for their order key, or that a wider filter added".to_owned(),
        count => counted(count, "unacknowledged message"),
    };
    if stream.retention == Retention::WorkQueue {
        format!("has {cause}, so what the queue has of {first} to {last} is delivered with new delivery counts")
    } else if consumer.dead_letter_stream().is_some() {
        format!("has {cause}, so all of {first} to {last} are delivered again, and can become dead letters again")
    } else {
        format!("has {cause}, so all of {first} to {last} are delivered again")
    }
}
