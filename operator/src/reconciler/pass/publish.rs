//! Writes an object's status, and the events that follow from its changes.

use tokio::time::Instant;

use headwater_crds::StreamStatus;
use headwater_plan::events::object_events;
use headwater_plan::status;

use super::Pass;
use crate::clock::now;
use crate::kubernetes::definitions;
use crate::kubernetes::writes::{is_refusal, write_status};
use crate::reconciler::kind::{Object, Status as _, Target};
use crate::telemetry::metrics::Kind;

impl<T: Target, K: Object<Target = T>> Pass<'_, K> {
    pub(super) async fn publish_unplanned(&self, shared: StreamStatus) -> kube_client::Result<()> {
        self.publish(self.published().cloned().unwrap_or_default().with_shared(shared)).await
    }

    /// Queues the object for a write of its numbers, and returns whether its time has come.
    fn has_write_slot(&self) -> bool {
        let pacer = if K::KIND == Kind::Consumer { &self.context.consumer_writes } else { &self.context.stream_writes };
        self.context.note(&self.uid, |note| *note.write_slot.get_or_insert_with(|| pacer.reserve()) <= Instant::now())
    }

    /// Writes the status if that is due, with an event for each notable change.
    pub(super) async fn publish(&self, computed: T::Status) -> kube_client::Result<()> {
        let (published, about) = (self.published().cloned().unwrap_or_default(), self.object.object_ref(&()));
        let computed = definitions::storable(&K::kind(&()), computed);
        let mut shared = computed.shared().into_owned();
        let held = self.context.note(&self.uid, |note| note.unreported_recoveries.clone());
        self.context.events.publish_recoveries(&about, &published.shared(), &mut shared, &held).await;
        let computed = computed.with_shared(shared);
        let written = self.context.note(&self.uid, |note| note.status_written);
        let since_ms = written.map_or(i64::MAX, |at| i64::try_from(at.elapsed().as_millis()).unwrap_or(i64::MAX));
        if !published.write_due(&computed, since_ms) {
            return Ok(());
        }
        // Changes of state, and the progress of a recovery or a flush, do not queue.
        if !published.write_due(&computed, status::INDEX_WRITE_BUSY_MS) && !self.has_write_slot() {
            return Ok(());
        }
        match self.write(&published, &computed).await {
            Err(error) if is_refusal(&error) => {
                Box::pin(self.write_fallback(&published, &computed)).await;
                Err(error)
            }
            written => written,
        }
    }

    /// Replaces a status that would otherwise stay as it is, however false it becomes.
    async fn write_fallback(&self, published: &T::Status, rejected: &T::Status) {
        for shared in status::fallbacks(&rejected.shared(), &published.shared(), now()) {
            let fallback = definitions::storable(&K::kind(&()), published.clone().with_shared(shared));
            if !self.write(published, &fallback).await.is_err_and(|error| is_refusal(&error)) {
                return;
            }
        }
    }

    async fn write(&self, published: &T::Status, computed: &T::Status) -> kube_client::Result<()> {
        write_status(&self.context.client, self.object, computed).await?;
        self.context.metrics.status_written(K::KIND);
        self.context.note(&self.uid, |note| (note.status_written, note.write_slot) = (Some(Instant::now()), None));
        for (reason, note) in object_events::between(&published.shared(), &computed.shared()) {
            self.context.events.publish(&self.object.object_ref(&()), reason, note).await;
        }
        Ok(())
    }
}
