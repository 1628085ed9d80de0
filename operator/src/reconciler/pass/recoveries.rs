//! Events for the recoveries that a later one replaced before the operator saw them (ADR 55).

use serde_json::json;
use tracing::warn;

use headwater_plan::events::recoveries::Reported;
use headwater_plan::{Desired, Now};

use super::Pass;
use crate::kubernetes::definitions;
use crate::observer::Observation;
use crate::reconciler::kind::{Object, Target};
use crate::telemetry::metrics::Kind;

impl<T: Target, K: Object<Target = T>> Pass<'_, K> {
    /// Creates their events, and notes the nodes for which that must be retried.
    pub(super) async fn publish_missed_recoveries(&self, stream: &Desired, observation: &Observation) {
        if K::KIND == Kind::Consumer {
            return;
        }
        let created = self.object.meta().creation_timestamp.as_ref().map_or(0, |time| time.0.as_millisecond());
        let published = self.shared();
        let gaps = observation.recovery_gaps(stream, |node| {
            let in_status = published.as_ref().and_then(|status| status.last_recoveries.get(node));
            Reported::new(in_status, Now::from_unix_ms(created))
        });
        let mut unreported = Vec::new();
        if !gaps.is_empty() && Self::can_store_records() {
            let about = self.object.object_ref(&());
            for gap in &gaps {
                let is_done = match self.context.observer.missed_recoveries(observation, stream, gap).await {
                    Ok(missed) => self.context.events.publish_earlier(&about, gap.node, &missed).await,
                    Err(error) => {
                        warn!(%error, node = gap.node, stream = %stream.owner, "the history of recoveries was not read");
                        false
                    }
                };
                if !is_done {
                    unreported.push(gap.node.to_owned());
                }
            }
        }
        self.context.note(&self.uid, |note| note.unreported_recoveries = unreported);
    }

    /// With an older CRD, the status could not remember which events exist.
    fn can_store_records() -> bool {
        let status = json!({"replicas": [{"lastRecovery": {}}]});
        definitions::storable_json(&K::kind(&()), &status) == status
    }
}
