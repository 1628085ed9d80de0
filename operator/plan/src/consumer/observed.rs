//! What is known of a consumer, and which node to ask about it.

use headwater_crds::Reason;
use serde_json::Value;

use super::DesiredConsumer;
use super::wire::ConsumerReport;
use crate::{NodeAnswer, Now, ServerStream, StreamView, assemble};

/// One observation of a consumer.
#[derive(Clone, Debug, PartialEq)]
pub struct ObservedConsumer {
    /// Its configuration and owner.
    pub entry: StreamView,
    /// Admin URL of the node that answered, which also takes changes.
    pub url: String,
    /// Why `entry` is unknown, if it is.
    pub(super) reason: Reason,
    pub(super) limits: Value,
    /// Pending, unacknowledged and redelivered messages.
    pub(super) counts: Option<[u64; 3]>,
    /// When the oldest undelivered and the oldest unacknowledged message were stored.
    pub(super) oldest: [Option<String>; 2],
    pub(super) dead_letters_held: u64,
    pub(super) dead_letter_error: Option<String>,
}

impl ObservedConsumer {
    /// No node can report whether the consumer exists.
    pub fn unknown(reason: Reason, why: String) -> Self {
        Self { entry: StreamView::Unknown { why }, reason, ..Self::absent("") }
    }

    /// The request failed.
    pub fn unreachable(why: String) -> Self {
        Self::unknown(Reason::ClusterUnreachable, why)
    }

    /// The stream's leader has no admin routes for consumers.
    pub fn unsupported() -> Self {
        Self::unknown(
            Reason::Refused,
            "the stream's leader is too old for Consumer objects; upgrade the nodes".to_owned(),
        )
    }

    /// The node at `url` says that it does not exist.
    pub fn absent(url: &str) -> Self {
        Self {
            entry: StreamView::Absent,
            url: url.to_owned(),
            reason: Reason::Unknown,
            limits: Value::Null,
            counts: None,
            oldest: [None, None],
            dead_letters_held: 0,
            dead_letter_error: None,
        }
    }

    /// The node at `url` reports it.
    pub fn present(url: &str, report: ConsumerReport) -> Self {
        let counts = Some([report.num_pending, report.num_ack_pending, report.num_redelivered]);
        let oldest = [report.oldest_undelivered, report.oldest_unacknowledged];
        let ConsumerReport { config, owner, generation, created, limits, dead_letters_held, dead_letter_error, .. } =
            report;
        let entry = StreamView::Present(ServerStream { config, owner, generation, created });
        Self { entry, limits, counts, oldest, dead_letters_held, dead_letter_error, ..Self::absent(url) }
    }
}

impl DesiredConsumer {
    /// The admin URL of the node to ask: the leader of the stream.
    ///
    /// # Errors
    /// Why there is none. The consumers of such a stream then wait without sending any request.
    pub fn locate<'a>(&self, answers: &'a [NodeAnswer], now: Now) -> Result<&'a str, (Reason, String)> {
        let (account, stream) = (&self.object.account, &self.stream);
        let reports = || answers.iter().filter_map(|answer| Some((answer.url.as_str(), answer.report.as_ref().ok()?)));
        let observed = assemble(account, stream, answers, StreamView::Absent, now);
        let leader = reports().find(|(_, report)| observed.leader() == Some(report.node.as_str()));
        // Only the catalog can confirm that the stream is gone, and any node forwards to it.
        if let Some((url, _)) = leader.or_else(|| reports().next().filter(|_| self.object.deleting)) {
            return Ok(url);
        }
        let exists = reports().any(|(_, report)| report.stream(account, stream).is_some());
        let stream = crate::qualified_name(account, stream);
        Err(if exists {
            (Reason::NoLeader, format!("stream {stream} has no leader"))
        } else if !answers.is_empty() && reports().count() == answers.len() {
            (Reason::StreamMissing, format!("stream {stream} does not exist; spec.streamName is its name in JetStream"))
        } else {
            (Reason::ClusterUnreachable, format!("no reachable node has stream {stream}"))
        })
    }
}
