//! The last requests of a client that this node is about to close, because it is leaving.
//!
//! An answer would only make the client send its next request, into a connection that is closing. So it gets none here.
//! SDKs reconnect to another node within milliseconds and subscribe to their inboxes again, and then it is answered.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use headwater_broker::{ConnHandle, Inbound};
use headwater_core::consumer::{Status, Unserved};
use tokio::time::{sleep, timeout};

use super::Ingress;
use crate::jetstream::consumer_input;
use crate::runtime::spawn;
use crate::shard::held::OwnedMessage;
use crate::shard::outstanding::pulls::Claim;

/// How long a closed client has to subscribe on another node. An SDK that knows only one address, such as a proxy's,
/// waits 2 s before it dials that again.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the node stays after it has served a request, because a linearizable read first asks the leader.
const READ_TIME: Duration = Duration::from_millis(100);
pub(super) const POLL: Duration = Duration::from_millis(10);
/// The memory for requests that wait (I-14). Beyond it, they are served as if their client stayed.
const BYTES_MAX: usize = 16 << 20;
pub(super) const TASK_BYTES: usize = 512;

impl Ingress {
    /// Takes a request from a dismissed client, and passes it to `serve` once the client is on another node. A pull ends
    /// then, so that its client sends the next one there. False if the caller must serve it now.
    pub(crate) fn defer_until_reconnected(
        self: &Arc<Self>,
        conn: &ConnHandle,
        msg: &Inbound<'_>,
        serve: impl FnOnce(&Inbound<'_>) + Send + 'static,
    ) -> bool {
        let Some(inbox) = msg.reply else { return false };
        if !self.may_defer() {
            return false;
        }
        match consumer_input::unserved(msg) {
            Some(left) => self.end_pull_when_reconnected(conn, Bytes::copy_from_slice(inbox), left),
            None => {
                let msg = OwnedMessage::new(msg);
                self.when_reconnected(conn, Bytes::copy_from_slice(inbox), msg.bytes(), move || serve(&msg.get()));
            }
        }
        true
    }

    /// Takes a dismissed client's pulls back from their leader, with the deliveries that are still on their way.
    pub(super) fn end_pulls_of_dismissed(self: &Arc<Self>, Claim { key, puller, .. }: &Claim) {
        let Some((withdrawal, pulls)) = self.outstanding.pulls.end(*key) else { return };
        // A client that is gone may have received deliveries through another node.
        if !puller.conn.is_closed() {
            self.withdraw(puller, &self.streams.leader(puller.stream), withdrawal);
        }
        for left in pulls {
            self.end_pull_when_reconnected(&puller.conn, puller.inbox.clone(), left);
        }
    }

    /// Every SDK pulls again after this status, and none reports an error.
    fn end_pull_when_reconnected(self: &Arc<Self>, conn: &ConnHandle, inbox: Bytes, left: Unserved) {
        let router = self.broker.router(conn.account()).into_owned();
        self.when_reconnected(conn, inbox.clone(), 0, move || {
            router.publish_status(&inbox, Status::RequestTimeout(left).header_block().as_bytes());
        });
    }

    fn when_reconnected(
        self: &Arc<Self>,
        conn: &ConnHandle,
        inbox: Bytes,
        bytes: usize,
        then: impl FnOnce() + Send + 'static,
    ) {
        let (this, bytes) = (Arc::clone(self), TASK_BYTES + inbox.len() + bytes);
        let reconnected = self.until_reconnected(conn, inbox);
        self.departing_bytes.fetch_add(bytes, Relaxed);
        spawn(async move {
            if reconnected.await {
                then();
                sleep(READ_TIME).await;
            }
            this.departing_bytes.fetch_sub(bytes, Relaxed);
        });
    }

    /// False if the client does not subscribe to `inbox` on another node soon after the end of `conn`.
    pub(super) fn until_reconnected(&self, conn: &ConnHandle, inbox: Bytes) -> impl Future<Output = bool> + use<> {
        let (router, conn) = (self.broker.router(conn.account()).into_owned(), conn.clone());
        // The filter tells the client from somebody who watches all inboxes.
        let filter = router.filter_of(&conn, &inbox);
        async move {
            while !conn.is_closed() {
                sleep(POLL).await;
            }
            let subscribed = async {
                while !router.has_remote_subscriber(&inbox, filter.as_deref()) {
                    sleep(POLL).await;
                }
            };
            let has_reconnected = timeout(RECONNECT_TIMEOUT, subscribed).await.is_ok();
            // The node that answers must have learned of the subscription too.
            sleep(POLL).await;
            has_reconnected
        }
    }

    pub(super) fn may_defer(&self) -> bool {
        !self.transport.peers().is_empty() && self.departing_bytes.load(Relaxed) < BYTES_MAX
    }

    /// Whether requests wait for their clients to reconnect.
    pub(crate) fn has_departures(&self) -> bool {
        self.departing_bytes.load(Relaxed) > 0
    }
}
