//! Exactly one event for each recovery of a replica.
//!
//! The event is created before its record enters the status, under a name derived from the record. An operator that
//! dies in between tries again and gets `AlreadyExists`; once the record is in the status, nobody tries.

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::api::events::v1::Event;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use k8s_openapi::jiff::Timestamp;
use kube_client::Api;
use kube_client::api::PostParams;
use sha2::{Digest as _, Sha256};
use tracing::warn;

use headwater_crds::StreamStatus;
use headwater_crds::status::{LastRecovery, RecoveryCause};

use super::Events;
use crate::kubernetes::writes::code;

/// How much of the object's name fits into the event's, which has at most 253 characters.
const NAME_CHARS_MAX: usize = 200;

impl Events {
    /// Publishes the recoveries that are new in `computed`. A record is taken out again if its event must be
    /// retried, or if its node is `held` because an earlier recovery has had no event yet.
    pub(crate) async fn publish_recoveries(
        &self,
        about: &ObjectReference,
        published: &StreamStatus,
        computed: &mut StreamStatus,
        held: &[String],
    ) {
        for (node, record) in std::mem::take(&mut computed.last_recoveries) {
            let before = published.last_recoveries.get(&node);
            let is_published =
                before == Some(&record) || (!held.contains(&node) && self.create_once(about, &node, &record).await);
            if let Some(shown) = if is_published { Some(record) } else { before.cloned() } {
                computed.last_recoveries.insert(node, shown);
            }
        }
    }

    /// Publishes recoveries that never enter the status, in order. Returns false if that must be retried.
    pub(crate) async fn publish_earlier(&self, about: &ObjectReference, node: &str, records: &[LastRecovery]) -> bool {
        for record in records {
            if !self.create_once(about, node, record).await {
                return false;
            }
        }
        true
    }

    /// Returns false if another attempt may succeed.
    async fn create_once(&self, about: &ObjectReference, node: &str, record: &LastRecovery) -> bool {
        let event = Event {
            metadata: ObjectMeta { name: Some(event_name(about, node, record)), ..ObjectMeta::default() },
            type_: Some(if record.cause == RecoveryCause::CleanStop { "Normal" } else { "Warning" }.to_owned()),
            reason: Some("ReplicaRecovered".to_owned()),
            action: Some("Recover".to_owned()),
            note: Some(format!("{node} {record}")),
            regarding: Some(about.clone()),
            event_time: Some(MicroTime(Timestamp::now())),
            reporting_controller: Some(self.reporter.controller.clone()),
            reporting_instance: self.reporter.instance.clone(),
            ..Event::default()
        };
        let events: Api<Event> = Api::namespaced(self.client.clone(), about.namespace.as_deref().unwrap_or_default());
        let params = PostParams::default();
        match Box::pin(events.create(&params, &event)).await {
            Err(error) if code(&error) != Some(409) => {
                warn!(%error, node, "recovery event not written");
                // A policy or quota that forbids events must not keep the record out of the status.
                matches!(code(&error), Some(400 | 403 | 422))
            }
            _ => true,
        }
    }
}

fn event_name(about: &ObjectReference, node: &str, record: &LastRecovery) -> String {
    let uid = about.uid.as_deref().unwrap_or_default();
    let digest = Sha256::digest(format!("{uid}/{node}/{}", record.started_at));
    let id = digest.iter().take(8).fold(0_u64, |id, byte| (id << 8) | u64::from(*byte));
    let name: String = about.name.as_deref().unwrap_or_default().chars().take(NAME_CHARS_MAX).collect();
    format!("{}.recovery-{id:016x}", name.trim_end_matches(['.', '-']))
}
