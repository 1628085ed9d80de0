//! Kubernetes events about what was decided, with reasons from a closed set.

mod recovery;

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use k8s_openapi::api::core::v1::ObjectReference;
use kube_client::Client;
use kube_runtime::events::{Event, EventType, Recorder, Reporter};
use tracing::warn;

use headwater_plan::events::Reason;
use headwater_plan::wording::wording;

/// The API server refuses longer notes (bytes).
const NOTE_BYTES_MAX: usize = 1024;

/// Writes events; a failure is logged and otherwise ignored, because an event is never the only record of a decision.
#[derive(Clone)]
pub(crate) struct Events {
    recorder: Recorder,
    client: Client,
    reporter: Reporter,
}

impl Events {
    pub(crate) fn new(client: Client, identity: &str) -> Self {
        let reporter = Reporter { controller: "headwater-operator".to_owned(), instance: Some(identity.to_owned()) };
        Self { recorder: Recorder::new(client.clone(), reporter.clone()), client, reporter }
    }

    pub(crate) async fn publish(&self, about: &ObjectReference, reason: Reason, note: impl Into<String>) {
        self.publish_with(about, None, reason, note).await;
    }

    /// Also names another object that it concerns.
    pub(crate) async fn publish_with(
        &self,
        about: &ObjectReference,
        secondary: Option<ObjectReference>,
        reason: Reason,
        note: impl Into<String>,
    ) {
        let note = note.into();
        let event = Event {
            type_: if reason.is_warning() { EventType::Warning } else { EventType::Normal },
            reason: reason.text().to_owned(),
            action: if reason.describes_a_wait() { action(&note) } else { exact_action(&note) },
            note: Some(shortened(note)),
            secondary,
        };
        if let Err(error) = self.recorder.publish(&event, about).await {
            warn!(%error, reason = reason.text(), "event not written");
        }
    }
}

/// An action that merges notes which differ only in their numbers.
fn action(note: &str) -> String {
    exact_action(&wording(note))
}

/// Events that differ only in their note are merged under the first note, so the action carries a hash of it.
fn exact_action(note: &str) -> String {
    let mut hasher = DefaultHasher::new();
    note.hash(&mut hasher);
    format!("Reconcile-{:08x}", hasher.finish() >> 32)
}

/// Cuts at a character boundary.
fn shortened(mut note: String) -> String {
    if note.len() > NOTE_BYTES_MAX {
        let end = (0..=NOTE_BYTES_MAX - 3).rev().find(|at| note.is_char_boundary(*at)).unwrap_or(0);
        note.truncate(end);
        note.push_str("...");
    }
    note
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_that_differ_only_in_numbers_are_one_event() {
        assert_eq!(action("n1 is CatchingUp: 12 behind"), action("n1 is CatchingUp: 7 behind"));
        assert_ne!(action("n1 is CatchingUp"), action("n1 is Persisting"));
        assert_ne!(action("n1 is CatchingUp"), action("n2 is CatchingUp"));
    }

    #[test]
    fn a_long_note_is_cut_at_a_character_boundary() {
        let note = shortened("é".repeat(NOTE_BYTES_MAX));
        assert!(note.len() <= NOTE_BYTES_MAX && note.ends_with("é..."));
        assert_eq!(shortened("short".to_owned()), "short");
    }
}
