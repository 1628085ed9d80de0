//! Publishers, consumers and an administrator. They use any replica that claims to lead, including a deposed one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use headwater_core::consumer::{Ack, AckVerb, ConsumerConfig, ConsumerOp, CreateConsumer, PullRequest, StartAt};
use headwater_core::ids::{ConsumerSeq, StreamSeq};
use headwater_core::stream::{Command, DeleteMessage, Purge};
use headwater_protocol::ack::AckSubject;
use headwater_replica::ports::Message;
use headwater_replica::{AckTo, Replica};
use headwater_sim::{Process, random, sleep_ms};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::stream::Stream;

const TIMEOUT: Duration = Duration::from_secs(2);
const PULL_EXPIRES_MS: u64 = 500;

type Handler = Box<dyn FnMut(&Message<'_>) + Send>;

/// The clients' subscriptions. A handler runs the moment that a replica sends, so the audit sees events in order.
#[derive(Default)]
pub(crate) struct Inboxes(Mutex<BTreeMap<Bytes, Handler>>);

impl Inboxes {
    fn subscribe(&self, handler: impl FnMut(&Message<'_>) + Send + 'static) -> Inbox<'_> {
        let subject = Bytes::from(format!("_INBOX.{:x}", random::next()));
        self.0.lock().insert(subject.clone(), Box::new(handler));
        Inbox { inboxes: self, subject }
    }

    pub(crate) fn contains(&self, subject: &[u8]) -> bool {
        self.0.lock().contains_key(subject)
    }

    pub(crate) fn send(&self, to: &[u8], message: &Message<'_>) -> bool {
        self.0.lock().get_mut(to).map(|handler| handler(message)).is_some()
    }
}

struct Inbox<'a> {
    inboxes: &'a Inboxes,
    subject: Bytes,
}

impl Drop for Inbox<'_> {
    fn drop(&mut self) {
        self.inboxes.0.lock().remove(&self.subject);
    }
}

impl Stream {
    fn connect(&self) -> Option<(Process, Replica)> {
        let (count, first) = (self.world.hosts().len(), random::index(self.world.hosts().len()));
        (first..first + count).find_map(|host| {
            let node = self.world.node(host % count).filter(|node| node.process.is_running())?;
            let replica = node.replicas().get(self.id).filter(|replica| replica.leads() && replica.is_configured())?;
            Some((node.process.clone(), replica))
        })
    }

    /// Runs a request in a leader's process. `None` if there is no answer.
    pub(crate) async fn request<T: Send + 'static, F>(&self, request: impl FnOnce(Replica) -> F) -> Option<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let (process, replica) = self.connect()?;
        let ((sender, answer), request) = (oneshot::channel(), request(replica));
        process.spawn(async move { drop(sender.send(request.await)) });
        timeout(TIMEOUT, answer).await.ok()?.ok()
    }

    /// Publishes one message of at least `size` bytes, retrying under the same id until it is acknowledged.
    async fn publish(self: &Arc<Self>, subject: &str, size: usize) -> u64 {
        let id = self.next_message.fetch_add(1, Ordering::Relaxed);
        let (subject, headers) = (format!("{}.{subject}", self.name), format!("NATS/1.0\r\nNats-Msg-Id: {id}\r\n\r\n"));
        let mut payload = format!("{id}-");
        while payload.len() < size {
            payload += &format!("{:x}", random::next());
        }
        loop {
            if let Some((process, replica)) = self.connect() {
                let (sender, mut acks) = mpsc::unbounded_channel();
                let (stream, sent, host) = (Arc::clone(self), payload.clone(), process.host());
                let inbox = self.world.inboxes.subscribe(move |ack| {
                    let ack: serde_json::Value = serde_json::from_slice(ack.payload).expect("an ack is JSON");
                    let seq = ack["seq"].as_u64().filter(|_| ack["error"].is_null());
                    if let Some(seq) = seq {
                        stream.check(|audit| audit.revealed(seq, sent.as_bytes()));
                        stream.acknowledged.lock()[host] += 1;
                        stream.world.journal.count("acknowledged", 1);
                    }
                    sender.send(seq).expect("the receiver outlives the inbox");
                });
                let to = AckTo::Reply { conn: None, reply: inbox.subject.clone() };
                process.enter(|| replica.publish(subject.as_bytes(), headers.as_bytes(), payload.as_bytes(), Some(to)));
                if let Ok(Some(Some(seq))) = timeout(TIMEOUT, acks.recv()).await {
                    return seq;
                }
            }
            sleep_ms(50 + random::below(100)).await;
        }
    }

    /// Publishes to a stream that must be available.
    pub(crate) async fn publish_now(self: &Arc<Self>, subject: &str, size: usize) -> Result<u64> {
        timeout(Duration::from_secs(5), self.publish(subject, size))
            .await
            .with_context(|| format!("{} takes no message", self.name))
    }

    fn spawn_load(&self, client: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.load.lock().clone().run_until_cancelled_owned(client));
    }

    /// Stops the publishers and the remover. Consumers continue.
    pub(crate) fn stop_load(&self) {
        std::mem::take(&mut *self.load.lock()).cancel();
    }

    pub(crate) fn start_publisher(self: &Arc<Self>, pause_ms_max: u64) {
        let stream = Arc::clone(self);
        self.spawn_load(async move {
            loop {
                sleep_ms(1 + random::below(pause_ms_max)).await;
                let subject = format!("{}.{}", random::pick(&["a", "b", "c"]), random::below(3));
                let burst =
                    (0..random::pick(&[1, 1, 1, 4])).map(|_| stream.publish(&subject, random::pick(&[0, 0, 100, 800])));
                futures::future::join_all(burst).await;
            }
        });
    }

    /// Waits until the publishers get new acknowledgements.
    pub(crate) async fn until_progress(&self, limit_ms: u64) -> Result<()> {
        let total = || self.acknowledged.lock().iter().sum::<u64>();
        // More than can be in flight.
        let goal = total() + 13;
        self.world.until(limit_ms, "publishes are acknowledged", || total() >= goal).await
    }

    /// Purges or deletes. Returns whether that was acknowledged.
    pub(crate) async fn remove(self: &Arc<Self>, command: Command) -> bool {
        let stream = Arc::clone(self);
        let removed = self.request(async move |replica: Replica| {
            let is_done = replica.command(command.clone()).await.is_ok();
            if is_done {
                stream.check(|audit| audit.removal_acknowledged(&command, replica.is_replicated()));
            }
            is_done
        });
        removed.await == Some(true)
    }

    pub(crate) fn start_remover(self: &Arc<Self>) {
        let stream = Arc::clone(self);
        self.spawn_load(async move {
            loop {
                sleep_ms(500 + random::below(4000)).await;
                let live: Vec<u64> = stream.audit.lock().ledger.live().iter().copied().collect();
                let Some(seq) = live.get(random::index(live.len())).copied().map(StreamSeq::new) else { continue };
                let filter = random::one_in(2).then(|| format!("{}.{}.*", stream.name, random::pick(&["a", "c"])));
                let command = match random::below(8) {
                    0 => Command::Purge(Purge { filter, keep: Some(random::below(20)), ..Purge::default() }),
                    1..4 => Command::Purge(Purge { filter, seq: Some(seq), ..Purge::default() }),
                    _ => Command::DeleteMessage(DeleteMessage { seq, erase: seq.get().is_multiple_of(2) }),
                };
                stream.remove(command).await;
            }
        });
    }

    pub(crate) async fn create_consumer(&self, name: &str) {
        let filters: Vec<_> = name.chars().map(|letter| format!("{}.{letter}.*", self.name)).collect();
        let json = serde_json::json!({
            "durable_name": name, "filter_subjects": filters, "deliver_policy": "all", "ack_policy": "explicit",
            "ack_wait": 1_000_000_000, "max_deliver": -1, "max_ack_pending": 100, "max_waiting": 16,
        });
        let config_json = json.to_string();
        let config =
            ConsumerConfig::from_api(&serde_json::from_value(json).expect("it is valid")).expect("it is supported");
        let create = Box::new(CreateConsumer { config, config_json, start: StartAt::Next(StreamSeq::FIRST) });
        let (op, name) = (ConsumerOp::Create { ts: self.world.clock(0), create }, name.to_owned());
        self.request(async move |replica: Replica| {
            replica.consumer_op(op).await.map(|_| replica.resume_consumer(&name))
        })
        .await;
    }

    /// Pulls and acknowledges until the run ends. Recreates the consumer if a crash has lost it.
    pub(crate) fn start_consumer(self: &Arc<Self>, name: &'static str) {
        let stream = Arc::clone(self);
        tokio::spawn(async move {
            let receiver = Arc::clone(&stream);
            let inbox = stream.world.inboxes.subscribe(move |message| receiver.on_delivery(name, message));
            loop {
                if let Some((process, replica)) = stream.connect() {
                    let pull = PullRequest {
                        reply: inbox.subject.clone(),
                        batch: random::pick(&[2, 10, 100]),
                        no_wait: random::one_in(2),
                        expires_ns: Some(PULL_EXPIRES_MS * 1_000_000),
                        max_bytes: None,
                        heartbeat_ns: None,
                    };
                    if process.enter(|| replica.pull(name, Some((pull, None)))).is_none() {
                        stream.create_consumer(name).await;
                    }
                }
                sleep_ms(PULL_EXPIRES_MS).await;
            }
        });
    }

    fn on_delivery(self: &Arc<Self>, name: &'static str, message: &Message<'_>) {
        // A status has no reply subject.
        let Some(token) = message.reply.and_then(AckSubject::parse) else { return };
        let (seq, cseq) = (token.stream_seq, ConsumerSeq::new(token.consumer_seq));
        self.check(|audit| audit.delivered(name, seq, message.subject, message.payload));
        self.world.journal.count(if token.delivered > 1 { "redelivered" } else { "delivered" }, 1);
        let verb = match random::below(30) {
            0 => return,
            1 => AckVerb::Nak { delay_ns: None },
            _ => AckVerb::Ack,
        };
        // The task belongs to the sender's process, so the ack is lost with it.
        let stream = Arc::clone(self);
        tokio::spawn(async move {
            sleep_ms(10).await;
            let Some((process, replica)) = stream.connect() else { return };
            let confirmed = Arc::clone(&stream);
            let inbox = stream.world.inboxes.subscribe(move |_| {
                confirmed.check(|audit| audit.ack_confirmed(name, seq));
                confirmed.world.journal.count("ack-confirmed", 1);
            });
            if verb == AckVerb::Ack {
                stream.audit.lock().ledger.acks_sent.insert((name, seq));
            }
            let reply = (verb == AckVerb::Ack).then(|| inbox.subject.clone());
            process.enter(|| replica.ack(name, Some(Ack { seq: StreamSeq::new(seq), cseq, verb, reply })));
            tokio::time::sleep(TIMEOUT).await;
        });
    }

    /// Plays the planner: grants a durability change to one voter at a time.
    pub(crate) async fn roll_out_durability(self: Arc<Self>) {
        loop {
            sleep_ms(300).await;
            let grant = self.request(async |replica: Replica| {
                let (generation, voter) = replica.read(|view| {
                    let state = view.state.durability();
                    let next = view.voters().into_iter().find(|voter| state.effective(*voter) != state.desired());
                    Some((state.generation(), next.filter(|_| state.moving().is_none())?))
                })?;
                replica.grant(generation, voter).await.ok()
            });
            self.world.journal.count("durability-granted", grant.await.flatten().is_some().into());
        }
    }

    pub(crate) async fn transfer_to(&self, host: usize) {
        let (world, to) = (Arc::clone(&self.world), self.world.host(host).id);
        self.request(async move |replica: Replica| {
            world.node(Process::current()?.host())?.transfer(&replica, &[to]).await.ok()
        })
        .await;
    }
}
