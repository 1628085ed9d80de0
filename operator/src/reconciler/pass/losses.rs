//! Passes an object's acknowledgement of a loss on to the nodes that report it.

use tracing::{info, warn};

use headwater_plan::status::acknowledged_losses;

use super::Pass;
use crate::observer::Observation;
use crate::reconciler::kind::{Object, Target};

impl<T: Target, K: Object<Target = T>> Pass<'_, K> {
    pub(super) fn has_acknowledged_loss(target: &T, observed: &mut T::Observed) -> bool {
        T::stream(observed).is_some_and(|seen| !acknowledged_losses(target.object(), seen).is_empty())
    }

    /// Returns whether a node has accepted a loss. After a failure the status says that the loss is still reported.
    pub(super) async fn accept_losses(
        &self,
        target: &T,
        observation: &Observation,
        observed: &mut T::Observed,
    ) -> bool {
        let stream = target.object();
        let losses = T::stream(observed).map(|seen| acknowledged_losses(stream, seen)).unwrap_or_default();
        let (names, mut has_accepted) = ((stream.account.as_str(), stream.name.as_str()), false);
        for (node, until) in &losses {
            if !self.context.tenure.holds() {
                break;
            }
            match self.context.observer.accept_unsynced(observation, names, node, until).await {
                Ok(()) => {
                    info!(kind = ?K::KIND, stream = %stream.owner, node, until, "the node has accepted a loss");
                    has_accepted = true;
                }
                Err(error) => warn!(kind = ?K::KIND, stream = %stream.owner, node, %error, "a loss was not accepted"),
            }
        }
        has_accepted
    }
}
