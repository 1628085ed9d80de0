//! Finds the requests of this node's clients that a leader may never answer, and has each stream's thread recover them
//! (ADR 82).

use std::sync::Arc;
use std::time::{Duration, Instant};

use headwater_broker::Turn;
use headwater_core::ids::StreamId;

use super::Ingress;
use super::call::Origin;
use crate::runtime::spawn;
use crate::shard::held::Lane;
use crate::shard::no_responders::send_no_responders;
use crate::shard::outstanding::requests::Forwarded;

/// Without a disruption, a pass only forgets what nobody waits for.
const PASS_EVERY: Duration = Duration::from_secs(1);
/// The pause after a pass, during which the leader changes of many streams gather. It is at least this many times as
/// long as the pass.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_FACTOR: u32 = 4;

impl Ingress {
    /// Runs until the node has stopped.
    pub(crate) async fn recover_requests(self: Arc<Self>) {
        loop {
            tokio::select! {
                () = self.shutdown.stopped.cancelled() => return,
                () = self.streams.routes().disrupted() => {}
                () = self.broker.client_dismissed() => {}
                () = tokio::time::sleep(PASS_EVERY) => {}
            }
            let began = Instant::now();
            self.run_pass();
            tokio::time::sleep(PAUSE_MIN.max(PAUSE_FACTOR * began.elapsed())).await;
        }
    }

    fn run_pass(self: &Arc<Self>) {
        let routes = self.streams.routes();
        routes.note_one_way(&self.transport.one_way_peers());
        self.arrivals.expire();
        for stream in self.streams.forwards().claim_doubts() {
            self.at_home(stream, move |this| drop(spawn(Arc::clone(this).settle_publishes(stream))));
        }
        // Acks go first, because they free capacity under `max_ack_pending`.
        for (account, stream) in self.outstanding.acks.claim_doubts(routes) {
            self.at_home(stream, move |this| this.repeat_acks(account, stream));
        }
        for request in self.outstanding.requests.take_doubtful(routes) {
            self.at_home(request.key.0, move |this| this.repeat(request));
        }
        for claim in self.outstanding.pulls.claim_doubts() {
            if claim.puller.conn.is_dismissed() {
                self.end_pulls_of_dismissed(&claim);
            } else {
                self.at_home(claim.puller.stream, move |this| this.renew_pulls(claim));
            }
        }
        self.streams.threads().wake();
    }

    fn at_home(self: &Arc<Self>, stream: StreamId, work: impl FnOnce(&Arc<Self>) + Send + 'static) {
        let (this, threads) = (Arc::clone(self), self.streams.threads());
        threads.post(threads.home(stream), 0, move || work(&this));
    }

    fn repeat(self: &Arc<Self>, Forwarded { account, key, conn, msg, tenure, .. }: Forwarded) {
        // An ack is never rejected, because some clients take any reply to it as success.
        let is_taken = if key.1 == Lane::Read && self.streams.routes().is_repetition_futile(key.0, tenure) {
            self.report_unconfirmed(&account, key.0, &msg.get())
        } else {
            self.call_here(&mut Turn::default(), &account, key, Origin::Client(conn.clone()), &msg.get())
        };
        if !is_taken {
            send_no_responders(&self.broker, &account, conn.as_ref(), &msg.get());
        }
    }
}
