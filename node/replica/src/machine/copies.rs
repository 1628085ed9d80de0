//! Admits messages from other streams, at the leader: those that a mirror or source has copied, and dead letters.

use headwater_core::ids::Timestamp;
use headwater_core::stream::{Copied, CopyError, Origin, OriginId, PubRefusal, StorageKind, StreamState};
use headwater_protocol::api::error::ApiError;
use headwater_protocol::copy::Batch;
use headwater_storage::blocks::StreamStore;
use tokio::sync::oneshot;

use super::leader::{CommandResult, Leader};
use super::{Effect, Effects, Machine, PublishFacts};

/// Lets the caller wait until an admitted batch is stored.
#[must_use]
pub struct Receipt(Option<oneshot::Receiver<CommandResult>>);

impl Receipt {
    /// Waits until the batch is as durable as the stream promises. After an error, any prefix of it may be.
    pub async fn stored(self) -> Result<(), CopyError> {
        let Some(result) = self.0 else { return Ok(()) };
        if matches!(result.await, Ok(Ok(_))) { Ok(()) } else { Err(CopyError::Stream(PubRefusal::NotReady)) }
    }
}

impl Machine {
    pub(crate) fn forget_cursor(&mut self, origin: OriginId) {
        if let Some(leader) = &mut self.leader {
            leader.admission.forget_cursor(origin);
        }
    }

    /// Admits a batch from `origin`. `None` if it is not fully admitted yet, and must be passed again.
    pub(crate) fn copy(
        &mut self,
        origin: &Origin,
        batch: &Batch,
        now: Timestamp,
        facts: PublishFacts<'_>,
        fx: &mut Effects,
    ) -> Result<Option<Receipt>, CopyError> {
        let (leader, state, store) = self.prepare_copy(facts)?;
        let copied = leader.admission.admit_copies(state, store, origin, batch, now);
        leader.queue_republished();
        fx.push(Effect::WakeLog);
        let Copied::All(ordinal) = copied? else { return Ok(None) };
        Ok(Some(Receipt(ordinal.map(|ordinal| {
            let (waiter, result) = oneshot::channel();
            leader.waiters(ordinal).command = Some(waiter);
            result
        }))))
    }

    /// Admits as many dead letters of a batch as it can for now.
    pub(crate) fn admit_dead_letters(
        &mut self,
        source: &str,
        batch: &Batch,
        now: Timestamp,
        facts: PublishFacts<'_>,
        fx: &mut Effects,
    ) -> Result<(), ApiError> {
        // What the source keeps for its letters must not block the letters that release it.
        let account_space =
            |storage: StorageKind| (facts.account_space)(storage).map(|space| space.saturating_add(batch.pending));
        let (leader, state, store) = self.prepare_copy(PublishFacts { account_space: &account_space, ..facts })?;
        let admitted = leader.admission.admit_dead_letters(state, store, source, batch, now);
        leader.queue_republished();
        fx.push(Effect::WakeLog);
        admitted
    }

    /// Checks that this replica leads and has capacity.
    fn prepare_copy(
        &mut self,
        facts: PublishFacts<'_>,
    ) -> Result<(&mut Leader, &StreamState, &StreamStore), CopyError> {
        let space = self.account_space(facts);
        let Self { state, store, leader, .. } = self;
        let leader = leader.as_mut().ok_or(CopyError::Stream(PubRefusal::NotReady))?;
        if let Some(why) = leader.load(store, facts.is_low_on_space).rejection() {
            return Err(CopyError::Stream(why));
        }
        leader.admission.set_compressing(facts.may_compress);
        leader.admission.set_account_room(space);
        Ok((leader, state, store))
    }
}
