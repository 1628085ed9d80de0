//! What the clients of each multiplier send.
//!
//! The stream `DATA` has messages to read, and `SINK` takes what is published.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use async_nats::{Client, Request};
use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use headwater_cluster_tests::{Cluster, Node, api, noise};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::STEP_TIMEOUT;
use super::client::{self, Script, Tally, Transport};
use super::plan::{Multiplier, Plan};

const DATA_BYTES: usize = 24 << 20;
const DATA_MESSAGES_MAX: usize = 20_000;
const CONSUMERS: usize = 600;
/// What all clients of a multiplier together send in a round, before they pause.
const REQUESTS_PER_ROUND: usize = 200;
const ROUND_PAUSE: Duration = Duration::from_millis(20);
const FOREVER: Duration = Duration::from_secs(3600);
const SECOND_NS: u64 = 1_000_000_000;
const PAGES: [&str; 9] = [
    "/metrics",
    "/connz?subs=detail&limit=100000",
    "/subsz?subs=1&limit=1000000",
    "/jsz?consumers=true&config=true",
    "/v1/recovery",
    "/v1/inventory",
    "/v1/streams",
    "/v1/consumers",
    "/ui/api/view",
];

pub(super) struct Scene {
    plan: Plan,
    addresses: Vec<String>,
    admin_urls: Vec<String>,
    payload: Bytes,
    /// In `DATA`.
    messages: usize,
    client: Client,
    /// The chunks of a snapshot of a stream that is deleted.
    archive: Vec<Bytes>,
    /// How many consumers were created before the nodes had no memory for more.
    idle_consumers: usize,
    last_number: Cell<usize>,
}

pub(super) fn address_of(node: &Node) -> String {
    node.url().trim_start_matches("nats://").to_owned()
}

async fn websocket_address_of(node: &Node) -> anyhow::Result<String> {
    let page = reqwest::get(format!("{}/varz", node.http())).await?.text().await?;
    let port = serde_json::from_str::<Value>(&page)?["websocket"]["port"].as_u64().context("no WebSocket port")?;
    Ok(format!("127.0.0.1:{port}"))
}

pub(super) async fn prepare(cluster: &mut Cluster, plan: &Plan) -> anyhow::Result<Scene> {
    let chosen = || cluster.nodes().iter().enumerate().filter(|(at, _)| plan.node.is_none_or(|node| node == *at));
    let address = async |(_, node)| match plan.transport {
        Transport::Tcp => Ok(address_of(node)),
        _ => websocket_address_of(node).await,
    };
    let addresses = try_join_all(chosen().map(address)).await?;
    let mut scene = Scene {
        addresses,
        admin_urls: chosen().map(|(_, node)| node.http()).collect(),
        // Some capacity is left for headers.
        payload: if plan.is_compressed {
            vec![b'x'; plan.size - 192].into()
        } else {
            noise(plan.seed, plan.size - 192)
        },
        messages: (DATA_BYTES / plan.size).min(DATA_MESSAGES_MAX),
        client: cluster.client(plan.node.unwrap_or(0)).await?,
        archive: Vec::new(),
        idle_consumers: 0,
        last_number: Cell::new(0),
        plan: plan.clone(),
    };
    scene.create(cluster, "DATA", json!({})).await?;
    let sink = json!({"allow_atomic": true, "allow_msg_ttl": true, "allow_msg_schedules": true});
    scene.create(cluster, "SINK", sink).await?;
    scene.create(cluster, "RING", json!({"max_bytes": DATA_BYTES, "republish": {"src": ">", "dest": "fan.>"}})).await?;
    scene.fill("DATA").await?;
    if plan.multipliers.contains(&Multiplier::Restores) {
        scene.create(cluster, "OLD", json!({"storage": "file"})).await?;
        scene.fill("OLD").await?;
        scene.archive = scene.snapshot_and_delete("OLD").await?;
    }
    if plan.multipliers.contains(&Multiplier::IdleConsumers) {
        scene.idle_consumers = scene.fill_with_consumers().await?;
    }
    Ok(scene)
}

/// Floods for `time`, and returns a line for the report.
pub(super) async fn run(multiplier: Multiplier, scene: &Scene, time: Duration) -> String {
    let tally = &Tally::default();
    let count = match multiplier {
        Multiplier::Connections => 1500,
        Multiplier::FanOut => 500,
        Multiplier::Restores => 8,
        _ => scene.plan.connections,
    };
    let clients: FuturesUnordered<_> = (0..count).map(|index| scene.one_client(multiplier, index, tally)).collect();
    let _ended = timeout(time, clients.count()).await;
    format!("{multiplier:?}: {tally}")
}

impl Scene {
    fn config(&self, name: &str, extra: Value) -> Value {
        let mut config = json!({
            "name": name,
            "subjects": [format!("{name}.>")],
            "num_replicas": self.plan.replicas,
            "allow_direct": true,
            "storage": if self.plan.is_in_memory { "memory" } else { "file" },
            "compression": if self.plan.is_compressed { "s2" } else { "none" },
        });
        merge(&mut config, extra);
        if config["storage"] == "memory" {
            config["metadata"]["headwater.in_memory"] = "true".into();
        }
        config
    }

    async fn create(&self, cluster: &mut Cluster, name: &str, extra: Value) -> anyhow::Result<()> {
        let (subject, config) = (format!("STREAM.CREATE.{name}"), self.config(name, extra));
        let create = async |_: &mut Cluster| {
            let answer = api(&self.client, &subject, &config).await?;
            ensure!(answer.get("error").is_none(), "{answer}");
            Ok(())
        };
        cluster.until(STEP_TIMEOUT, "a stream is created", create).await
    }

    /// All messages have the same second token, and differ in the third and in their payloads.
    async fn fill(&self, stream: &str) -> anyhow::Result<()> {
        let publish = async |number: usize| {
            let payload = [format!("{number:08}").as_bytes(), &self.payload[8..]].concat();
            let request = Request::new().timeout(Some(STEP_TIMEOUT)).payload(payload.into());
            let ack = self.client.send_request(format!("{stream}.key.{number}"), request).await?.payload;
            ensure!(!String::from_utf8_lossy(&ack).contains("error"), "{ack:?}");
            Ok(())
        };
        let window = ((4 << 20) / self.plan.size).clamp(1, 1000);
        let acks: Vec<_> = futures::stream::iter(0..self.messages).map(publish).buffered(window).collect().await;
        acks.into_iter().collect()
    }

    /// Creates consumers of `DATA` up to the plan's limit or the node's, and returns their number. Some seeds give them an
    /// order key.
    async fn fill_with_consumers(&self) -> anyhow::Result<usize> {
        let metadata = if self.plan.seed.is_multiple_of(3) { json!({"headwater.order_key": "2"}) } else { json!({}) };
        let create = async |number: usize| {
            let config = json!({"durable_name": format!("I{number}"), "ack_policy": "explicit", "metadata": metadata});
            let request = json!({"stream_name": "DATA", "config": config});
            (number, api(&self.client, &format!("CONSUMER.CREATE.DATA.I{number}"), &request).await)
        };
        let mut answers = futures::stream::iter(0..self.plan.idle_consumers_max()).map(create).buffered(128);
        while let Some((number, answer)) = answers.next().await {
            if !answer.as_ref().is_ok_and(|answer| answer.get("error").is_none()) {
                ensure!(number > 5000 && format!("{answer:?}").contains("memory limit"), "I{number}: {answer:?}");
                return Ok(number);
            }
        }
        Ok(self.plan.idle_consumers_max())
    }

    async fn snapshot_and_delete(&self, stream: &str) -> anyhow::Result<Vec<Bytes>> {
        let (mut chunks, mut archive) = (self.client.subscribe("archive").await?, Vec::new());
        api(&self.client, &format!("STREAM.SNAPSHOT.{stream}"), &json!({"deliver_subject": "archive"})).await?;
        loop {
            let chunk = timeout(STEP_TIMEOUT, chunks.next()).await?.context("the snapshot has no end")?;
            if chunk.payload.is_empty() {
                api(&self.client, &format!("STREAM.DELETE.{stream}"), &json!({})).await?;
                return Ok(archive);
            }
            if let Some(reply) = chunk.reply {
                self.client.publish(reply, Bytes::new()).await?;
            }
            archive.push(chunk.payload);
        }
    }

    fn number(&self) -> usize {
        self.last_number.replace(self.last_number.get() + 1)
    }

    /// A unique text of the plan's size, or of about `max` bytes if that is less.
    fn text(&self, max: usize) -> String {
        format!("{}{}", self.number(), "t".repeat((self.plan.size / 8).min(max)))
    }

    async fn one_client(&self, multiplier: Multiplier, index: usize, tally: &Tally) {
        match multiplier {
            Multiplier::Monitoring => self.read_pages(index, tally).await,
            Multiplier::Restores => loop {
                let _rejected = self.restore(tally).await;
                sleep(ROUND_PAUSE).await;
            },
            _ => {
                let (address, inbox) =
                    (&self.addresses[index % self.addresses.len()], format!("in.{multiplier:?}{index}"));
                let write = |round, script: &mut Script| {
                    script.pause = ROUND_PAUSE;
                    self.write(multiplier, (index, round), &inbox, script);
                };
                client::run((self.plan.transport, address), &inbox, self.plan.reading, tally, write).await;
            }
        }
    }

    async fn read_pages(&self, index: usize, tally: &Tally) {
        let (http, url) = (reqwest::Client::new(), &self.admin_urls[index % self.admin_urls.len()]);
        for page in PAGES.iter().cycle().skip(index % PAGES.len()) {
            if let Ok(mut response) = http.get(format!("{url}{page}")).send().await {
                if self.plan.reading == client::Reading::Never {
                    sleep(FOREVER).await;
                }
                while let Ok(Some(chunk)) = response.chunk().await {
                    tally.note_received(&chunk);
                }
            }
            sleep(ROUND_PAUSE).await;
        }
    }

    async fn restore(&self, tally: &Tally) -> anyhow::Result<()> {
        let config = self.config("OLD", json!({"storage": "file"}));
        let answer = api(&self.client, "STREAM.RESTORE.OLD", &json!({"config": config, "state": {}})).await?;
        tally.note_received(answer.to_string().as_bytes());
        let subject = answer["deliver_subject"].as_str().context("rejected")?.to_owned();
        for chunk in self.archive.iter().cloned().chain([Bytes::new()]) {
            tally.sent.update(|total| total + chunk.len());
            tally.note_received(&self.client.request(subject.clone(), chunk).await?.payload);
        }
        api(&self.client, "STREAM.DELETE.OLD", &json!({})).await.map(drop)
    }

    /// One round of the client with this index.
    fn write(&self, multiplier: Multiplier, (index, round): (usize, usize), inbox: &str, script: &mut Script) {
        use Multiplier as M;
        let reply = || format!("{inbox}.{}", self.number());
        let requests = REQUESTS_PER_ROUND.div_ceil(self.plan.connections);
        let publishes = ((4 << 20) / self.plan.size / self.plan.connections).clamp(1, 10 * requests);
        let seq = || 1 + self.number() * 7 % self.messages;
        match multiplier {
            M::Pulls | M::Pushes | M::OrderKeys | M::DeadLetters | M::WaitingPulls | M::Watchers | M::Acks => {
                self.consume(multiplier, (index, round), inbox, script);
            }
            M::ApiGets => {
                (0..requests).for_each(|_| script.api("STREAM.MSG.GET.DATA", &reply(), &json!({"seq": seq()})))
            }
            M::DirectGets => {
                (0..requests).for_each(|_| script.api("DIRECT.GET.DATA", &reply(), &json!({"seq": seq()})))
            }
            M::DirectBatches => (0..requests).for_each(|_| {
                script.api(
                    "DIRECT.GET.DATA",
                    &reply(),
                    &json!({"seq": seq(), "batch": 100_000, "next_by_subj": "DATA.>"}),
                );
            }),
            M::Listings => (0..requests).for_each(|_| {
                let details = json!({"subjects_filter": ">", "deleted_details": true});
                let (subject, body) = match self.number() / 2 % 6 {
                    0 => ("STREAM.INFO.DATA", details),
                    1 => ("STREAM.INFO.SINK", details),
                    2 => ("STREAM.LIST", json!({})),
                    3 => ("STREAM.NAMES", json!({})),
                    4 => ("CONSUMER.LIST.DATA", json!({})),
                    _ => ("CONSUMER.NAMES.DATA", json!({})),
                };
                script.api(subject, &reply(), &body);
            }),
            M::Snapshots => {
                let to = format!("snapshot.{}", self.number());
                script.raw(format!("SUB {to} s{round}\r\n"));
                script.api("STREAM.SNAPSHOT.DATA", &reply(), &json!({"deliver_subject": to, "chunk_size": 1 << 20}));
            }
            M::LargeRequests => {
                let filters = "\"a\",".repeat((self.plan.size / 4 / (1 + index % 2)).saturating_sub(40));
                let body = format!(r#"{{"stream_name":"DATA","config":{{"filter_subjects":[{filters}"a"]}}}}"#);
                (0..publishes).for_each(|_| script.publish("$JS.API.CONSUMER.CREATE.DATA", &reply(), &body));
            }
            M::FanOut if index < 2 => {
                (0..publishes).for_each(|_| script.publish("fan.x", "", &self.payload));
                script.pause = 5 * ROUND_PAUSE;
            }
            M::FanOut => {
                script.raw("SUB fan.> 1\r\n");
                script.pause = FOREVER;
            }
            M::Subscriptions => (0..20 * requests).for_each(|_| {
                script.raw(format!("SUB sub.*.{}.> {}\r\n", self.text(3000), 1 + self.number()));
            }),
            M::Connections => {
                script.raw(format!("PUB nobody {}\r\n", self.payload.len()));
                script.raw(&self.payload[..(self.payload.len() / 2).min(100_000)]);
                script.pause = FOREVER;
            }
            M::Publishes => (0..publishes).for_each(|_| script.publish("RING.x", &reply(), &self.payload)),
            M::AtomicBatches => {
                let batch = self.number();
                for position in 1..=publishes.clamp(4, 999) {
                    let headers = format!("Nats-Batch-Id: {batch}\r\nNats-Batch-Sequence: {position}\r\n");
                    script.publish_with("SINK.batch", &reply(), &headers, &self.payload);
                }
            }
            M::Purges => {
                (0..publishes).for_each(|_| script.publish(&format!("RING.{}", self.number() % 8), "", &self.payload));
                script.api("STREAM.PURGE.RING", &reply(), &json!({"filter": format!("RING.{}", round % 8)}));
            }
            M::Subjects => {
                (0..20 * requests).for_each(|_| script.publish(&format!("SINK.{}", self.text(3000)), "", ""))
            }
            M::MessageIds => (0..20 * requests).for_each(|_| {
                script.publish_with("RING.id", "", &format!("Nats-Msg-Id: {}\r\n", self.text(3000)), b"");
            }),
            M::Schedules => (0..publishes).for_each(|_| {
                let headers = "Nats-Schedule: @every 1s\r\nNats-Schedule-Target: SINK.due\r\nNats-Schedule-TTL: 1s\r\n";
                script.publish_with(&format!("SINK.schedule.{}", self.number()), &reply(), headers, &self.payload);
            }),
            M::Streams | M::Mirrors => {
                let name = format!("S{}", self.number());
                let extra = match multiplier {
                    M::Streams => json!({"metadata": {"note": self.text(100_000)}}),
                    _ => {
                        json!({"subjects": null, "mirror": {"name": "DATA"}, "max_bytes": 2 * self.plan.size.max(1 << 20)})
                    }
                };
                script.api(&format!("STREAM.CREATE.{name}"), &reply(), &self.config(&name, extra));
                script.pause = ROUND_PAUSE * u32::try_from(self.plan.connections).unwrap() / 4;
            }
            M::Durables => (0..requests).for_each(|_| {
                let name = format!("D{}", self.number());
                let config = json!({"durable_name": name, "metadata": {"note": self.text(100_000)}});
                script.api(
                    &format!("CONSUMER.CREATE.DATA.{name}"),
                    &reply(),
                    &json!({"stream_name": "DATA", "config": config}),
                );
            }),
            M::IdleConsumers => {
                for number in (index..self.idle_consumers).step_by(self.plan.connections) {
                    let pull = json!({"batch": 1000, "expires": 30 * SECOND_NS});
                    script.api(&format!("CONSUMER.MSG.NEXT.DATA.I{number}"), &reply(), &pull);
                }
                script.pause = 50 * ROUND_PAUSE;
            }
            M::Monitoring | M::Restores => unreachable!("they use other clients"),
        }
    }

    /// Creates this client's consumers in its first round, and pulls in the later ones. No message is settled.
    fn consume(&self, multiplier: Multiplier, (index, round): (usize, usize), inbox: &str, script: &mut Script) {
        use Multiplier as M;
        script.pause = 10 * ROUND_PAUSE;
        for nth in 0..CONSUMERS / self.plan.connections {
            let name = format!("{multiplier:?}-{index}-{nth}");
            let to = format!("{inbox}.{name}");
            let mut config = json!({"name": name, "ack_policy": "explicit", "inactive_threshold": 5 * SECOND_NS});
            let extra = match multiplier {
                M::Pushes => json!({"deliver_subject": to, "ack_policy": "none"}),
                M::Watchers => json!({
                    "deliver_subject": to, "ack_policy": "none", "deliver_policy": "last_per_subject",
                    "filter_subject": "DATA.*.*", "headers_only": true, "mem_storage": true, "num_replicas": 1,
                }),
                M::OrderKeys => json!({"metadata": {"headwater.order_key": "2"}}),
                M::DeadLetters => json!({
                    "max_deliver": 1, "ack_wait": SECOND_NS / 5, "metadata": {"headwater.dead_letter_stream": "MISSING"},
                }),
                M::WaitingPulls => json!({"deliver_policy": "new", "max_waiting": 100_000}),
                _ => json!({"max_ack_pending": -1, "deliver_policy": "by_start_sequence", "opt_start_seq": 1 + nth}),
            };
            merge(&mut config, extra);
            let (next, pull) =
                (format!("CONSUMER.MSG.NEXT.DATA.{name}"), json!({"batch": 1000, "expires": 30 * SECOND_NS}));
            match multiplier {
                _ if round == 0 => {
                    let request = json!({"stream_name": "DATA", "config": config});
                    script.api(&format!("CONSUMER.CREATE.DATA.{name}"), &format!("{inbox}.created"), &request);
                }
                M::Pushes | M::Watchers => {}
                M::Acks if round > 1 => (1..=50).for_each(|seq| {
                    let (subject, reason) = (format!("$JS.ACK.DATA.{name}.1.{seq}.{seq}.1.0"), self.text(3000));
                    script.publish(&subject, &format!("{to}.{reason}"), if seq > 10 { "+WPI" } else { "-NAK" });
                }),
                M::WaitingPulls => (0..10).for_each(|_| script.api(&next, &format!("{to}.{}", self.text(3000)), &pull)),
                _ => script.api(&next, &format!("{to}.{round}"), &pull),
            }
        }
    }
}

fn merge(into: &mut Value, extra: Value) {
    if let (Some(into), Value::Object(extra)) = (into.as_object_mut(), extra) {
        into.extend(extra);
    }
}
