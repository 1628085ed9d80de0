//! Counts the messages that a step would remove, and withholds it until that is confirmed.

use std::hash::{BuildHasher as _, RandomState};
use std::ops::ControlFlow;
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard};
use tokio::time::timeout;

use headwater_admin_client::ClientError;
use headwater_plan::Plan;
use headwater_plan::removal::Verdict;

use super::{AFTER_STEP, Pass};
use crate::clock::now;
use crate::observer::Observation;
use crate::reconciler::kind::{Object, Target};
use crate::reconciler::requeue::Next;
use crate::telemetry::metrics::Outcome;

/// A reconcile that waits longer for its turn ends, and is repeated.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);

/// Lets one step at a time be counted and taken on each stream. Otherwise each of two consumers would count on the other
/// to keep the messages. Streams share these locks by their hash.
#[derive(Default)]
pub(crate) struct RemovalTurns {
    locks: [Mutex<()>; 32],
    hasher: RandomState,
}

/// A step that was counted, and may be taken.
pub(super) struct Counted<'a> {
    /// The note of its Warning, if it removes messages.
    pub(super) warning: Option<String>,
    _turn: Option<MutexGuard<'a, ()>>,
}

impl<'a, T: Target, K: Object<Target = T>> Pass<'a, K> {
    /// Replaces a plan whose step is withheld.
    pub(super) async fn check_removal(
        &self,
        target: &mut T,
        observation: &Observation,
        observed: &T::Observed,
        planned: &mut Plan,
    ) -> kube_client::Result<ControlFlow<Next, Option<Counted<'a>>>> {
        let asked = planned.step.as_ref().and_then(|step| Some((step, target.removal_question(step)?)));
        let Some((step, question)) = asked else { return Ok(ControlFlow::Continue(None)) };
        let RemovalTurns { locks, hasher } = &self.context.removal_turns;
        let hash = hasher.hash_one((&observation.key, &question.account, &question.stream));
        let lock = &locks[usize::from(hash.to_le_bytes()[0]) % locks.len()];
        let turn = async { if question.deletes_the_stream() { None } else { Some(lock.lock().await) } };
        let Ok(turn) = timeout(TURN_TIMEOUT, turn).await else {
            return Ok(ControlFlow::Break(Next::new(Outcome::Progressing, AFTER_STEP)));
        };
        let answer = observation.nodes.count_removal(&question, &observation.answers, now()).await;
        match question.verdict(target.object(), &answer) {
            Verdict::Take => {
                Ok(ControlFlow::Continue(Some(Counted { warning: question.warning(step, &answer), _turn: turn })))
            }
            Verdict::Withhold(why) => {
                target.object_mut().withhold(why);
                *planned = self.plan(target, observed);
                Ok(ControlFlow::Continue(None))
            }
            Verdict::Wait(message) => {
                let error = ClientError::Refused { status: 503, code: "busy".to_owned(), message };
                self.not_taken(step, target, observed, observation, &error).await.map(ControlFlow::Break)
            }
        }
    }
}
