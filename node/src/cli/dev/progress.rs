//! The progress lines of `dev` and `demo`, built from the planner's steps and waits.

use std::collections::BTreeMap;

use headwater_admin::config::is_in_memory;
use headwater_admin::safety::{self, Progress};
use headwater_admin::wire::Durability;
use headwater_admin::{GoDuration, Observed, Step, StreamView, WaitingOn, rollout};
use headwater_plan::wording::{self, Kind};

/// Follows a durability change, to report each replica that completes it.
#[derive(Default)]
pub(super) struct Switches {
    /// The durability that each voter had when it was first seen, or when it last completed a switch.
    previous: BTreeMap<String, Durability>,
}

impl Switches {
    /// One line for each replica that has switched since the last call.
    pub(super) fn completed(&mut self, observed: &Observed) -> Vec<String> {
        let (Some(group), StreamView::Present(server)) = (&observed.group, &observed.stream) else { return Vec::new() };
        let acting = rollout::acting(server);
        let (mut done, mut switched) = (0_usize, Vec::new());
        for voter in observed.voters() {
            if safety::progress(voter, group, acting) == Progress::Done {
                done += 1;
                let from = self.previous.insert(voter.node.clone(), group.desired);
                switched.extend(from.filter(|from| !acting.same(*from, group.desired)).map(|from| (&voter.node, from)));
            } else if let Some(recorded) = voter.recorded {
                self.previous.entry(voter.node.clone()).or_insert(recorded.effective);
            }
        }
        let (first, voters) = (done + 1 - switched.len(), observed.voters().count());
        let lines = switched.into_iter().zip(first..).map(|((node, from), nth)| {
            format!("{node} switched to {} ({nth} of {voters})", durability(group.desired, Some(from)))
        });
        lines.collect()
    }
}

/// The line for a step that was taken. A grant has none, because [`Switches`] reports its result.
pub(super) fn taken(kind: Kind, step: &Step, observed: &Observed) -> Option<String> {
    Some(match step {
        Step::CreateStream { .. } => "created".to_owned(),
        Step::UpdateStream { changes, .. } => format!("updated: {}", kind.changes(changes)),
        Step::Adopt { changes, previous: None, .. } => format!("adopted: {}", kind.changes(changes)),
        Step::Adopt { changes, previous: Some(owner), .. } => {
            format!("adopted from {owner}: {}", kind.changes(changes))
        }
        Step::ProposeDurability { durability: to, .. } => {
            format!("switching to {}", durability(*to, observed.group.as_ref().map(|group| group.desired)))
        }
        Step::GrantDurability { .. } => return None,
        Step::TransferLeadership { from, to } => {
            format!("transferring leadership from {from} to {to}, so that {from} can switch")
        }
        Step::DeleteStream { .. } => "deleted".to_owned(),
    })
}

/// What a step does, as the words after "cannot".
pub(super) fn action(kind: Kind, step: &Step) -> String {
    match step {
        Step::CreateStream { .. } => "create it".to_owned(),
        Step::UpdateStream { changes, .. } => format!("update it ({})", kind.changes(changes)),
        Step::Adopt { .. } => "adopt it".to_owned(),
        Step::ProposeDurability { durability: to, .. } => format!("switch to {}", durability(*to, None)),
        Step::GrantDurability { node, .. } => format!("switch {node}"),
        Step::TransferLeadership { from, to } => format!("transfer leadership from {from} to {to}"),
        Step::DeleteStream { .. } => "delete it".to_owned(),
    }
}

/// The line for a wait of a stream or consumer.
pub(super) fn waiting(kind: Kind, waiting: &WaitingOn) -> String {
    let names_fields = matches!(waiting, WaitingOn::ImmutableField { .. } | WaitingOn::DriftIgnored { .. });
    match waiting {
        _ if names_fields || kind == Kind::Consumer => format!("waiting: {}", wording::wait(kind, waiting)),
        WaitingOn::Drain { node, .. } => format!("waiting for {node} to write its messages to disk"),
        WaitingOn::Settling { node } => format!("waiting for {node} to finish switching"),
        WaitingOn::Leader { why } => format!("waiting for a leader: {why}"),
        WaitingOn::Voter { node, why } => format!("waiting for {node}: {why}"),
        other => format!("waiting: {other}"),
    }
}

/// The line for a stream or consumer that matches its manifest.
pub(super) fn in_sync(observed: &Observed) -> String {
    let lives_in_memory = matches!(&observed.stream, StreamView::Present(server) if is_in_memory(&server.config));
    match &observed.group {
        Some(group) if lives_in_memory => format!("in sync (in memory, leader {})", group.leader),
        Some(group) => format!("in sync ({}, leader {})", durability(group.promise, None), group.leader),
        None => "in sync".to_owned(),
    }
}

/// A durability in the manifest's terms. With `from`, only the part that differs from it.
fn durability(to: Durability, from: Option<Durability>) -> String {
    let interval = to.sync_interval_ms.map(|ms| format!(" every {}", GoDuration::from_millis(ms))).unwrap_or_default();
    let mode = format!("syncMode {}{interval}", to.sync_mode);
    let flush = if to.allow_async_flush { "async flush" } else { "sync flush" };
    match from {
        Some(from) if from.allow_async_flush == to.allow_async_flush => mode,
        Some(from) if (from.sync_mode, from.sync_interval_ms) == (to.sync_mode, to.sync_interval_ms) => {
            flush.to_owned()
        }
        _ => format!("{mode}, {flush}"),
    }
}

#[cfg(test)]
mod tests {
    use headwater_admin::config::{FieldChange, META_ALLOW_ASYNC_FLUSH};
    use headwater_admin::observed::{GroupView, Recorded, ReplicaView};
    use headwater_admin::{Now, ServerStream, SyncMode};
    use serde_json::json;

    use super::*;

    const ASYNC: Durability =
        Durability { sync_mode: SyncMode::Always, sync_interval_ms: None, allow_async_flush: true };
    const SYNC: Durability = Durability { allow_async_flush: false, ..ASYNC };

    /// A stream that is to have `desired`, and whose voters n1 to n3 have `effective`.
    fn observed(desired: Durability, effective: [Durability; 3]) -> Observed {
        let replica = |(effective, n): (Durability, u8)| ReplicaView {
            effective: Some(effective),
            recorded: Some(Recorded { effective, generation: 1, granted: None }),
            ..ReplicaView::unknown(&format!("n{n}"), "", Now::default())
        };
        let group = GroupView {
            leader: "n1".into(),
            term: 1,
            desired,
            generation: 2,
            barrier: None,
            promise: effective[0],
            committed: 9,
            quorum_acked_ms: None,
        };
        let server =
            ServerStream { config: json!({"num_replicas": 3}), owner: None, generation: 1, created: String::new() };
        Observed {
            stream: StreamView::Present(server),
            group: Some(group),
            replicas: effective.into_iter().zip(1_u8..).map(replica).collect(),
            ..Observed::nothing("")
        }
    }

    #[test]
    fn each_replica_is_reported_once_when_it_has_switched() {
        let mut switches = Switches::default();
        let mut lines = |effective| switches.completed(&observed(SYNC, effective));
        assert!(lines([ASYNC; 3]).is_empty());
        assert_eq!(lines([ASYNC, SYNC, ASYNC]), ["n2 switched to sync flush (1 of 3)"]);
        assert_eq!(lines([SYNC; 3]), ["n1 switched to sync flush (2 of 3)", "n3 switched to sync flush (3 of 3)"]);
        assert!(lines([SYNC; 3]).is_empty());
        assert_eq!(in_sync(&observed(SYNC, [SYNC; 3])), "in sync (syncMode always, sync flush, leader n1)");
    }

    #[test]
    fn an_in_memory_stream_is_in_sync_without_a_sync_mode() {
        let config = json!({"storage": "memory", "metadata": {"headwater.in_memory": "true"}});
        let server = ServerStream { config, owner: None, generation: 1, created: String::new() };
        let in_memory = Observed { stream: StreamView::Present(server), ..observed(SYNC, [SYNC; 3]) };
        assert_eq!(in_sync(&in_memory), "in sync (in memory, leader n1)");
    }

    #[test]
    fn a_reverted_change_reports_no_switch() {
        let mut switches = Switches::default();
        assert!(switches.completed(&observed(SYNC, [ASYNC; 3])).is_empty());
        assert!(switches.completed(&observed(ASYNC, [ASYNC; 3])).is_empty());
    }

    #[test]
    fn a_change_is_described_in_the_terms_of_the_manifest() {
        let interval = Durability { sync_mode: SyncMode::Interval, sync_interval_ms: Some(1_000), ..ASYNC };
        assert_eq!(durability(interval, Some(ASYNC)), "syncMode interval every 1s");
        assert_eq!(durability(interval, Some(SYNC)), "syncMode interval every 1s, async flush");
        let field = format!("metadata.{META_ALLOW_ASYNC_FLUSH}");
        let changes = vec![FieldChange { field, from: json!("true"), to: json!("false") }];
        let update = Step::UpdateStream { config: json!({}), changes, generation: 1 };
        assert_eq!(action(Kind::Stream, &update), "update it (allowAsyncFlush true → false)");
    }
}
