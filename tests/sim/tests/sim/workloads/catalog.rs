//! Clients that create, update, delete and recreate streams and consumers under the same names, through all nodes.
//!
//! Every create, update and message carries a unique tag, by which later answers are traced to it.

mod register;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context as _, Result, bail, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use futures::future::join_all;
use headwater_core::catalog::StreamKey;
use headwater_core::ids::{GLOBAL_ACCOUNT, StreamId};
use headwater_sim::{random, sleep_ms};
use parking_lot::Mutex;
use serde_json::{Value, json};

use self::register::{Action, Op, Tag};
use super::{Check, Workload};
use crate::client::{Client, Connection, http};
use crate::stream::Stream;
use crate::world::{HEAL_MS, Phase, World};

const NAMES: [&str; 2] = ["CATALOG0", "CATALOG1"];
const CONSUMER: &str = "worker";
const CLIENTS: usize = 4;

const STREAM_EXISTS: u64 = 10058;
const NO_STREAM: u64 = 10059;
const NO_CONSUMER: u64 = 10014;
const CONSUMER_EXISTS: u64 = 10148;
const NO_CONSUMER_TO_UPDATE: u64 = 10149;

pub(super) const WORKLOAD: Workload = Workload {
    name: "catalog",
    start: |world| Box::pin(start(world)),
    effects: &[
        "stream-created",
        "stream-updated",
        "stream-deleted",
        "stream-not-found",
        "stream-change-unknown",
        "consumer-changed",
        "successor-read",
    ],
};

struct Churn {
    world: Arc<World>,
    /// Orders the events of all clients, and provides the tags.
    clock: AtomicU64,
    names: [Name; NAMES.len()],
}

struct Name {
    name: &'static str,
    ops: Mutex<Vec<Op>>,
    /// With the stream that served each, if no other one of this name can have.
    consumer_ops: Mutex<Vec<(Op, Option<StreamId>)>>,
    /// When each message or consumer was acknowledged, and the stream that had the name then.
    stored: Mutex<BTreeMap<Tag, (u64, Option<StreamId>)>>,
    /// Every stream that was seen under this name.
    streams: Mutex<BTreeMap<StreamId, Arc<Stream>>>,
}

async fn start(world: Arc<World>) -> Result<Check> {
    let names = NAMES.map(|name| Name {
        name,
        ops: Mutex::default(),
        consumer_ops: Mutex::default(),
        stored: Mutex::default(),
        streams: Mutex::default(),
    });
    let churn = Arc::new(Churn { world, clock: AtomicU64::new(1), names });
    let connection = Client::new(&churn.world).any().await;
    for name in &churn.names {
        churn.change_stream(&connection, name, Action::Create(churn.tick())).await;
    }
    let clients = Vec::from_iter((0..CLIENTS).map(|_| tokio::spawn(Arc::clone(&churn).run_client())));
    Ok(Box::pin(async move {
        join_all(clients).await;
        churn.finish().await
    }))
}

fn error_code(answer: &Value) -> Option<u64> {
    answer["error"]["err_code"].as_u64()
}

fn tag_in(config: &Value) -> Option<Tag> {
    config["description"].as_str()?.parse().ok()
}

fn tag_of(action: Action) -> Option<Tag> {
    match action {
        Action::Create(tag) | Action::Update(tag) => Some(tag),
        _ => None,
    }
}

impl Churn {
    fn tick(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::Relaxed)
    }

    fn answered(&self, action: Action, sent: u64) -> Op {
        Op { action, sent, answered: Some(self.tick()) }
    }

    /// The stream that has the name in the newest catalog.
    fn current(&self, name: &Name) -> Option<StreamId> {
        let stream = self.world.stream_named(name.name)?;
        Some(name.streams.lock().entry(stream.id).or_insert(stream).id)
    }

    /// The current stream, if `host` knows it and no node that is cut off from the catalog still serves a predecessor.
    fn undisputed(&self, name: &Name, host: usize) -> Option<StreamId> {
        let (id, key) = (self.current(name)?, StreamKey::new(GLOBAL_ACCOUNT, name.name));
        let known = self.world.node(host)?.with_catalog(|catalog| Some(catalog.stream_by_name(&key)?.id))?;
        let nodes = self.world.hosts().filter_map(|host| self.world.node(host));
        let mut replicas = nodes.flat_map(|node| node.replicas());
        let is_disputed = replicas.any(|replica| replica.spec().name == name.name && replica.spec().stream != id);
        known.filter(|known| *known == id && !is_disputed)
    }

    async fn run_client(self: Arc<Self>) {
        let client = Client::new(&self.world);
        while *self.world.phase.lock() != Phase::Healing {
            sleep_ms(random::below(1000)).await;
            let (connection, name) = (client.any().await, &self.names[random::index(NAMES.len())]);
            let (tag, exists) = (self.tick(), self.current(name).is_some());
            let action = match random::below(16) {
                0..8 if !exists => Action::Create(tag),
                0 => Action::Create(tag),
                1 => Action::Update(tag),
                2 => Action::Delete,
                3..6 => {
                    let action =
                        random::pick(&[Action::Create(tag), Action::Create(tag), Action::Update(tag), Action::Delete]);
                    self.change_consumer(&connection, name, action).await;
                    self.world.journal.check(self.read_consumer(&*client.any().await, name).await);
                    continue;
                }
                6..10 => {
                    self.publish(&connection, name).await;
                    continue;
                }
                10..13 => {
                    self.world.journal.check(self.read_content(&connection, name).await);
                    continue;
                }
                _ => {
                    self.read_stream(&connection, name).await;
                    continue;
                }
            };
            if !self.change_stream(&connection, name, action).await {
                continue;
            }
            // A node that lags is most likely to be wrong right after a change.
            let other = client.any().await;
            self.read_stream(&other, name).await;
            if action == Action::Delete && random::one_in(2) {
                self.change_stream(&other, name, Action::Create(self.tick())).await;
                self.world.journal.check(self.read_content(&*client.any().await, name).await);
            }
        }
    }

    /// Returns whether the change was acknowledged.
    async fn change_stream(&self, connection: &Connection, name: &Name, action: Action) -> bool {
        let (verb, effect) = match action {
            Action::Create(_) => ("CREATE", "stream-created"),
            Action::Update(_) => ("UPDATE", "stream-updated"),
            _ => ("DELETE", "stream-deleted"),
        };
        let body = tag_of(action).map_or(Value::Null, |tag| {
            let (subjects, replicas) = ([format!("{}.>", name.name)], self.world.settings.hosts.min(3));
            json!({"name": name.name, "subjects": subjects, "num_replicas": replicas, "description": tag.to_string()})
        });
        let sent = self.tick();
        let answer = connection.api(&format!("STREAM.{verb}.{}", name.name), &body).await;
        let (op, effect) = match answer.as_ref().map(error_code) {
            Some(None) => (self.answered(action, sent), effect),
            Some(Some(STREAM_EXISTS)) => (self.answered(Action::Present, sent), "stream-exists"),
            Some(Some(NO_STREAM)) => (self.answered(Action::Absent, sent), "stream-not-found"),
            _ => (Op { action, sent, answered: None }, "stream-change-unknown"),
        };
        tracing::info!("{}: {action:?} through n{} gives {op:?}: {answer:?}", name.name, connection.host);
        name.ops.lock().push(op);
        self.current(name);
        self.world.journal.count(effect, 1);
        op.action == action && op.answered.is_some()
    }

    async fn read_stream(&self, connection: &Connection, name: &Name) {
        match random::below(4) {
            0 => self.list(connection, "STREAM.NAMES").await,
            1 => self.list(connection, "STREAM.LIST").await,
            2 => self.read_record(connection.host, name).await,
            // A quorum that is cut off from the catalog still describes a deleted stream, so only "not found" counts.
            _ => drop(self.ask(connection, name, "STREAM.INFO", "", &Value::Null).await),
        }
    }

    /// Sends a request about the stream, and notes if the answer is "stream not found".
    async fn ask(&self, connection: &Connection, name: &Name, verb: &str, suffix: &str, body: &Value) -> Option<Value> {
        let sent = self.tick();
        let answer = connection.api(&format!("{verb}.{}{suffix}", name.name), body).await?;
        if error_code(&answer) == Some(NO_STREAM) {
            let op = self.answered(Action::Absent, sent);
            tracing::info!("{}: {verb} through n{} gives {op:?}", name.name, connection.host);
            name.ops.lock().push(op);
            self.world.journal.count("stream-not-found", 1);
        }
        Some(answer)
    }

    async fn list(&self, connection: &Connection, subject: &str) {
        let sent = self.tick();
        let answer = connection.api(subject, &json!({})).await;
        let Some(answer) = answer.filter(|answer| answer["error"].is_null()) else { return };
        for name in &self.names {
            let mut listed = ["streams", "missing"].into_iter().filter_map(|key| answer[key].as_array()).flatten();
            let is_listed = listed.any(|stream| stream == name.name || stream["config"]["name"] == name.name);
            let op = self.answered(if is_listed { Action::Present } else { Action::Absent }, sent);
            tracing::info!("{}: {subject} through n{} gives {op:?}", name.name, connection.host);
            name.ops.lock().push(op);
        }
    }

    async fn read_record(&self, host: usize, name: &Name) {
        let sent = self.tick();
        let Some(answer) = http::get(host, &format!("/v1/streams/{GLOBAL_ACCOUNT}/{}", name.name)).await else {
            return;
        };
        let action = match tag_in(&answer.body["config"]) {
            Some(tag) => Action::Has(tag),
            None if answer.status == 404 => Action::Absent,
            None => return,
        };
        name.ops.lock().push(self.answered(action, sent));
    }

    async fn publish(&self, connection: &Connection, name: &Name) {
        let tag = self.tick();
        let ack = connection.request(&format!("{}.a", name.name), &[], tag.to_string().as_bytes()).await;
        if ack.is_some_and(|ack| ack.acked_seq().is_some()) {
            name.stored.lock().insert(tag, (self.tick(), self.current(name)));
        }
    }

    async fn read_content(&self, connection: &Connection, name: &Name) -> Result<()> {
        let (sent, stream) = (self.tick(), self.undisputed(name, connection.host));
        let first = json!({"seq": 1, "next_by_subj": format!("{}.a", name.name)});
        let Some(answer) = self.ask(connection, name, "STREAM.MSG.GET", "", &first).await else { return Ok(()) };
        self.world.journal.count("successor-read", (stream.is_some() && name.streams.lock().len() > 1).into());
        let Some(data) = answer["message"]["data"].as_str() else { return Ok(()) };
        name.check_origin(String::from_utf8(BASE64_STANDARD.decode(data)?)?.parse()?, sent, stream)
    }

    async fn change_consumer(&self, connection: &Connection, name: &Name, action: Action) {
        let body = tag_of(action).map_or(Value::Null, |tag| {
            let config = json!({"durable_name": CONSUMER, "ack_policy": "explicit", "description": tag.to_string()});
            let action = if action == Action::Create(tag) { "create" } else { "update" };
            json!({"stream_name": name.name, "config": config, "action": action})
        });
        let verb = if action == Action::Delete { "CONSUMER.DELETE" } else { "CONSUMER.CREATE" };
        let (sent, before) = (self.tick(), self.undisputed(name, connection.host));
        let answer = self.ask(connection, name, verb, &format!(".{CONSUMER}"), &body).await;
        let (code, after) = (answer.as_ref().map(error_code), self.current(name));
        if let Some(tag) = tag_of(action).filter(|_| code == Some(None)) {
            name.stored.lock().insert(tag, (self.tick(), after));
        }
        let stream = before.filter(|_| before == after);
        let op = match code.filter(|_| stream.is_some()) {
            Some(None) => self.answered(action, sent),
            Some(Some(CONSUMER_EXISTS)) => self.answered(Action::Present, sent),
            Some(Some(NO_CONSUMER_TO_UPDATE | NO_CONSUMER)) => self.answered(Action::Absent, sent),
            _ => Op { action, sent, answered: None },
        };
        tracing::info!("{}: consumer {action:?} through n{} gives {op:?}: {answer:?}", name.name, connection.host);
        self.world.journal.count("consumer-changed", (op.action == action && op.answered.is_some()).into());
        name.consumer_ops.lock().push((op, stream.filter(|_| op.answered.is_some())));
    }

    async fn read_consumer(&self, connection: &Connection, name: &Name) -> Result<()> {
        let (sent, stream) = (self.tick(), self.undisputed(name, connection.host));
        let answer = self.ask(connection, name, "CONSUMER.INFO", &format!(".{CONSUMER}"), &Value::Null).await;
        let action = match answer.map(|answer| (tag_in(&answer["config"]), error_code(&answer))) {
            Some((Some(tag), _)) => name.check_origin(tag, sent, stream).map(|()| Action::Has(tag))?,
            Some((None, Some(NO_CONSUMER))) => Action::Absent,
            _ => return Ok(()),
        };
        if stream.is_some() && stream == self.current(name) {
            name.consumer_ops.lock().push((self.answered(action, sent), stream));
        }
        Ok(())
    }

    async fn finish(&self) -> Result<()> {
        self.world.until_healthy(HEAL_MS).await?;
        let settled = self.names.each_ref().map(|name| self.current(name));
        self.world
            .until(HEAL_MS, "the files of deleted streams are gone", || self.leftover().is_none())
            .await
            .with_context(|| format!("{:?}", self.leftover()))?;
        let client = Client::new(&self.world);
        for (name, settled) in self.names.iter().zip(settled) {
            for host in self.world.hosts() {
                let connection = client.to(host).await.with_context(|| format!("n{host} accepts no connection"))?;
                self.read_settled(&connection, name, settled).await?;
                self.read_content(&connection, name).await?;
                self.read_consumer(&connection, name).await?;
            }
            name.judge().context(name.name)?;
        }
        Ok(())
    }

    /// No node is cut off any more, so each must answer. A description counts too, while the name belongs to the
    /// `settled` stream. A deletion whose client has timed out can still take effect, and nodes hear of it one by one.
    async fn read_settled(&self, connection: &Connection, name: &Name, settled: Option<StreamId>) -> Result<()> {
        for _ in 0..10 {
            let sent = self.tick();
            let info = self.ask(connection, name, "STREAM.INFO", "", &Value::Null).await.unwrap_or_default();
            let tag = tag_in(&info["config"]);
            let counted = tag.filter(|_| self.current(name) == settled);
            name.ops.lock().extend(counted.map(|tag| self.answered(Action::Has(tag), sent)));
            if tag.is_some() || error_code(&info) == Some(NO_STREAM) {
                return Ok(());
            }
            sleep_ms(500).await;
        }
        bail!("n{} does not describe {}", connection.host, name.name)
    }

    /// A host that has a file of a deleted stream, and the file's name.
    fn leftover(&self) -> Option<(usize, String)> {
        let streams = self.names.iter().flat_map(|name| Vec::from_iter(name.streams.lock().values().cloned()));
        streams.filter(|stream| stream.is_deleted()).find_map(|stream| stream.any_file())
    }
}

impl Name {
    /// `stream` had the name when a read was `sent`. It must not hold what was acknowledged before it existed.
    fn check_origin(&self, tag: Tag, sent: u64, stream: Option<StreamId>) -> Result<()> {
        let Some((acknowledged, origin)) = self.stored.lock().get(&tag).copied() else { return Ok(()) };
        let is_inherited = stream.is_some() && acknowledged < sent && origin != stream;
        ensure!(!is_inherited, "{}: {stream:?} holds {tag}, which was acknowledged before it existed", self.name);
        Ok(())
    }

    fn judge(&self) -> Result<()> {
        check_order("the stream", &self.ops.lock())?;
        for id in self.streams.lock().keys() {
            // A change that is tied to no stream may have reached any of them.
            let ops = self.consumer_ops.lock();
            let ops = ops.iter().filter(|(_, stream)| stream.is_none_or(|stream| stream == *id)).map(|(op, _)| *op);
            check_order(&format!("the consumer of stream {id}"), &Vec::from_iter(ops))?;
        }
        Ok(())
    }
}

fn check_order(what: &str, ops: &[Op]) -> Result<()> {
    let Some(stuck) = register::unexplained(ops) else { return Ok(()) };
    let earlier = ops.iter().filter(|op| Some(op.sent) < stuck.answered).rev().take(12);
    bail!("no order of the requests about {what} explains {stuck:?}; the last ones were {:?}", Vec::from_iter(earlier))
}
