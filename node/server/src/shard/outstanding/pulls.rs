//! The open pulls of this node's clients, by inbox.
//!
//! An inbox's pulls share a *ticket* for as long as one leader has them. When they move to the next leader, this node
//! withdraws the ticket, names the last delivery that has passed, and from then on drops what the former leader sends.
//! So each delivery has either reached its client or is known to be lost.
//!
//! The pulls of an R1 stream on another node are renewed only after a link has broken. No delivery is kept from their
//! client, because no leader could tell that it was lost.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use headwater_broker::{ConnHandle, Inbound};
use headwater_core::consumer::{Dispatch, OpenPulls, Renewal, Status, Unserved, Withdrawal};
use headwater_core::ids::{Account, ConsumerSeq, NodeId, StreamId, StreamSeq};
use headwater_core::memory::MemoryBudget;
use headwater_protocol::ack::{self, AckSubject};
use headwater_protocol::headers::HeaderBlock;
use headwater_protocol::pull::PullRequest;

pub(crate) use super::inboxes::InboxKey;
use super::inboxes::{Inboxes, Weighed};
use crate::shard::routes::Routes;
use crate::shard::tenure::Tenure;

/// How long an inbox without pulls is remembered, while a former leader's messages may still be under way.
const LINGER: Duration = Duration::from_secs(10);
/// The pause before pulls return to the leader that has ended them, which is about to be replaced.
const SAME_LEADER_PAUSE: Duration = Duration::from_millis(50);
/// The same after a broken link, which lets the leader learn this node's subscriptions again.
const LINK_PAUSE: Duration = Duration::from_millis(200);
/// Pulls end once this many leaders in a row have sent them nothing.
const WITHDRAWALS_MAX: usize = 64;
/// An inbox with more pulls than this is not followed.
const PULLS_MAX: usize = 1024;
const PULL_BYTES: usize = 256;

/// Whose pulls they are.
#[derive(Clone)]
pub(crate) struct Puller {
    pub(crate) account: Account,
    pub(crate) conn: ConnHandle,
    pub(crate) inbox: Bytes,
    pub(crate) stream: StreamId,
    /// `<stream>.<consumer>`, as in the subjects of pulls and acks.
    pub(crate) names: Bytes,
}

struct Inbox {
    puller: Puller,
    pulls: OpenPulls,
    /// It has pulls that this entry does not count, so their statuses cannot be told apart.
    is_shared: bool,
    /// Its pulls began at an R1 stream, and are still at one.
    is_r1: bool,
    ticket: u64,
    tenure: Tenure,
    /// When the pulls were passed to that leader, or the inbox last got a pull if it is shared.
    since: Instant,
    /// The reply subject of the last delivery.
    received: Vec<u8>,
    /// The pending messages in the statuses with which the leader has ended pulls, because it no longer leads.
    interrupted: Option<u64>,
    /// The leader whose messages are dropped.
    former: Option<NodeId>,
    /// The tickets that the current leader may not have heard of, because it has sent nothing yet.
    withdrawals: Vec<Withdrawal>,
    is_claimed: bool,
}

impl Weighed for Inbox {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.puller.inbox.len() + 2 * self.puller.names.len() + (1 + self.pulls.len()) * PULL_BYTES
    }
}

impl Inbox {
    fn is_needed(&self) -> bool {
        !self.pulls.is_empty() || ((self.is_shared || self.former.is_some()) && self.since.elapsed() < LINGER)
    }

    /// Whether a message of the node `from` is dropped. `own` may be serving a client that has since gone elsewhere.
    fn drops(&self, from: NodeId, own: NodeId) -> bool {
        self.former == Some(from) && !(from == own && self.puller.conn.is_closed())
    }

    fn is_broken(&self, routes: &Routes) -> bool {
        let is_in_doubt = || match self.is_r1 {
            true => routes.is_link_in_doubt(self.tenure.node, self.since),
            false => routes.is_in_doubt(self.puller.stream, self.tenure, self.since),
        };
        !self.pulls.is_empty() && (self.interrupted.is_some() || is_in_doubt())
    }

    fn withdrawal(&self, is_final: bool) -> Withdrawal {
        let received = AckSubject::parse(&self.received).map(|ack| Dispatch {
            ticket: self.ticket,
            seq: StreamSeq::new(ack.stream_seq),
            cseq: ConsumerSeq::new(ack.consumer_seq),
            deliveries: u32::try_from(ack.delivered).unwrap_or(u32::MAX),
        });
        Withdrawal { ticket: self.ticket, received, is_final }
    }
}

/// How a new pull goes to the leader.
pub(crate) enum Admission {
    Ticket(InboxKey, u64),
    Unfollowed,
    /// The inbox's earlier pulls must be [renewed](Pulls::renew) first.
    AfterRenewal(InboxKey),
}

/// What to send for an inbox whose pulls move.
pub(crate) struct Move {
    pub(crate) puller: Puller,
    pub(crate) withdrawals: Vec<Withdrawal>,
    /// For the renewed pulls.
    pub(crate) ticket: u64,
    pub(crate) renewals: Vec<Renewal>,
}

/// An inbox that needs attention on its stream's home thread.
pub(crate) struct Claim {
    pub(crate) key: InboxKey,
    pub(crate) puller: Puller,
    /// How long the first of its pulls still waits.
    pub(crate) expires: Option<Duration>,
}

pub(crate) struct Pulls {
    own: NodeId,
    routes: Arc<Routes>,
    inboxes: Inboxes<Inbox>,
    /// It starts at a random value, so that no other node or boot has the same tickets.
    last_ticket: AtomicU64,
    began: Instant,
}

impl Pulls {
    pub(super) fn new(own: NodeId, routes: &Arc<Routes>, budget: &Arc<MemoryBudget>) -> Self {
        let (inboxes, last_ticket) = (Inboxes::new(budget), AtomicU64::new(rand::random::<u64>() >> 1));
        Self { own, routes: Arc::clone(routes), inboxes, last_ticket, began: Instant::now() }
    }

    fn next_ticket(&self) -> u64 {
        self.last_ticket.fetch_add(1, Relaxed) + 1
    }

    fn update<R>(&self, key: InboxKey, change: impl FnOnce(&mut Inbox) -> R) -> Option<R> {
        self.inboxes.update(key, change, Inbox::is_needed)
    }

    /// Counts a pull that is about to be passed to the leader of `tenure`. `can_follow` is asked for the first pull, and
    /// says whether that leader takes tickets, and the pull's connection gets all messages to its inbox.
    pub(crate) fn admit(
        &self,
        puller: Puller,
        tenure: Tenure,
        request: PullRequest,
        can_follow: impl FnOnce() -> bool,
    ) -> Admission {
        let (key, now) = (self.inboxes.key(&puller.account, &puller.inbox), self.began.elapsed());
        let mut request = Some(request);
        let admitted = self.update(key, |inbox| {
            let is_same = inbox.puller.names == puller.names && inbox.puller.conn.id() == puller.conn.id();
            if !is_same && inbox.puller.conn.is_closed() {
                return None;
            }
            if inbox.is_shared || !is_same || inbox.pulls.len() >= PULLS_MAX {
                (inbox.is_shared, inbox.since, inbox.pulls, inbox.former) =
                    (true, Instant::now(), OpenPulls::default(), None);
                return Some(Admission::Unfollowed);
            }
            if inbox.pulls.is_empty() && (inbox.tenure != tenure || inbox.interrupted.is_some()) {
                return None;
            }
            let is_broken = inbox.is_broken(&self.routes);
            if inbox.is_r1 && inbox.tenure != tenure && !is_broken {
                return None;
            }
            if inbox.tenure != tenure || is_broken {
                return Some(Admission::AfterRenewal(key));
            }
            inbox.pulls.add(request.take()?, now);
            Some(Admission::Ticket(key, inbox.ticket))
        });
        if let Some(admission) = admitted.flatten() {
            return admission;
        }
        let Some(request) = request.filter(|_| !self.inboxes.is_full() && can_follow()) else {
            self.inboxes.remove(key);
            return Admission::Unfollowed;
        };
        let (ticket, mut pulls) = (self.next_ticket(), OpenPulls::default());
        pulls.add(request, now);
        let inbox = Inbox {
            puller,
            pulls,
            is_shared: false,
            is_r1: tenure.fence.is_none(),
            ticket,
            tenure,
            since: Instant::now(),
            received: Vec::new(),
            interrupted: None,
            former: None,
            withdrawals: Vec::new(),
            is_claimed: false,
        };
        self.inboxes.insert(key, inbox);
        Admission::Ticket(key, ticket)
    }

    /// Takes back the newest pull, which no leader has taken.
    pub(crate) fn retract(&self, key: InboxKey) {
        self.update(key, |inbox| inbox.pulls.ended(None));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.inboxes.is_empty()
    }

    pub(super) fn on_delivery(&self, account: &Account, from: NodeId, to: &[u8], msg: &Inbound<'_>) -> bool {
        let Some(reply) = msg.reply.filter(|_| !self.is_empty()) else { return true };
        let passes = self.update(self.inboxes.key(account, to), |inbox| {
            let names = reply[ack::PREFIX.len()..].strip_prefix(&*inbox.puller.names);
            if !names.is_some_and(|rest| rest.starts_with(b".")) {
                return true;
            }
            if inbox.drops(from, self.own) {
                return false;
            }
            inbox.pulls.delivered((msg.subject.len() + reply.len() + msg.headers.len() + msg.payload.len()) as u64);
            inbox.withdrawals.clear();
            inbox.received.clear();
            inbox.received.extend_from_slice(reply);
            true
        });
        passes.unwrap_or(true)
    }

    pub(super) fn on_status(&self, account: &Account, from: NodeId, to: &[u8], headers: &[u8]) -> bool {
        let headers = HeaderBlock(headers);
        let Some(status) = (!self.is_empty()).then(|| headers.status()).flatten() else { return true };
        let number = |name: &str| str::from_utf8(headers.get(name)?).ok()?.parse::<u64>().ok();
        let passes = self.update(self.inboxes.key(account, to), |inbox| {
            if inbox.drops(from, self.own) {
                return false;
            }
            let (messages, bytes) = (number("Nats-Pending-Messages"), number("Nats-Pending-Bytes").unwrap_or(0));
            let is_leaving = match status {
                // The node of an R1 stream says so of a renewal that it cannot take yet.
                (409, "Leadership Change") => !inbox.is_r1 || !inbox.withdrawals.is_empty(),
                // The clients of a node that stops are told so.
                (409, "Server Shutdown") => !inbox.is_r1 && from != self.own,
                _ => false,
            };
            if is_leaving && !inbox.pulls.is_empty() {
                let interrupted = inbox.interrupted.unwrap_or(0).saturating_add(messages.unwrap_or(0));
                inbox.interrupted = Some(interrupted);
                self.routes.signal_disruption();
                // The client must learn of a pull that will not be renewed.
                return !inbox.pulls.may_lack(interrupted);
            }
            // A node that the client has left ends the pulls that it had there.
            if from != inbox.tenure.node {
                return true;
            }
            inbox.withdrawals.clear();
            if status.0 != 100 {
                let messages = messages.map(|messages| u32::try_from(messages).unwrap_or(u32::MAX));
                inbox.pulls.ended(messages.map(|messages| Unserved { messages, bytes }));
            }
            true
        });
        passes.unwrap_or(true)
    }

    /// The inboxes whose leader has newly failed, or whose client has been dismissed. The caller must
    /// [`renew`](Self::renew) or [`end`](Self::end) each. Inboxes that nobody waits at are forgotten here.
    pub(crate) fn claim_doubts(&self) -> Vec<Claim> {
        let (now, mut claims) = (self.began.elapsed(), Vec::new());
        self.inboxes.retain(|key, inbox| {
            inbox.pulls.forget_expired(now);
            let is_dismissed = !inbox.pulls.is_empty() && inbox.puller.conn.is_dismissed();
            if is_dismissed && inbox.is_r1 {
                return false;
            }
            if !inbox.is_claimed && (is_dismissed || inbox.is_broken(&self.routes)) {
                inbox.is_claimed = true;
                let expires = inbox.pulls.first_expiry().map(|at| at.saturating_sub(now));
                claims.push(Claim { key, puller: inbox.puller.clone(), expires });
            }
            inbox.is_needed() && (is_dismissed || inbox.former.is_some() || !inbox.puller.conn.is_closed())
        });
        claims
    }

    /// Moves an inbox's pulls to the leader of `tenure`. `Ok(None)` if they need not move, and `Err` if it is too early.
    pub(crate) fn renew(&self, key: InboxKey, tenure: Tenure) -> Result<Option<Move>, TooEarly> {
        let renewed = self.update(key, |inbox| {
            if inbox.pulls.is_empty() || (inbox.tenure == tenure && !inbox.is_broken(&self.routes)) {
                inbox.is_claimed = false;
                return Ok(None);
            }
            let link_break =
                self.routes.link_break(tenure.node, inbox.since).filter(|_| tenure.node == inbox.tenure.node);
            let is_same = inbox.tenure == tenure;
            if link_break.is_some_and(|at| at.elapsed() < LINK_PAUSE)
                || (is_same && inbox.since.elapsed() < SAME_LEADER_PAUSE)
            {
                return Err(TooEarly);
            }
            // A leader that has kept the pulls may be serving them, and its messages cannot be told from later ones.
            inbox.withdrawals.push(inbox.withdrawal(false));
            inbox.withdrawals.iter_mut().for_each(|withdrawal| withdrawal.is_final |= !is_same && !inbox.is_r1);
            let is_futile = is_same && self.routes.is_repetition_futile(inbox.puller.stream, tenure);
            let renewals = if is_futile || inbox.withdrawals.len() > WITHDRAWALS_MAX {
                inbox.pulls.end().into_iter().map(|left| Renewal::End(Status::LeadershipChange(left))).collect()
            } else {
                inbox.pulls.renew(self.began.elapsed())
            };
            let former = Some(inbox.tenure.node).filter(|node| *node != tenure.node && !inbox.is_r1);
            inbox.is_r1 &= tenure.fence.is_none();
            inbox.former = former.or(inbox.former).filter(|node| *node != tenure.node);
            (inbox.ticket, inbox.tenure, inbox.since) = (self.next_ticket(), tenure, Instant::now());
            (inbox.interrupted, inbox.is_claimed) = (None, false);
            let (puller, withdrawals) = (inbox.puller.clone(), inbox.withdrawals.clone());
            Ok(Some(Move { puller, withdrawals, ticket: inbox.ticket, renewals }))
        });
        renewed.unwrap_or(Ok(None))
    }

    /// Gives up an inbox's pulls, and drops what their leader still sends. Returns what each lacked.
    pub(crate) fn end(&self, key: InboxKey) -> Option<(Withdrawal, Vec<Unserved>)> {
        self.update(key, |inbox| {
            (inbox.former, inbox.interrupted, inbox.since) = (Some(inbox.tenure.node), Some(0), Instant::now());
            inbox.is_claimed = false;
            (inbox.withdrawal(true), inbox.pulls.end())
        })
    }

    /// As [`end`](Self::end), for a client that will pull again through this node. `None` unless its leader has failed.
    /// The pulls of an R1 stream keep waiting for its node.
    pub(crate) fn abandon(&self, key: InboxKey) -> Option<Vec<Unserved>> {
        self.update(key, |inbox| {
            inbox.is_claimed = false;
            (!inbox.is_r1 && inbox.is_broken(&self.routes)).then(|| inbox.pulls.end())
        })?
    }
}

/// The pulls would return to a leader that cannot take them yet.
pub(crate) struct TooEarly;
