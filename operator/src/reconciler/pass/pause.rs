//! Tells the nodes of an object's pause, before its status says that it is paused.

use kube_client::ResourceExt as _;
use tracing::{info, warn};

use headwater_crds::{PAUSED_ANNOTATION, StreamCluster};
use headwater_plan::wire::Owner;
use headwater_plan::{Plan, WaitingOn, status};

use super::{ACTIVE_POLL, Pass};
use crate::observer::Observation;
use crate::reconciler::kind::{Object, Status as _, Target};
use crate::reconciler::pauses;
use crate::reconciler::requeue::Next;
use crate::telemetry::metrics::{Kind, Outcome};

impl<T: Target, K: Object<Target = T>> Pass<'_, K> {
    pub(super) fn has_unknown_pause(target: &T, observation: &Observation, observed: &mut T::Observed) -> bool {
        T::stream(observed).is_some_and(|seen| pauses::is_unknown_to_nodes(observation, target.object(), &seen.stream))
    }

    /// An object with an invalid spec names no stream, but may still own one that is in the middle of a change.
    /// Returns false if that must be tried again.
    pub(super) async fn pause_owned_stream(&self, cluster: Option<&StreamCluster>) -> bool {
        let is_paused = self.object.annotations().get(PAUSED_ANNOTATION).is_some_and(|value| value == "true");
        let Some(cluster) = cluster.filter(|_| is_paused && K::KIND != Kind::Consumer) else { return true };
        let observer = &self.context.observer;
        let observation = observer.poll(cluster).await;
        let is_ours = |owner: &Owner| owner.uid == self.uid;
        match observation.pauses() {
            None => return observation.has_node_without_pauses(),
            Some(pauses) if pauses.values().any(is_ours) => return true,
            Some(_) if !self.context.tenure.holds() => return false,
            Some(_) => {}
        }
        let pause = async {
            let streams = observer.stream_list(&observation, None).await?.streams.unwrap_or_default();
            let owned =
                streams.iter().find_map(|stream| Some((stream, stream.owner.as_ref().filter(|it| is_ours(it))?)));
            let Some((stream, owner)) = owned else { return Ok(()) };
            observer.set_pause(&observation, (&stream.account, &stream.name), owner, true).await
        };
        let name = self.object.name_any();
        pause
            .await
            .inspect_err(|error| warn!(kind = ?K::KIND, name, %error, "the nodes have not taken the pause"))
            .is_ok()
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
