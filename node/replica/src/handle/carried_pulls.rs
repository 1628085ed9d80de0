//! Carries waiting pulls to the next leader in a planned transfer, so that ordered consumers do not notice it.
//!
//! The former leader *offers* the pulls, and *releases* them once it has the answer. Until then it is the one to end
//! them if anything fails. The new leader serves them only after the release, and ends them if none arrives. So a lost
//! message can make both leaders end a pull, but cannot make one end it while the other serves it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use headwater_core::consumer::CarriedPull;
use headwater_core::ids::NodeId;

use super::transfer::{PULLS_OFFERED, PULLS_RELEASED, STEP_TIMEOUT};
use crate::Replica;
use crate::forward::BatchBuilder;
use crate::machine::end_pulls;
use crate::ports::{PeerRequest, PortError};

/// How long a new leader waits for the release. The former leader waits [`STEP_TIMEOUT`] for the answer to its offer.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// Pulls that were taken from a leader. Those that are left when this is dropped return to the replica if it still
/// holds the leader lease, and end with status 409 otherwise.
#[doc(hidden)]
pub struct CarriedPulls {
    replica: Replica,
    pulls: Vec<CarriedPull>,
}

impl CarriedPulls {
    /// Passes the pulls to the stream's new leader, except for those that it declines. Needs format level 4.
    pub async fn send_to(&mut self, leader: NodeId) -> Result<(), PortError> {
        if self.pulls.is_empty() {
            return Ok(());
        }
        let (driver, stream) = (&self.replica.0, self.replica.spec().stream);
        let request =
            |batch: BatchBuilder| driver.env.request(leader, PeerRequest::OpenBatches, batch.finish(), STEP_TIMEOUT);
        let mut offer = BatchBuilder::new(stream, PULLS_OFFERED);
        offer.push(None, &[], &[], &CarriedPull::encode_all(&self.pulls, driver.now()));
        let declined = request(offer).await?;
        self.pulls = CarriedPull::decode_all(&declined, driver.now())?;
        request(BatchBuilder::new(stream, PULLS_RELEASED)).await.map(drop)
    }
}

impl Drop for CarriedPulls {
    fn drop(&mut self) {
        let pulls = std::mem::take(&mut self.pulls);
        if pulls.is_empty() {
            return;
        }
        // Without the lease, the pulls would get neither messages nor heartbeats.
        let has_lease = self.replica.has_leader_lease();
        self.replica.0.turn(|machine, fx| if has_lease { machine.put_pulls(pulls, fx) } else { end_pulls(pulls, fx) });
    }
}

impl Replica {
    /// Takes out the waiting pulls that the next leader can continue. The consumers must be
    /// [parked](Self::park_consumers), and their positions [applied](Self::answer_in_flight).
    #[doc(hidden)]
    pub fn take_pulls(&self) -> CarriedPulls {
        // A pull that has just arrived waits only after a poll.
        self.0.poll_consumers();
        CarriedPulls { replica: self.clone(), pulls: self.0.turn(|machine, _| machine.take_pulls(self.0.now())) }
    }

    /// Answers an offer with the pulls that are declined. `None` if the whole offer is.
    pub(super) fn keep_offered_pulls(&self, offer: &[u8]) -> Option<Bytes> {
        let now = self.0.now();
        let pulls = CarriedPull::decode_all(offer, now).ok()?;
        let (term, declined) = self.0.turn(|machine, _| machine.keep_offered_pulls(pulls, &*self.0))?;
        let driver = Arc::downgrade(&self.0);
        self.0.spawn(async move {
            tokio::time::sleep(RELEASE_TIMEOUT).await;
            if let Some(driver) = driver.upgrade() {
                driver.turn(|machine, fx| machine.end_offered_pulls(term, fx));
            }
        });
        Some(CarriedPull::encode_all(&declined, now).into())
    }
}
