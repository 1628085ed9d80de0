//! Core NATS between the nodes.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use async_nats::{Client, RequestErrorKind};
use futures::StreamExt;
use futures::future::try_join_all;
use headwater_cluster_tests::Cluster;
use serde_json::{Value, json};

use crate::replication::answers::call;
use crate::{RECOVERED, run, run_on, sleep};

async fn next(subscriber: &mut async_nats::Subscriber) -> anyhow::Result<String> {
    let message = tokio::time::timeout(Duration::from_secs(5), subscriber.next()).await.context("no message in 5 s")?;
    Ok(String::from_utf8(message.context("the subscription ended")?.payload.to_vec())?)
}

/// Waits until a subscription on one node has propagated to another, so that a probe message arrives.
async fn wait_for_interest(
    from: &Client,
    subject: &str,
    subscriber: &mut async_nats::Subscriber,
) -> anyhow::Result<()> {
    for _ in 0..100 {
        from.publish(subject.to_owned(), "probe".into()).await?;
        if let Ok(Some(_)) = tokio::time::timeout(Duration::from_millis(50), subscriber.next()).await {
            sleep(200).await;
            while let Ok(Some(_)) = tokio::time::timeout(Duration::from_millis(50), subscriber.next()).await {}
            return Ok(());
        }
    }
    anyhow::bail!("nothing gets through on {subject}")
}

/// Core publish and subscribe across nodes: order, wildcards, headers, requests, queue groups,
/// and no responders.
#[test]
fn core_messages_cross_the_nodes() {
    run(async |cluster: &mut Cluster| {
        let clients = [cluster.client(0).await?, cluster.client(1).await?, cluster.client(2).await?];
        let mut wide = clients[0].subscribe("a.>").await?;
        wait_for_interest(&clients[1], "a.probe", &mut wide).await?;
        for n in 0..500 {
            clients[1].publish(format!("a.{}", n % 7), n.to_string().into()).await?;
        }
        for n in 0..500 {
            let got = next(&mut wide).await?;
            ensure!(got == n.to_string(), "message {n} arrived as {got}");
        }

        let mut headers = async_nats::HeaderMap::new();
        headers.insert("X-Key", "some value");
        clients[2].publish_with_headers("a.h", headers, "with".into()).await?;
        let message = tokio::time::timeout(Duration::from_secs(5), wide.next()).await?.context("ended")?;
        let value = message.headers.and_then(|headers| headers.get("X-Key").map(ToString::to_string));
        ensure!(value.as_deref() == Some("some value"), "the header arrived as {value:?}");

        let mut service = clients[2].subscribe("svc").await?;
        clients[2].flush().await?;
        let responder = clients[2].clone();
        tokio::spawn(async move {
            while let Some(request) = service.next().await {
                if let Some(reply) = request.reply {
                    let _ = responder.publish(reply, request.payload).await;
                }
            }
        });
        let ask = async |_: &mut Cluster| anyhow::Ok(clients[0].request("svc", "ping".into()).await?);
        let answer = cluster.until(RECOVERED, "the other node knows of the service", ask).await?;
        ensure!(answer.payload == "ping", "{answer:?}");
        let nobody = clients[0].request("nobody.home", "".into()).await;
        ensure!(matches!(&nobody, Err(error) if error.kind() == RequestErrorKind::NoResponders), "{nobody:?}");

        // Two members on different nodes: each message reaches exactly one of them.
        let mut members = Vec::new();
        for client in &clients[1..] {
            members.push(client.queue_subscribe("q", "group".into()).await?);
        }
        for member in &mut members {
            wait_for_interest(&clients[0], "q", member).await?;
        }
        for n in 0..200 {
            clients[0].publish("q", n.to_string().into()).await?;
        }
        let mut seen: HashMap<String, u32> = HashMap::new();
        for member in &mut members {
            while let Ok(Some(message)) = tokio::time::timeout(Duration::from_millis(500), member.next()).await {
                *seen.entry(String::from_utf8(message.payload.to_vec())?).or_default() += 1;
            }
        }
        seen.remove("probe");
        ensure!(seen.len() == 200 && seen.values().all(|&times| times == 1), "{} messages, some not once", seen.len());
        Ok(())
    });
}

/// Clients discover the other nodes, and reconnect to one when theirs dies.
#[test]
fn clients_reconnect_to_another_node_when_theirs_dies() {
    run(async |cluster: &mut Cluster| {
        let url = cluster.nodes()[0].url();
        // The client library reads the other addresses from the first INFO, so the test connects once that lists them
        // all.
        cluster
            .until(Duration::from_secs(10), "INFO names the other nodes", async |_: &mut Cluster| {
                let known = async_nats::connect(&url).await?.server_info().connect_urls;
                ensure!(known.len() >= 3, "{known:?}");
                Ok(())
            })
            .await?;
        let client = async_nats::ConnectOptions::new()
            .reconnect_delay_callback(|_| Duration::from_millis(50))
            .connect(&url)
            .await?;
        let mut own = client.subscribe("mine").await?;
        client.flush().await?;
        cluster.kill9(0)?;
        let other = cluster.client(1).await?;
        for _ in 0..100 {
            other.publish("mine", "still here?".into()).await?;
            if let Ok(Some(_)) = tokio::time::timeout(Duration::from_millis(100), own.next()).await {
                return Ok(());
            }
        }
        anyhow::bail!("the client's subscription did not come back within 10 s")
    });
}

/// A client that has created a stream may publish to it at once through every node, even without a reply subject, as
/// within an atomic batch. Nodes that have not yet learned of the leader through Raft must not drop the message.
#[test]
fn new_streams_take_messages_through_every_node() {
    run(async |cluster: &mut Cluster| {
        let clients = [cluster.client(0).await?, cluster.client(1).await?, cluster.client(2).await?];
        for n in 0..30 {
            let name = format!("NEW{n}");
            cluster.create_stream(Cluster::stream_config(&name, 3)).await?;
            for client in &clients {
                client.publish(format!("{name}.x"), "x".into()).await?;
            }
            cluster
                .until(Duration::from_secs(2), "each node forwards its message", async |cluster: &mut Cluster| {
                    let stored = cluster.stream_info(&name).await?.state.messages;
                    ensure!(stored == 3, "{name} has {stored} of 3 messages");
                    Ok(())
                })
                .await?;
        }
        Ok(())
    });
}

/// One node is stopped for a moment, so a quorum commits each change without it.
#[test]
fn a_lagging_node_takes_messages_for_a_new_subject() {
    run(async |cluster: &mut Cluster| {
        cluster.wait_all_recovered(Duration::from_secs(20)).await?;
        // Two nodes and two streams each, so that the stopped node does not always lead the catalog or the stream.
        for (name, node) in [("A", 2), ("B", 2), ("C", 1), ("D", 1)] {
            let (admin, publisher) = (cluster.client(0).await?, cluster.client(node).await?);
            for verb in ["CREATE", "UPDATE"] {
                let subject = format!("{name}.{verb}");
                let config = json!({"name": name, "subjects": [subject], "num_replicas": 3});
                cluster.pause(node)?;
                let publish = async {
                    call(&admin, &format!("STREAM.{verb}.{name}"), config).await?;
                    publisher.request(subject.clone(), "x".into()).await.context(subject)
                };
                let resume = async {
                    sleep(150).await;
                    cluster.cont(node)
                };
                tokio::try_join!(publish, resume)?;
            }
            let stored = cluster.stream_info(name).await?.state.messages;
            ensure!(stored == 2, "{name} has {stored} of 2 messages");
        }
        Ok(())
    });
}

/// A node's admin API, with the fence that changes need.
struct Admin {
    http: reqwest::Client,
    url: String,
    fence: Value,
}

impl Admin {
    async fn fenced(cluster: &Cluster, node: usize) -> anyhow::Result<Admin> {
        let (http, url) = (reqwest::Client::new(), cluster.nodes()[node].http());
        let fence = http.post(format!("{url}/v1/fence")).json(&json!({"holder": "test", "ttl_ms": 60_000}));
        let fence: Value = fence.send().await?.error_for_status()?.json().await?;
        Ok(Admin { http, url, fence: fence["number"].clone() })
    }

    /// Creates an R3 stream, and returns how long the reply took.
    async fn create(&self, name: &str) -> anyhow::Result<Duration> {
        let put = json!({"config": {"name": name, "num_replicas": 3}, "generation": 0, "fence": self.fence});
        let began = Instant::now();
        self.http.put(format!("{}/v1/streams/$G/{name}", self.url)).json(&put).send().await?.error_for_status()?;
        Ok(began.elapsed())
    }
}

/// The link to a stopped node stays up for four seconds, so without the skip each of these changes would wait.
#[test]
fn a_stopped_node_is_waited_for_once_and_then_skipped() {
    const WAIT: Duration = Duration::from_secs(1);
    run(async |cluster: &mut Cluster| {
        cluster.wait_all_recovered(Duration::from_secs(20)).await?;
        let groups = cluster.recovery(0).await?.groups;
        let leads_catalog =
            |node: &str| groups.iter().any(|g| g.stream.is_empty() && g.leader.as_deref() == Some(node));
        let stopped = if leads_catalog(&cluster.recovery(1).await?.node) { 2 } else { 1 };
        let admin = Admin::fenced(cluster, 0).await?;
        cluster.pause(stopped)?;
        let took = [admin.create("A").await?, admin.create("B").await?, admin.create("C").await?];
        cluster.cont(stopped)?;
        ensure!(took[0] >= WAIT && took[1].min(took[2]) < WAIT, "the changes took {took:?}");
        Ok(())
    });
}

/// The admin API replies before the stream has a leader.
#[test]
fn a_node_without_a_replica_takes_messages_for_a_new_stream() {
    run_on(async { Cluster::prepare(4) }, async |cluster| {
        cluster.start_all().await?;
        cluster.wait_all_recovered(Duration::from_secs(20)).await?;
        let clients = try_join_all((0..4).map(|node| cluster.client(node))).await?;
        let admin = Admin::fenced(cluster, 0).await?;
        for name in ["A", "B", "C", "D", "E", "F"] {
            admin.create(name).await?;
            try_join_all(clients.iter().map(|client| client.request(name, "x".into()))).await.context(name)?;
            let stored = cluster.stream_info(name).await?.state.messages;
            ensure!(stored == 4, "{name} has {stored} of 4 messages");
        }
        Ok(())
    });
}

/// The catalog is scanned 64 streams at a time, in the order of creation.
#[test]
fn listings_that_take_several_turns_are_complete_and_sorted() {
    run(async |cluster| {
        let client = cluster.client(1).await?;
        let names: Vec<String> = (0..70).map(|n| format!("S{n:02}")).collect();
        for name in names.iter().rev() {
            call(&client, &format!("STREAM.CREATE.{name}"), json!({"name": name, "storage": "memory"})).await?;
        }
        let page = call(&client, "STREAM.NAMES", json!({"offset": 3})).await?;
        ensure!(page["total"] == 70 && page["streams"] == json!(names[3..]), "{page}");
        let page = call(&client, "STREAM.LIST", json!({})).await?;
        let listed = page["streams"].as_array().context("no streams")?.iter().map(|info| &info["config"]["name"]);
        ensure!(listed.eq(&names), "{page}");
        Ok(())
    });
}
