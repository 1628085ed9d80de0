//! The `DataLost` condition, and the annotation that acknowledges it.
//!
//! Replicas report their own losses, until those are accepted on the nodes. The annotation does that for unsynced
//! losses, but not for damage, whose acceptance drops messages. That a whole stream was replaced or emptied shows only
//! in its creation time. So the condition itself records that, until it is acknowledged.

use headwater_admin::config::{RestoredFrom, is_in_memory, restored_from};
use headwater_crds::conditions::find;
use headwater_crds::{
    ACKNOWLEDGE_LOSS_ANNOTATION, Condition, ConditionType, Reason, ReplicaRole, StreamStatus, UpdatePolicy,
};
use jiff::Timestamp;

use super::{Report, YES};
use crate::Desired;
use crate::observed::{Observed, ReplicaView, ServerStream, StreamView};
use crate::wire::LossKind;

/// The reason after an in-memory stream has started empty.
const STREAM_EMPTIED: &str = "StreamEmptied";
/// Precedes what the replicas of a stream's successor report.
const SINCE: &str = "; since then: ";
const BAD_ANNOTATION: &str = "; the object's acknowledgement is ignored, because it is not an RFC 3339 time";
/// Precedes the annotation, with which a message ends.
const ADVICE: &str = "; to acknowledge this, annotate the object with ";
const NOT_ACCEPTED: &str =
    "; the nodes have not taken the object's acknowledgement yet, and the operator's log says why";

/// What happened, without advice.
struct Finding {
    reason: &'static str,
    text: String,
}

impl Report<'_> {
    /// The damage that the replicas report, if any.
    pub(super) fn damage(&self) -> Option<String> {
        self.lost(LossKind::Damaged)
    }

    pub(super) fn data_lost(&self) -> Option<Condition> {
        let old = find(self.old(), ConditionType::DataLost);
        let lost = |kind, reason: Reason| self.lost(kind).map(|text| Finding { reason: reason.as_str(), text });
        let reported = lost(LossKind::Damaged, Reason::MessagesDamaged)
            .or_else(|| lost(LossKind::Unsynced, Reason::MessagesUnsynced));
        let with_advice = |Finding { reason, mut text }| {
            if reason == Reason::MessagesUnsynced.as_str() {
                text.extend(self.unsynced_advice());
            }
            Finding { reason, text }
        };
        let Finding { reason, text } = match (self.replacement(old), self.server) {
            // Without the stream's creation time, nothing can be acknowledged.
            (Some(_), None) if self.observed.stream != StreamView::Absent => return old.cloned(),
            (Some(gone), None) => gone,
            (Some(Finding { reason, text }), Some(server)) if !self.is_acknowledged(&server.created) => {
                let since = reported.map(|then| format!("{SINCE}{}", then.text)).unwrap_or_default();
                let advice =
                    format!("{}{ADVICE}{ACKNOWLEDGE_LOSS_ANNOTATION}={}", self.bad_annotation(), server.created);
                Finding { reason, text: format!("{text}{since}{advice}") }
            }
            (Some(_), Some(_)) => with_advice(reported?),
            // A replica that does not answer may still have the loss that it has reported.
            (None, _) if reported.is_none() && !self.knows_losses() => return old.cloned(),
            (None, _) => with_advice(reported?),
        };
        let (kind, generation) = (ConditionType::DataLost, self.desired.generation);
        Some(Condition::new(kind, YES, reason, text, generation, self.old(), &self.now))
    }

    fn unsynced_advice(&self) -> Option<String> {
        let newest = self.observed.replicas.iter().flat_map(unsynced).max()?.1;
        Some(match self.is_acknowledged(newest) {
            _ if !may_accept(self.desired, self.server?) => {
                "; only an object that manages the stream and is not paused can acknowledge this".to_owned()
            }
            true => NOT_ACCEPTED.to_owned(),
            false => format!("{}{ADVICE}{ACKNOWLEDGE_LOSS_ANNOTATION}={newest}", self.bad_annotation()),
        })
    }

    /// The losses of this kind that the replicas report, if any.
    fn lost(&self, kind: LossKind) -> Option<String> {
        let of = |replica: &'_ ReplicaView| {
            let losses = replica.losses.iter().filter(|loss| loss.kind == kind);
            losses.map(|loss| format!("{}: {loss}", replica.node)).collect::<Vec<_>>()
        };
        let texts: Vec<String> = self.observed.replicas.iter().flat_map(of).collect();
        (!texts.is_empty()).then(|| texts.join("; "))
    }

    /// Whether every replica is reachable and open. Before that, a replica cannot report its losses.
    fn knows_losses(&self) -> bool {
        let knows = |replica: &ReplicaView| replica.reach.is_reachable() && replica.role != ReplicaRole::Unknown;
        !self.observed.replicas.is_empty() && self.observed.replicas.iter().all(knows)
    }

    fn is_acknowledged(&self, created: &str) -> bool {
        let until = self.desired.acknowledged_loss().and_then(parse);
        until.zip(parse(created)).is_some_and(|(until, created)| created <= until)
    }

    fn bad_annotation(&self) -> &'static str {
        let is_bad = self.desired.acknowledged_loss().is_some_and(|value| parse(value).is_none());
        if is_bad { BAD_ANNOTATION } else { "" }
    }

    /// What became of the stream that this object managed, if it was deleted, replaced or emptied.
    fn replacement(&self, old: Option<&Condition>) -> Option<Finding> {
        let recorded = old.and_then(recorded);
        let known = self.previous.and_then(|previous| previous.last_applied.as_ref()?.created.as_deref());
        let Some(known) = known else { return recorded };
        let recreated = |text| Finding { reason: Reason::StreamRecreated.as_str(), text };
        match &self.observed.stream {
            StreamView::Absent if !self.desired.deleting => {
                Some(recreated(format!("the stream created {known} is gone from the server; its messages are lost")))
            }
            StreamView::Present(server) if server.created != known => {
                let advised = old.filter(|_| recorded.is_some()).map(advised_value);
                Some(match advised {
                    // Only the first sight of the new stream tells how it came about, because the object then adopts it.
                    Some(Some(created)) if created == server.created => return recorded,
                    // A replacement has no owner, unless this object has created it after finding the stream gone.
                    _ if self.is_in_memory() && self.desired.manages(server) && advised != Some(None) => Finding {
                        reason: STREAM_EMPTIED,
                        text: format!(
                            "the stream lives in memory, and started empty at {} because all its replicas had \
                             restarted; any messages and consumers that it had are lost",
                            server.created
                        ),
                    },
                    _ => recreated(replaced(known, server)),
                })
            }
            StreamView::Absent | StreamView::Present(_) | StreamView::Unknown { .. } => recorded,
        }
    }
}

/// The nodes that report unsynced losses which the object acknowledges, each with the time of the newest of those.
pub fn acknowledged_losses(desired: &Desired, observed: &Observed) -> Vec<(String, String)> {
    let is_allowed = matches!(&observed.stream, StreamView::Present(server) if may_accept(desired, server));
    let Some(until) = desired.acknowledged_loss().and_then(parse).filter(|_| is_allowed) else { return Vec::new() };
    let newest = |replica: &ReplicaView| {
        let (_, since) = unsynced(replica).filter(|(at, _)| *at <= until).max()?;
        Some((replica.node.clone(), since.to_owned()))
    };
    observed.replicas.iter().filter_map(newest).collect()
}

/// The observation with the time at which an in-memory stream last started empty, if that is later than the catalog
/// says. `reported` are the creation times from its running replicas. While none runs, the status remembers it.
pub fn with_empty_start(
    desired: &Desired,
    observed: &Observed,
    reported: &[String],
    previous: Option<&StreamStatus>,
) -> Option<Observed> {
    let StreamView::Present(server) = &observed.stream else { return None };
    let previous = previous.filter(|_| is_in_memory(&server.config) && desired.manages(server));
    let applied = previous.and_then(|status| status.last_applied.as_ref()?.created.as_deref());
    let advised = previous.and_then(|status| find(&status.conditions, ConditionType::DataLost));
    let advised = advised.filter(|old| old.reason == STREAM_EMPTIED).and_then(advised_value);
    let times = reported.iter().map(String::as_str).chain(applied).chain(advised);
    let latest = times.max_by_key(|time| parse(time)).filter(|latest| parse(latest) > parse(&server.created))?;
    let stream = StreamView::Present(ServerStream { created: latest.to_owned(), ..server.clone() });
    Some(Observed { stream, ..observed.clone() })
}

/// An acceptance hides the loss from every user of the stream.
fn may_accept(desired: &Desired, server: &ServerStream) -> bool {
    desired.manages(server) && desired.update != UpdatePolicy::ObserveOnly && !desired.paused
}

/// When the replica noticed each of its unsynced losses, parsed and as it was reported.
fn unsynced(replica: &ReplicaView) -> impl Iterator<Item = (Timestamp, &str)> {
    let losses = replica.losses.iter().filter(|loss| loss.kind == LossKind::Unsynced);
    losses.filter_map(|loss| Some((parse(&loss.since)?, loss.since.as_str())))
}

fn replaced(known: &str, server: &ServerStream) -> String {
    match restored_from(&server.config) {
        Some(RestoredFrom::Backup { id, started }) => format!(
            "the stream was restored from backup {id}, taken at {started}; any messages that it took after that are lost"
        ),
        Some(RestoredFrom::Unknown) => {
            "the stream was restored from a backup; any messages that the restore did not bring back are lost"
                .to_owned()
        }
        None => format!(
            "the stream created {known} was replaced by one created {}; earlier messages are lost, unless they were \
             restored",
            server.created
        ),
    }
}

/// The replacement that an earlier condition records.
fn recorded(old: &Condition) -> Option<Finding> {
    let reason = [Reason::StreamRecreated.as_str(), STREAM_EMPTIED].into_iter().find(|reason| old.reason == *reason)?;
    let end = [SINCE, BAD_ANNOTATION, ADVICE].into_iter().filter_map(|part| old.message.find(part)).min();
    Some(Finding { reason, text: old.message[..end.unwrap_or(old.message.len())].to_owned() })
}

/// The value of the annotation that would acknowledge this condition: the present stream's creation time.
fn advised_value(condition: &Condition) -> Option<&str> {
    Some(condition.message.rsplit_once(ADVICE)?.1.split_once('=')?.1)
}

/// Whether the stream that `old` ended with has been lost in its turn.
pub(crate) fn has_later_loss(old: &Condition, new: &Condition) -> bool {
    recorded(new).is_some() && advised_value(old).is_some_and(|created| advised_value(new) != Some(created))
}

fn parse(time: &str) -> Option<Timestamp> {
    time.parse().ok()
}
