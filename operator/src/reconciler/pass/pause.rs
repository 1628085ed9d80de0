//! Tells the nodes of an object's pause, before its status says that it is paused.

use tracing::{info, warn};

use headwater_plan::{Plan, WaitingOn, status};

use super::{ACTIVE_POLL, Pass};
use crate::observer::Observation;
use crate::reconciler::kind::{Object, Status as _, Target};
use crate::reconciler::pauses;
use crate::reconciler::requeue::Next;
use crate::telemetry::metrics::Outcome;

impl<T: Target, K: Object<Target = T>> Pass<'_, K> {
    pub(super) fn has_unknown_pause(target: &T, observation: &Observation, observed: &mut T::Observed) -> bool {
        T::stream(observed).is_some_and(|seen| pauses::is_unknown_to_nodes(observation, target.object(), &seen.stream))
    }

    /// `None` means that the pass continues.
    pub(super) async fn pass_on_pause(
        &self,
        target: &T,
        observation: &Observation,
        observed: &mut T::Observed,
    ) -> kube_client::Result<Option<Next>> {
        if !Self::has_unknown_pause(target, observation, observed) {
            return Ok(None);
        }
        let (stream, retry) = (target.object(), Next::new(Outcome::Blocked, ACTIVE_POLL));
        if !self.context.tenure.holds() {
            return Ok(Some(retry));
        }
        let names = (stream.account.as_str(), stream.name.as_str());
        let Err(error) = self.context.observer.set_pause(observation, names, &stream.owner, true).await else {
            info!(kind = ?K::KIND, stream = %stream.owner, "the nodes have the pause");
            return Ok(None);
        };
        warn!(kind = ?K::KIND, stream = %stream.owner, %error, "the nodes have not taken the pause");
        let computed = self.report(target, observation, observed, &Plan::wait(vec![WaitingOn::Paused]));
        let mut shared = computed.shared().into_owned();
        status::note_partial_pause(&mut shared, &error.to_string());
        self.publish(computed.with_shared(shared)).await?;
        Ok(Some(retry))
    }
}
