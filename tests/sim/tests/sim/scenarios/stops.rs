//! What the clients of a node see when it is stopped on purpose, and when they leave a queue group.

use anyhow::{Context as _, ensure};
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_sim::{Net, sleep_ms};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::puller::{MS, Puller, QUIET_MS, idle, idle_with, publish};
use super::*;
use crate::client::{Client, Connection, Message};
use crate::machine::CLIENT_PORT;
use crate::stream::ALWAYS;

#[test]
fn a_client_gets_the_ack_of_every_stored_publish_before_its_node_closes_it() {
    each(3, [0, 1], async |world, offset| {
        let (stream, leader, _) = idle(world).await?;
        let host = (leader + offset) % 3;
        let connection = Client::new(world).to(host).await.context("it runs")?;
        world.hosts().for_each(|host| world.host(host).sync_ms = 30);
        let publisher = |lane: usize| {
            let (connection, subject) = (Arc::clone(&connection), format!("{}.a.0", stream.name));
            tokio::spawn(async move {
                for acked in 0.. {
                    match connection.request(&subject, &[], format!("{lane}-{acked}").as_bytes()).await {
                        Some(answer) if answer.acked_seq().is_some() => {}
                        answer => return (acked, answer.and_then(|answer| answer.status())),
                    }
                }
                unreachable!("the node stops")
            })
        };
        let publishers = Vec::from_iter((0..8).map(publisher));
        world.run_for(500).await?;
        ensure!(world.stop(host).await?, "the stop was not clean");
        let ends = futures::future::try_join_all(publishers).await?;
        // nats.go repeats a publish that had no responders.
        ensure!(ends.iter().all(|(_, status)| *status == Some(503)), "{ends:?}");
        world.hosts().for_each(|host| world.host(host).sync_ms = 0);
        let (acked, stored) = (ends.iter().map(|(acked, _)| acked).sum::<usize>(), stream.read_all().await?.len());
        ensure!(acked == stored, "{acked} of {stored} were acknowledged");
        world.start(host);
        Ok(())
    });
}

/// Publishes numbered messages as nats.py does, with one subscription for all their acks.
struct Numbered {
    subject: String,
    /// The sequence that each message got.
    acks: Vec<Option<u64>>,
}

impl Numbered {
    /// Keeps eight publishes in flight until the connection ends.
    async fn until_stopped(world: &Arc<World>, stream: &Stream, host: usize) -> Result<Self> {
        let mut this = Self { subject: format!("{}.a.0", stream.name), acks: Vec::new() };
        let connection = Client::new(world).to(host).await.context("it runs")?;
        connection.introduce("python3");
        let mut acks = connection.subscribe_to("acks.*", "");
        (0..8).for_each(|_| this.publish(&connection));
        while let Some(ack) = acks.next(RESUMED_MS).await {
            this.note(&ack)?;
            this.publish(&connection);
            if this.acks.len() == 100 {
                world.node(host).context("it runs")?.terminate();
            }
        }
        ensure!(connection.is_closed() && this.acks.contains(&None), "no publish has come late");
        Ok(this)
    }

    fn publish(&mut self, connection: &Connection) {
        let reply = format!("acks.{}", self.acks.len());
        connection.publish(&self.subject, Some(&reply), &[], reply.as_bytes());
        self.acks.push(None);
    }

    fn note(&mut self, ack: &Message) -> Result<()> {
        let number: usize = ack.subject["acks.".len()..].parse()?;
        self.acks[number] = Some(ack.acked_seq().with_context(|| format!("{ack:?}"))?);
        Ok(())
    }
}

#[test]
fn late_publishes_of_an_sdk_that_does_not_retry_are_acknowledged_in_order_where_it_has_reconnected() {
    each(3, [(0, 1, 30), (1, 0, 30), (1, 2, 30), (1, 0, 550)], async |world, (from, to, sync_ms)| {
        let (stream, leader, _) = idle(world).await?;
        let (host, next) = ((leader + from) % 3, (leader + to) % 3);
        world.hosts().for_each(|host| world.host(host).sync_ms = 30);
        let mut publisher = Numbered::until_stopped(world, &stream, host).await?;
        world.hosts().for_each(|host| world.host(host).sync_ms = sync_ms);
        let connection = Client::new(world).to(next).await.context("it runs")?;
        let mut acks = connection.subscribe_to("acks.*", "");
        (0..8).for_each(|_| publisher.publish(&connection));
        while let Some(ack) = acks.next(RESUMED_MS).await {
            publisher.note(&ack)?;
        }
        let is_in_order = publisher.acks.iter().zip(1..).all(|(ack, seq)| *ack == Some(seq));
        ensure!(is_in_order, "{:?}", publisher.acks);
        world.hosts().for_each(|host| world.host(host).sync_ms = 0);
        world.until_down(host).await?;
        world.start(host);
        Ok(())
    });
}

#[test]
fn late_publishes_of_a_client_that_does_not_reconnect_are_not_stored() {
    each(3, ["other", "acks.>"], async |world, watched| {
        let (stream, leader, follower) = idle(world).await?;
        let watcher = Client::new(world).to(leader).await.context("it runs")?;
        let _watch = watcher.subscribe_to(watched, "");
        world.hosts().for_each(|host| world.host(host).sync_ms = 30);
        let publisher = Numbered::until_stopped(world, &stream, follower).await?;
        world.hosts().for_each(|host| world.host(host).sync_ms = 0);
        world.until_down(follower).await?;
        let (acked, stored) = (publisher.acks.iter().flatten().count(), stream.read_all().await?.len());
        ensure!(acked == stored, "{acked} of {stored} were acknowledged");
        world.start(follower);
        Ok(())
    });
}

#[test]
fn a_pull_of_a_stopping_nodes_client_ends_where_that_has_reconnected() {
    each(3, [0, 1], async |world, offset| {
        let (stream, leader, _) = idle(world).await?;
        let host = (leader + offset) % 3;
        let config = json!({"durable_name": "W", "ack_policy": "explicit", "ack_wait": 30_000 * MS});
        let mut puller = Puller::new(&stream, host, "W", config).await?;
        puller.pull(10);
        publish(&stream, 1).await?;
        ensure!(puller.inbox.next(1_000).await.is_some_and(|message| message.delivery().is_some()));
        world.node(host).context("it runs")?.terminate();
        let last = puller.inbox.next(RESUMED_MS).await;
        ensure!(last.is_none() && puller.connection.is_closed(), "{last:?}");
        let other = Client::new(world).to((leader + 2) % 3).await.context("it runs")?;
        let end =
            other.subscribe_to(&puller.inbox.subject, "").next(2 * QUIET_MS).await.context("the pull does not end")?;
        ensure!(end.status() == Some(408) && end.header("Nats-Pending-Messages") == Some("9"), "{end:?}");
        world.until_down(host).await?;
        world.start(host);
        Ok(())
    });
}

#[test]
fn a_request_that_comes_too_late_for_a_stopping_node_is_answered_where_its_client_has_reconnected() {
    each(3, [()], async |world, ()| {
        let (stream, leader, follower) = idle(world).await?;
        let connection = Client::new(world).to(follower).await.context("it runs")?;
        let (subject, mut inbox) = (format!("$JS.API.STREAM.INFO.{}", stream.name), connection.subscribe());
        world.node(follower).context("it runs")?.terminate();
        while !connection.is_closed() {
            connection.publish(&subject, Some(&inbox.subject), &[], b"");
            inbox.next(RESUMED_MS).await;
        }
        let other = Client::new(world).to(leader).await.context("it runs")?;
        let answer = other.subscribe_to(&inbox.subject, "").next(2 * QUIET_MS).await.and_then(|answer| answer.json());
        ensure!(answer.as_ref().is_some_and(|info| info["config"]["name"] == *stream.name), "{answer:?}");
        world.until_down(follower).await?;
        world.start(follower);
        Ok(())
    });
}

/// An SDK that knows only a proxy's address dials it again after 2 s.
#[test]
fn what_a_client_writes_before_it_notices_the_close_is_answered_where_it_has_reconnected() {
    // `None`: the client has reconnected before its input arrives, so its later publishes may be stored already.
    each(
        3,
        [("go", Some(0)), ("python3", Some(50)), ("go", Some(2_100)), ("python3", None)],
        async |world, (lang, away_ms)| {
            let (stream, leader, follower) = idle(world).await?;
            let (mut socket, name) = (TcpStream::connect(Net::addr(follower, CLIENT_PORT)).await?, &stream.name);
            let options = json!({"verbose": false, "headers": true, "no_responders": true, "lang": lang});
            socket.write_all(format!("CONNECT {options}\r\nSUB acks.* 1\r\n").as_bytes()).await?;
            world.run_for(QUIET_MS).await?;
            world.node(follower).context("it runs")?.terminate();
            socket.read_to_end(&mut Vec::new()).await?;
            let other = Client::new(world).to(leader).await.context("it runs")?;
            let early = away_ms.is_none().then(|| other.subscribe_to("acks.*", ""));
            sleep_ms(QUIET_MS).await;
            let late = format!("PUB {name}.a.0 acks.0 1\r\nx\r\nPUB $JS.API.STREAM.INFO.{name} acks.1 0\r\n\r\n");
            socket.write_all(late.as_bytes()).await?;
            drop(socket);
            sleep_ms(away_ms.unwrap_or(0)).await;
            let (mut inbox, mut answers) = (early.unwrap_or_else(|| other.subscribe_to("acks.*", "")), Vec::new());
            for _ in 0..2 {
                answers.push(inbox.next(1_000).await.context("a request gets no answer")?);
            }
            answers.sort_by(|a, b| a.subject.cmp(&b.subject));
            let expected = if lang == "go" || away_ms.is_none() { (Some(503), None) } else { (None, Some(1)) };
            ensure!((answers[0].status(), answers[0].acked_seq()) == expected, "{answers:?}");
            ensure!(answers[1].json().is_some_and(|info| info["config"]["name"] == **name), "{answers:?}");
            world.until_down(follower).await?;
            world.start(follower);
            Ok(())
        },
    );
}

/// nats.go fails every asynchronous publish that has no ack when the connection ends.
#[test]
fn a_steady_publisher_of_nats_go_is_closed_between_an_ack_and_its_next_publish() {
    each(3, pairs([0, 1], [35, 45]), async |world, (offset, every_ms)| {
        let (stream, leader, _) = idle(world).await?;
        let host = (leader + offset) % 3;
        let connection = Client::new(world).to(host).await.context("it runs")?;
        connection.introduce("go");
        let _inbox_of_publish_async = connection.subscribe_to("_INBOX.Ab3dEf.*", "");
        let mut publisher = Numbered { subject: format!("{}.a.0", stream.name), acks: Vec::new() };
        let mut acks = connection.subscribe_to("acks.*", "");
        while !connection.is_closed() {
            publisher.publish(&connection);
            if publisher.acks.len() == 10 {
                world.node(host).context("it runs")?.terminate();
            }
            sleep_ms(every_ms).await;
        }
        while let Some(ack) = acks.next(QUIET_MS).await {
            publisher.note(&ack)?;
        }
        // The last one may have crossed the end of the connection.
        ensure!(publisher.acks.iter().rev().skip(1).all(Option::is_some), "{:?}", publisher.acks);
        world.until_down(host).await?;
        world.start(host);
        Ok(())
    });
}

/// An SDK drops what it has not flushed when it notices the close. It writes nothing while it waits.
#[test]
fn a_synchronous_publisher_is_closed_while_it_waits_for_an_answer_or_to_retry() {
    each(3, pairs(["go", "python3"], [10, 33, 80]), async |world, (lang, pause_ms)| {
        let (stream, _, follower) = idle(world).await?;
        let connection = Client::new(world).to(follower).await.context("it runs")?;
        connection.introduce(lang);
        let mut acks = connection.subscribe_to("acks.*", "");
        world.node(follower).context("it runs")?.terminate();
        for number in 0.. {
            ensure!(!connection.is_closed(), "it was closed between two publishes");
            let (reply, sent_ms) = (format!("acks.{number}"), world.now_ms());
            connection.publish(&format!("{}.a.0", stream.name), Some(&reply), &[], reply.as_bytes());
            if acks.next(RESUMED_MS).await.is_none_or(|answer| answer.status() == Some(503)) {
                world.until(250, "it is closed before it retries", || connection.is_closed()).await?;
                ensure!(world.now_ms() >= sent_ms + 10, "its last publish has crossed the close");
                break;
            }
            sleep_ms(pause_ms).await;
        }
        world.until_down(follower).await?;
        world.start(follower);
        Ok(())
    });
}

/// The follower has not been read from, so it has no read lease.
#[test]
fn a_stopping_follower_answers_a_direct_get() {
    each(3, [()], async |world, ()| {
        let (stream, _, follower) = idle_with(world, StreamConfig { allow_direct: true, ..config(ALWAYS) }).await?;
        publish(&stream, 1).await?;
        let connection = Client::new(world).to(follower).await.context("it runs")?;
        world.node(follower).context("it runs")?.terminate();
        sleep_ms(10).await;
        let answer = connection.request(&format!("$JS.API.DIRECT.GET.{}", stream.name), &[], br#"{"seq":1}"#).await;
        ensure!(answer.as_ref().is_some_and(|answer| answer.header("Nats-Sequence") == Some("1")), "{answer:?}");
        world.until_down(follower).await?;
        world.start(follower);
        Ok(())
    });
}

#[test]
fn a_message_for_a_queue_member_that_has_just_left_goes_to_another() {
    each(3, [()], async |world, ()| {
        let client = Client::new(world);
        let connect = async |host| client.to(host).await.context("it runs");
        let (leaving, mut staying) =
            (connect(0).await?.subscribe_to("work", "q"), connect(1).await?.subscribe_to("work", "q"));
        let sender = connect(2).await?;
        sleep_ms(QUIET_MS).await;
        // The sender's node does not learn that the member has left.
        world.net.cut(0, 2);
        drop(leaving);
        sleep_ms(QUIET_MS / 2).await;
        (0..20).for_each(|_| sender.publish("work", None, &[], b"job"));
        let mut received = 0;
        while staying.next(QUIET_MS).await.is_some() {
            received += 1;
        }
        world.heal();
        ensure!(received == 20, "{received} of 20 have arrived");
        Ok(())
    });
}
