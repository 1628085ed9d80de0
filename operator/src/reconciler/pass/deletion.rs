//! Adds the object's finalizer, and removes it once deletion is complete.

use tokio::time::Instant;

use headwater_plan::StreamView;
use headwater_plan::events::Reason;

use super::{ACTIVE_POLL, Pass};
use crate::kubernetes::definitions;
use crate::kubernetes::writes::set_finalizer;
use crate::reconciler::finalizer::{FinalizerAction, Release};
use crate::reconciler::kind::{Object, Target};
use crate::reconciler::requeue::Next;
use crate::telemetry::metrics::Outcome;

impl<T: Target, K: Object<Target = T>> Pass<'_, K> {
    /// Adds or removes the finalizer. `None` means that the pass continues.
    pub(super) async fn settle_finalizer(&self, action: FinalizerAction) -> kube_client::Result<Option<Next>> {
        let release = match action {
            FinalizerAction::Keep => return Ok(None),
            FinalizerAction::Delete => {
                let seen = self.context.note(&self.uid, |note| *note.deletion_seen.get_or_insert_with(Instant::now));
                if !definitions::is_terminating::<K>(&self.context.quick, seen).await? {
                    return Ok(None);
                }
                Release::DefinitionDeleted
            }
            FinalizerAction::Leave => return Ok(Some(Next { outcome: Outcome::Settled, after: None })),
            FinalizerAction::Add | FinalizerAction::Drop => {
                // The change triggers the next reconcile; the pause covers a missed watch event.
                set_finalizer(&self.context.client, self.object, action == FinalizerAction::Add).await?;
                return Ok(Some(Next::new(Outcome::Progressing, ACTIVE_POLL)));
            }
            FinalizerAction::Remove(release) => release,
        };
        let (reason, note) = release.event(T::NOUN);
        self.release(reason, note).await.map(Some)
    }

    /// The target is gone from the server, or was never this object's.
    pub(super) async fn finish_deletion(&self, target: &T, entry: &StreamView) -> kube_client::Result<Next> {
        let noun = T::NOUN;
        let owner = match entry {
            StreamView::Absent => return self.release(T::DELETED, format!("the {noun} is gone from the server")).await,
            StreamView::Unknown { .. } => {
                return self
                    .release(Reason::DataRetained, format!("this object never had a {noun}; nothing is deleted"))
                    .await;
            }
            StreamView::Present(server) => &server.owner,
        };
        let note = match owner {
            Some(owner) if !owner.same(&target.object().owner) => {
                format!("the {noun} on the server belongs to {owner}, and stays")
            }
            _ => format!("the {noun} on the server is not this object's, and stays"),
        };
        self.release(Reason::DataRetained, note).await
    }

    pub(super) async fn release(&self, reason: Reason, note: String) -> kube_client::Result<Next> {
        self.context.events.publish(&self.object.object_ref(&()), reason, note).await;
        set_finalizer(&self.context.client, self.object, false).await?;
        self.context.forget(&self.uid);
        Ok(Next { outcome: Outcome::Settled, after: None })
    }
}
