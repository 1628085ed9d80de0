//! Asks a leader what became of publishes in doubt, and answers the same question of other nodes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use headwater_core::ids::{NodeId, StreamId};
use headwater_replica::verdict::{Query, Verdict};
use headwater_transport::{Kind, Rejection, Respond};

use super::Ingress;
use super::batch::RETURN_LINK_TIMEOUT;
use crate::runtime::spawn;
use crate::shard::forwards::doubts::{Doubt, RETRY_FOR};
use crate::shard::held::Lane;
use crate::shard::routes::LeaderLocation;

/// A doubt that arises late still gets this long.
const WAIT_MIN: Duration = Duration::from_secs(1);
/// While the leader stays the same, its acks may only be late.
const SAME_LEADER_WAIT: Duration = Duration::from_millis(100);

impl Ingress {
    /// Answers or repeats a stream's publishes in doubt. Must run on the stream's home thread.
    pub(super) async fn settle_publishes(self: Arc<Self>, stream: StreamId) {
        let (forwards, began) = (self.streams.forwards(), Instant::now());
        let age = forwards.doubt(stream).map_or(Duration::ZERO, |doubt| doubt.oldest.elapsed());
        let asking = async {
            while let Some(doubt) =
                forwards.doubt(stream).filter(|_| self.streams.routes().account_of(stream).is_some())
            {
                if let Some(verdict) = self.ask_leader(stream, &doubt, began).await {
                    return verdict;
                }
                self.streams.routes().progress(Some(stream)).await;
            }
            Verdict::default()
        };
        let verdict = tokio::time::timeout(RETRY_FOR.saturating_sub(age).max(WAIT_MIN), asking).await;
        self.publish_again(stream, forwards.settle(stream, &verdict.unwrap_or_default()));
    }

    /// `None` if no leader can answer yet.
    async fn ask_leader(&self, stream: StreamId, doubt: &Doubt, began: Instant) -> Option<Verdict> {
        let (routes, leader) = (self.streams.routes(), self.streams.leader(stream));
        let tenure = self.streams.tenure_of(stream, &leader);
        let is_replaced = tenure.is_some_and(|tenure| tenure != doubt.tenure);
        // After a planned transfer, the former leader's last acks precede the end of the pause.
        if self.streams.pauses().is_paused(stream) || (!is_replaced && began.elapsed() < SAME_LEADER_WAIT) {
            return None;
        }
        let Some(query) = &doubt.query else {
            // A leader holds a batch for a while if it has no link for the acks, so they are probably still to come.
            // If the link came later than that, some are lost, and there must be time left to repeat their publishes.
            let may_be_acked = !is_replaced
                && routes
                    .late_first_link(doubt.tenure.node, doubt.oldest)
                    .is_some_and(|linked| linked < doubt.oldest + RETURN_LINK_TIMEOUT || linked.elapsed() < WAIT_MIN);
            return (!may_be_acked).then(Verdict::default);
        };
        let tenure = tenure?;
        let asked = async {
            match &leader {
                LeaderLocation::Here(replica) => replica.verdict(self.own_id, query).await,
                _ => {
                    let answer = self.transport.request(tenure.node, Kind::Service, &[query.encode()], RETRY_FOR).await;
                    Verdict::decode(answer.ok()?).ok()
                }
            }
        };
        let replaced = async {
            while !routes.has_ended(stream, tenure) {
                routes.progress(Some(stream)).await;
            }
        };
        tokio::select! {
            biased;
            verdict = asked => verdict,
            () = replaced => None,
        }
    }

    /// Handles a peer's [`Query`], on the stream's home thread.
    pub(crate) fn on_query(self: &Arc<Self>, from: NodeId, body: Bytes, respond: Respond) {
        let query = match Query::decode(body) {
            Ok(query) => query,
            Err(error) => return respond.send(Err(Rejection::failed(error))),
        };
        let streams = Arc::clone(&self.streams);
        // The batches that it asks about came earlier on the link, or on one that is closed. Some may still be held.
        self.streams.after_held((query.stream, Lane::Forwarded(from)), move || {
            spawn(async move {
                let verdict = match streams.leader(query.stream) {
                    LeaderLocation::Here(replica) => replica.verdict(from, &query).await,
                    LeaderLocation::Node(_) | LeaderLocation::Unavailable => None,
                };
                respond.send(verdict.map(|verdict| vec![verdict.encode()]).ok_or(Rejection::NotLeader));
            });
        });
    }
}
