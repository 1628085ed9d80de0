//! Pulls that outlive their leader: this node follows those of its clients, and serves those that others follow.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use headwater_broker::{ConnHandle, Inbound};
use headwater_core::consumer::{Renewal, Status, Ticket, Withdrawal};
use headwater_core::ids::{Account, StreamId};
use headwater_transport::Kind;

use super::wire::{Followed, Frame, Report};
use super::{Ingress, taken_if};
use crate::jetstream::consumer_input;
use crate::shard::held::{Attempt, Lane, Request};
use crate::shard::no_responders::send_no_responders;
use crate::shard::outstanding::acks::RepeatedAck;
use crate::shard::outstanding::pulls::{Admission, Claim, InboxKey, Move, Puller};
use crate::shard::routes::LeaderLocation;
use crate::shard::tenure::Tenure;

const PULL_PREFIX: &[u8] = b"$JS.API.CONSUMER.MSG.NEXT.";

impl Ingress {
    /// Passes a client's pull to the leader with a ticket. `None` if it is no pull, or cannot be followed.
    pub(super) fn follow_pull(
        &self,
        account: &Account,
        conn: &ConnHandle,
        stream: StreamId,
        leader: &LeaderLocation,
        msg: &Inbound<'_>,
    ) -> Option<Attempt> {
        let inbox = msg.reply?;
        let (tenure, pulls) = (self.streams.tenure_of(stream, leader)?, &self.outstanding.pulls);
        let can_follow = self.takes_tickets(tenure);
        if !can_follow && pulls.is_empty() {
            return None;
        }
        loop {
            let (names, request) = consumer_input::parse_followed(msg)?;
            let puller = Puller {
                account: account.clone(),
                conn: conn.clone(),
                inbox: Bytes::copy_from_slice(inbox),
                stream,
                names,
            };
            let can_follow = || can_follow && self.broker.router(account).is_subscriber(conn, inbox);
            match pulls.admit(puller, tenure, request, can_follow) {
                Admission::Unfollowed => return None,
                Admission::AfterRenewal(key) if self.renew(key, leader, tenure) => {}
                Admission::AfterRenewal(_) => return Some(Attempt::Later),
                Admission::Ticket(key, id) => {
                    let is_taken = self.pass_pull(account, leader, tenure, Ticket { id, is_renewal: false }, msg);
                    if !is_taken {
                        pulls.retract(key);
                    } else if conn.is_dismissed() {
                        self.streams.routes().signal_disruption();
                    }
                    return Some(taken_if(is_taken));
                }
            }
        }
    }

    /// An R1 stream has no next leader, but the link to its node can break.
    fn takes_tickets(&self, tenure: Tenure) -> bool {
        tenure.fence.is_some() || (tenure.node != self.own_id && self.streams.settles_doubts())
    }

    fn pass_pull(
        &self,
        account: &Account,
        leader: &LeaderLocation,
        to: Tenure,
        ticket: Ticket,
        msg: &Inbound<'_>,
    ) -> bool {
        let followed = self.takes_tickets(to).then_some(Followed { ticket, fence: to.fence });
        match leader {
            LeaderLocation::Here(replica) => {
                consumer_input::take(&self.broker.router(account), replica, msg, followed.map(|it| it.ticket))
            }
            _ => self.send_call(account, to.node, msg, followed),
        }
    }

    /// One attempt of a pull that a peer follows. If it has missed its leader, that peer is told to renew it.
    pub(super) fn take_followed(
        &self,
        account: &Account,
        stream: StreamId,
        leader: &LeaderLocation,
        followed @ Followed { ticket, fence }: Followed,
        msg: &Inbound<'_>,
    ) -> Attempt {
        let router = self.broker.router(account);
        match leader {
            LeaderLocation::Here(replica) if fence.is_none_or(|fence| replica.leads_in(fence)) => {
                if consumer_input::take(&router, replica, msg, Some(ticket)) {
                    return Attempt::Taken;
                }
                // The consumer does not exist.
                if fence.is_none() || replica.has_leader_lease() {
                    return Attempt::Rejected;
                }
            }
            LeaderLocation::Unavailable if self.forwarded_without_leader(stream) == Attempt::Later => {
                return Attempt::Later;
            }
            _ if !followed.is_retried() => return Attempt::Rejected,
            _ => {}
        }
        consumer_input::send_interrupted(&router, msg);
        Attempt::Taken
    }

    /// Moves an inbox's pulls to `leader`. False if they must wait.
    fn renew(&self, key: InboxKey, leader: &LeaderLocation, tenure: Tenure) -> bool {
        let (Ok(moved), pulls) = (self.outstanding.pulls.renew(key, tenure), &self.outstanding.pulls) else {
            return false;
        };
        let Some(Move { puller, withdrawals, ticket, renewals }) = moved else { return true };
        let (account, router) = (&puller.account, self.broker.router(&puller.account));
        // A client that has unsubscribed here may have received deliveries through another node.
        let is_present = !puller.conn.is_closed() && router.is_subscriber(&puller.conn, &puller.inbox);
        for withdrawal in withdrawals.into_iter().filter(|_| is_present && self.takes_tickets(tenure)) {
            self.withdraw(&puller, leader, withdrawal);
        }
        let subject = [PULL_PREFIX, &puller.names].concat();
        for renewal in renewals {
            match renewal {
                Renewal::End(status) => router.publish_status(&puller.inbox, status.header_block().as_bytes()),
                Renewal::Pull(_) if !is_present => pulls.retract(key),
                Renewal::Pull(body) => {
                    let msg = Inbound {
                        subject: &subject,
                        reply: Some(&puller.inbox),
                        headers: &[],
                        payload: body.as_bytes(),
                    };
                    if !self.pass_pull(account, leader, tenure, Ticket { id: ticket, is_renewal: true }, &msg) {
                        pulls.retract(key);
                        send_no_responders(&self.broker, account, Some(&puller.conn), &msg);
                    }
                }
            }
        }
        true
    }

    pub(super) fn withdraw(&self, puller: &Puller, leader: &LeaderLocation, withdrawal: Withdrawal) {
        if let Some(consumer) = str::from_utf8(&puller.names).ok().and_then(|names| names.split('.').nth(1)) {
            self.report(&puller.account, puller.stream, leader, Report::Withdraw { consumer, withdrawal });
        }
    }

    /// A report that does not arrive costs only time: the messages are redelivered after their ack wait.
    fn report(&self, account: &Account, stream: StreamId, leader: &LeaderLocation, report: Report<'_>) {
        match (leader, report) {
            (LeaderLocation::Node(node), _) => {
                let _down =
                    self.transport.send_in(account, *node, Kind::Service, &[Frame::Report(stream, report).encode()]);
            }
            (LeaderLocation::Here(replica), Report::Withdraw { consumer, withdrawal }) => {
                replica.withdraw_pulls(consumer, withdrawal);
            }
            (LeaderLocation::Here(replica), Report::Acks(acks)) => {
                RepeatedAck::read_all(acks).for_each(|ack| consumer_input::repeat_ack(replica, &ack));
            }
            (LeaderLocation::Unavailable, _) => {}
        }
    }

    /// Handles a peer's [`Report`] on the stream's home thread, in order with its pulls.
    pub(super) fn on_report(self: &Arc<Self>, stream: StreamId, body: Bytes) {
        self.in_consumer_lane(stream, Work::Report(body));
    }

    pub(super) fn repeat_acks(self: &Arc<Self>, account: Account, stream: StreamId) {
        self.in_consumer_lane(stream, Work::Acks(account));
    }

    pub(super) fn renew_pulls(self: &Arc<Self>, claim: Claim) {
        self.in_consumer_lane(claim.puller.stream, Work::Pulls(claim));
    }

    fn in_consumer_lane(self: &Arc<Self>, stream: StreamId, work: Work) {
        let task = Task { ingress: Arc::clone(self), work };
        match self.streams.held().in_order(stream, Lane::Consumer, || task.attempt(stream, Duration::ZERO)) {
            Attempt::Taken => {}
            Attempt::Rejected => task.reject(stream, Duration::ZERO),
            Attempt::Later => self.streams.hold(stream, Lane::Consumer, task),
        }
    }
}

enum Work {
    /// A SERVICE frame from a peer.
    Report(Bytes),
    Acks(Account),
    Pulls(Claim),
}

/// Work for a stream's consumers that waits for a leader like a pull does.
struct Task {
    ingress: Arc<Ingress>,
    work: Work,
}

impl Request for Task {
    fn bytes(&self) -> usize {
        if let Work::Report(body) = &self.work { body.len() } else { 0 }
    }

    fn expires(&self) -> Option<Duration> {
        if let Work::Pulls(claim) = &self.work { claim.expires } else { None }
    }

    fn attempt(&self, stream: StreamId, _waited: Duration) -> Attempt {
        let (ingress, streams) = (&self.ingress, &self.ingress.streams);
        let leader = streams.leader(stream);
        match (&self.work, streams.tenure_of(stream, &leader)) {
            (Work::Report(_), None) => return ingress.forwarded_without_leader(stream),
            (Work::Report(body), Some(_)) => {
                if let (LeaderLocation::Here(_), Ok(Frame::Report(_, report))) = (&leader, Frame::decode(body)) {
                    ingress.report(&Account::GLOBAL, stream, &leader, report);
                }
            }
            _ if streams.pauses().is_paused(stream) => return Attempt::Later,
            (_, None) => return ingress.without_leader(stream),
            (Work::Acks(_), Some(Tenure { fence: None, .. })) => return Attempt::Rejected,
            (Work::Acks(account), Some(tenure)) => {
                ingress.report(
                    account,
                    stream,
                    &leader,
                    Report::Acks(&ingress.outstanding.acks.repeat(stream, tenure)),
                );
            }
            (Work::Pulls(claim), Some(tenure)) if !ingress.renew(claim.key, &leader, tenure) => return Attempt::Later,
            (Work::Pulls(_), Some(_)) => {}
        }
        Attempt::Taken
    }

    fn reject(&self, stream: StreamId, waited: Duration) {
        match &self.work {
            Work::Report(_) => {}
            Work::Acks(_) => self.ingress.outstanding.acks.forget(stream),
            Work::Pulls(Claim { key, puller, expires }) => {
                let has_expired = expires.is_some_and(|expires| waited >= expires);
                let router = self.ingress.broker.router(&puller.account);
                for left in self.ingress.outstanding.pulls.abandon(*key).unwrap_or_default() {
                    let status =
                        if has_expired { Status::RequestTimeout(left) } else { Status::LeadershipChange(left) };
                    router.publish_status(&puller.inbox, status.header_block().as_bytes());
                }
            }
        }
    }
}
