//! Hands a stream's durability change to a wave, if many streams of its cluster are changing.

use std::time::Duration;

use kube_client::ResourceExt as _;

use headwater_crds::StreamCluster;
use headwater_plan::wave::{self, Need};
use headwater_plan::{Plan, Step};

use super::{Pass, explains_refusal};
use crate::observer::Observation;
use crate::reconciler::kind::{Object, Status as _, Target, name_of};
use crate::reconciler::requeue::Next;
use crate::reconciler::waves::Member;
use crate::telemetry::metrics::Outcome;

/// How often the status of a stream in a wave is refreshed. Leaving the wave triggers a reconcile too.
const IN_WAVE: Duration = Duration::from_secs(120);

impl<T: Target, K: Object<Target = T>> Pass<'_, K> {
    /// `None` leaves the plan to this reconcile.
    pub(super) async fn join_wave(
        &self,
        target: &T,
        cluster: &StreamCluster,
        observation: &Observation,
        observed: &mut T::Observed,
        planned: &Plan,
    ) -> kube_client::Result<Option<Next>> {
        let Some(stream) = T::stream(observed) else { return Ok(None) };
        let has_step = matches!(Need::of(stream, planned), Need::Proposal | Need::Step(_));
        // Updates count too, so that the wave is there when their durability steps follow.
        let is_changing = has_step || matches!(planned.step, Some(Step::UpdateStream { .. }));
        let is_admitted = is_changing && self.context.waves.admits(&observation.key, &self.uid);
        if !(is_admitted && has_step) || explains_refusal(self.shared().as_deref(), self.generation()) {
            return Ok(None);
        }
        let member = Member {
            kind: K::KIND,
            uid: self.uid.clone(),
            object: name_of(self.object),
            desired: target.object().clone(),
            entry: stream.stream.clone(),
            cluster: (cluster.uid(), cluster.metadata.generation),
        };
        wave::anticipate(stream);
        let computed = self.report(target, observation, observed, planned);
        let mut shared = computed.shared().into_owned();
        wave::announce(&mut shared);
        self.publish(computed.with_shared(shared)).await?;
        // An edit in the meantime has queued another reconcile.
        if !self.context.note(&self.uid, |note| note.is_edited) {
            self.context.waves.join(&observation.key, member);
        }
        Ok(Some(Next::new(Outcome::Progressing, IN_WAVE)))
    }
}
