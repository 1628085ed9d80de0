//! Publishes and reads that were passed to a leader which then fails. Each gets its answer, and none is stored twice.

use anyhow::{Context as _, ensure};
use headwater_core::durability::FlushMode;
use headwater_core::format_level::FormatLevel;
use headwater_protocol::api::stream_config::StreamConfig;

use super::puller::{Got, OUTSIDER, Puller, QUIET_MS, idle, idle_with, publish};
use super::steady_load::SteadyLoad;
use super::*;
use crate::client::{Connection, Inbox, Message};
use crate::stream::{ALWAYS, in_memory};

/// A request must be answered within this time of a leader's failure.
const ANSWERED_MS: u64 = 1_200;

fn send(connection: &Connection, subject: &str, headers: &[(&str, &str)], payload: &str) -> Inbox {
    let inbox = connection.inbox();
    connection.publish(subject, Some(&inbox.subject), headers, payload.as_bytes());
    inbox
}

fn is_unknown(answer: &Message) -> bool {
    answer.json().is_some_and(|ack| {
        ack["error"]["err_code"] == 10008
            && ack["error"]["description"].as_str().is_some_and(|it| it.ends_with("unknown"))
    })
}

/// Sends two publishes that the leader stores without being heard, and two that never reach it. Then kills it, and
/// sends one more. The second of each pair has a message id.
async fn publish_into_failure(stream: &Stream, host: usize) -> Result<Vec<Message>> {
    let (world, leader) = (&stream.world, stream.leader()?);
    let (connection, subject) = (stream.client.to(host).await.context("it runs")?, format!("{}.a.0", stream.name));
    let mut inboxes = Vec::new();
    for (from, to) in [(leader, host), (host, leader)] {
        world.net.cut(from, to);
        let (plain, id) = (format!("plain-{from}"), format!("id-{from}"));
        inboxes.extend([
            send(&connection, &subject, &[], &plain),
            send(&connection, &subject, &[("Nats-Msg-Id", &id)], &id),
        ]);
        world.run_for(QUIET_MS).await?;
    }
    world.crash(leader, Crash::Power);
    world.run_for(350).await?;
    inboxes.push(send(&connection, &subject, &[], "last"));
    let mut answers = Vec::new();
    for inbox in &mut inboxes {
        answers.push(inbox.next(ANSWERED_MS).await.context("a publish gets no answer")?);
    }
    world.heal();
    world.start_all();
    Ok(answers)
}

#[test]
fn publishes_get_ordinary_acks_in_order_whether_or_not_the_failed_leader_has_stored_them() {
    let modes = [ALWAYS, (SyncMode::Always, FlushMode::Sync)];
    each(4, pairs(modes, [false, true]), async |world, (mode, has_replica)| {
        let (stream, _, follower) = idle_with(world, config(mode)).await?;
        let host = if has_replica { follower } else { OUTSIDER };
        for (answer, seq) in publish_into_failure(&stream, host).await?.iter().zip(1..) {
            ensure!(answer.json() == Some(json!({"stream": stream.name, "seq": seq})), "{seq}: {answer:?}");
        }
        Ok(())
    });
}

#[test]
fn without_tags_a_publish_with_an_id_is_repeated_and_the_others_get_an_error() {
    let settings = || Settings { format_level: FormatLevel::FOUR, ..Settings::quiet(4) };
    each_with(settings, [()], async |world, ()| {
        let (stream, ..) = idle(world).await?;
        let answers = publish_into_failure(&stream, OUTSIDER).await?;
        ensure!(is_unknown(&answers[0]) && is_unknown(&answers[2]), "{answers:?}");
        ensure!([1, 3, 4].map(|at| answers[at].acked_seq()) == [2, 3, 4].map(Some), "{answers:?}");
        Ok(())
    });
}

#[test]
fn a_repeated_publish_is_not_rejected_for_its_own_first_attempt() {
    let settings = || Settings { format_level: FormatLevel::FOUR, ..Settings::quiet(4) };
    each_with(settings, [()], async |world, ()| {
        let (stream, leader, _) = idle(world).await?;
        let connection = stream.client.to(OUTSIDER).await.context("it runs")?;
        world.net.cut(leader, OUTSIDER);
        let headers = [("Nats-Msg-Id", "1"), ("Nats-Expected-Last-Sequence", "0")];
        let mut inbox = send(&connection, &format!("{}.a.0", stream.name), &headers, "1");
        world.run_for(QUIET_MS).await?;
        world.crash(leader, Crash::Kill);
        let answer = inbox.next(2 * ANSWERED_MS).await.context("no answer")?;
        ensure!(is_unknown(&answer), "{answer:?}");
        world.heal();
        world.start_all();
        Ok(())
    });
}

#[test]
fn a_leader_that_has_restarted_since_a_publish_does_not_claim_that_it_was_not_stored() {
    each(4, [()], async |world, ()| {
        let (stream, leader, _) = idle(world).await?;
        let connection = stream.client.to(OUTSIDER).await.context("it runs")?;
        world.net.cut(leader, OUTSIDER);
        let mut inbox = send(&connection, &format!("{}.a.0", stream.name), &[], "once");
        world.run_for(QUIET_MS).await?;
        (0..3).for_each(|host| world.crash(host, Crash::Kill));
        world.heal();
        world.start_all();
        let answer = inbox.next(5_000).await.context("no answer")?;
        ensure!(is_unknown(&answer), "{answer:?}");
        world.until_healthy(RECOVERED_MS).await?;
        ensure!(stream.read_all().await?.len() == 1);
        Ok(())
    });
}

/// Restarts both nodes, after which the first cannot dial the second. No third node can relay the link.
async fn restart_with_one_link(world: &Arc<World>) -> Result<()> {
    world.until_healthy(RECOVERED_MS).await?;
    world.crash_all(Crash::Kill);
    world.net.refuse(0, 1);
    world.start_all();
    world.run_for(5_000).await
}

/// Acks travel on the leader's own link, which it has not had since its start. It waits 2 s for that, and then stores
/// the message anyway.
#[test]
fn a_publish_is_answered_once_a_restarted_leader_can_dial_back() {
    let (plain, with_id): (&[_], &[_]) = (&[], &[("Nats-Msg-Id", "1")]);
    let cases =
        [(500, 300, plain, true), (2_100, 600, plain, true), (2_100, 0, plain, false), (2_100, 0, with_id, true)];
    each(2, cases, async |world, (refused_ms, sync_ms, headers, is_acked)| {
        let stream = Stream::create(world, config(ALWAYS), 0..1).await?;
        restart_with_one_link(world).await?;
        world.host(0).sync_ms = sync_ms;
        let connection = stream.client.to(1).await.context("it runs")?;
        let mut inbox = send(&connection, &format!("{}.a.0", stream.name), headers, "once");
        ensure!(inbox.next(refused_ms).await.is_none(), "it was answered without a link");
        world.heal();
        let answer = inbox.next(2_500).await.context("no answer")?;
        ensure!(if is_acked { answer.acked_seq() == Some(1) } else { is_unknown(&answer) }, "{answer:?}");
        world.host(0).sync_ms = 0;
        world.until_healthy(RECOVERED_MS).await?;
        ensure!(stream.read_all().await?.len() == 1);
        Ok(())
    });
}

#[test]
fn a_get_is_repeated_once_a_restarted_leader_can_dial_back() {
    each(2, [()], async |world, ()| {
        let stream = Stream::create(world, StreamConfig { allow_direct: true, ..config(ALWAYS) }, 0..1).await?;
        publish(&stream, 1).await?;
        restart_with_one_link(world).await?;
        let connection = stream.client.to(1).await.context("it runs")?;
        let mut inbox = send(&connection, &format!("$JS.API.DIRECT.GET.{}", stream.name), &[], r#"{"seq":1}"#);
        ensure!(inbox.next(500).await.is_none(), "it was answered without a link");
        world.heal();
        let answer = inbox.next(2_000).await.context("no answer")?;
        ensure!(answer.header("Nats-Sequence") == Some("1"), "{answer:?}");
        Ok(())
    });
}

#[test]
fn a_steady_publisher_loses_nothing_to_links_that_are_reset() {
    each(3, [()], async |world, ()| {
        let (stream, leader, follower) = idle(world).await?;
        let load = SteadyLoad::through(&stream, follower).await?;
        load.start();
        for (from, to) in [(leader, follower), (follower, leader)] {
            world.run_for(1_000).await?;
            world.net.cut(from, to);
            world.run_for(QUIET_MS).await?;
            world.net.reset(from, to);
            world.heal();
        }
        world.run_for(1_000).await?;
        let outcome = load.stop().await?;
        ensure!((outcome.errors, outcome.unanswered) == (0, 0), "{outcome:?}");
        Ok(())
    });
}

#[test]
fn a_leader_that_has_lost_its_majority_tells_its_publishers_that_the_outcome_is_unknown() {
    each(4, [false, true], async |world, is_local| {
        let (stream, leader, _) = idle(world).await?;
        let connection = stream.client.to(if is_local { leader } else { OUTSIDER }).await.context("it runs")?;
        publish(&stream, 1).await?;
        (0..3).filter(|host| *host != leader).for_each(|host| world.crash(host, Crash::Kill));
        let answer = connection.request(&format!("{}.a.0", stream.name), &[], b"late").await.context("no answer")?;
        ensure!(is_unknown(&answer), "{answer:?}");
        world.start_all();
        Ok(())
    });
}

/// The follower that is back stays quarantined until it has heard from the other.
#[test]
fn a_leader_whose_linked_majority_does_not_answer_tells_its_publishers_that_the_outcome_is_unknown() {
    each(4, [false, true], async |world, is_local| {
        let (stream, leader, follower) = idle_with(world, in_memory(ALWAYS)).await?;
        let connection = stream.client.to(if is_local { leader } else { OUTSIDER }).await.context("it runs")?;
        publish(&stream, 1).await?;
        (0..3).filter(|host| *host != leader).for_each(|host| world.crash(host, Crash::Kill));
        world.start(follower);
        let mut inbox = send(&connection, &format!("{}.a.0", stream.name), &[], "late");
        let answer = inbox.next(5_000).await.context("no answer")?;
        ensure!(is_unknown(&answer), "{answer:?}");
        world.start_all();
        Ok(())
    });
}

/// A slow disk can explain the silence of a follower, but not of one that is quarantined.
#[test]
fn a_quarantined_follower_with_a_slow_disk_keeps_no_publisher_waiting() {
    each(5, [()], async |world, ()| {
        let (stream, leader, follower) = idle_with(world, in_memory(ALWAYS)).await?;
        // Its writes show how slow the disks are.
        Stream::create(world, config(ALWAYS), [follower, 3, 4]).await?.start_publisher(100);
        let connection = stream.client.to(OUTSIDER).await.context("it runs")?;
        publish(&stream, 1).await?;
        (0..3).filter(|host| *host != leader).for_each(|host| world.crash(host, Crash::Kill));
        world.start(follower);
        let mut inbox = send(&connection, &format!("{}.a.0", stream.name), &[], "late");
        world.run_for(500).await?;
        world.host(follower).sync_ms = 1_500;
        let answer = inbox.next(5_000).await.context("no answer")?;
        ensure!(is_unknown(&answer), "{answer:?}");
        world.host(follower).sync_ms = 0;
        world.start_all();
        Ok(())
    });
}

/// No other node can dial the client's, so none can relay. The leader of a replicated stream still says on the links of
/// that node what it has stored.
#[test]
fn requests_through_a_node_that_cannot_be_dialed_are_answered() {
    each(4, [1, 3], async |world, replicas| {
        let stream = Stream::create(world, StreamConfig { allow_direct: true, ..config(ALWAYS) }, 0..replicas).await?;
        world.until_healthy(RECOVERED_MS).await?;
        let (name, mut puller) = (&stream.name, Puller::ordered(&stream, OUTSIDER).await?);
        puller.pull(1);
        world.run_for(2_000).await?;
        for host in 0..OUTSIDER {
            world.net.refuse(host, OUTSIDER);
            world.net.reset(host, OUTSIDER);
        }
        let mut get = send(&puller.connection, &format!("$JS.API.DIRECT.GET.{name}"), &[], r#"{"seq":1}"#);
        let mut acks = vec![send(&puller.connection, &format!("{name}.a.0"), &[("Nats-Msg-Id", "1")], "first")];
        for number in 0..24 {
            world.run_for(200).await?;
            acks.push(send(&puller.connection, &format!("{name}.a.0"), &[], &number.to_string()));
        }
        for (ack, seq) in acks.iter_mut().zip(1..=2) {
            let ack = ack.next(1).await.with_context(|| format!("publish {seq} has no answer"))?;
            ensure!(if replicas == 1 { is_unknown(&ack) } else { ack.acked_seq() == Some(seq) }, "{ack:?}");
        }
        let get = get.next(1).await.context("the get has no answer")?;
        ensure!(get.status() == Some(503), "{get:?}");
        puller.expect(&[Got::Status(409)]).await?;
        puller.pull(1);
        world.heal();
        world.run_for(2_500).await?;
        puller.expect(&[Got::Delivery(1, 1)]).await
    });
}

#[test]
fn reads_and_the_creation_of_an_ordered_consumer_are_repeated_at_the_next_leader() {
    each(4, [()], async |world, ()| {
        let (stream, ..) = idle_with(world, StreamConfig { allow_direct: true, ..config(ALWAYS) }).await?;
        publish(&stream, 1).await?;
        let (connection, name) = (stream.client.to(OUTSIDER).await.context("it runs")?, &stream.name);
        world.node(stream.leader()?).context("it runs")?.process.pause();
        let create = json!({"stream_name": name, "config": {"name": "O", "ack_policy": "none", "mem_storage": true}});
        let mut direct = send(&connection, &format!("$JS.API.DIRECT.GET.{name}"), &[], r#"{"seq":1}"#);
        let requests = [
            (format!("STREAM.MSG.GET.{name}"), r#"{"seq":1}"#.to_owned()),
            (format!("STREAM.INFO.{name}"), String::new()),
            (format!("CONSUMER.CREATE.{name}.O"), create.to_string()),
        ];
        let inboxes = requests.map(|(subject, body)| send(&connection, &format!("$JS.API.{subject}"), &[], &body));
        let answer = direct.next(ANSWERED_MS).await.context("the direct get has no answer")?;
        ensure!(answer.header("Nats-Sequence") == Some("1"), "{answer:?}");
        for mut inbox in inboxes {
            let answer = inbox.next(2 * QUIET_MS).await.and_then(|answer| answer.json());
            ensure!(answer.as_ref().is_some_and(|answer| answer["error"].is_null()), "{answer:?}");
        }
        world.heal();
        Ok(())
    });
}

#[test]
fn a_publish_in_doubt_is_told_that_its_stream_has_been_deleted() {
    each(4, [()], async |world, ()| {
        let (stream, leader, _) = idle(world).await?;
        let connection = stream.client.to(OUTSIDER).await.context("it runs")?;
        let admin = stream.client.to(leader).await.context("it runs")?;
        world.net.cut(OUTSIDER, leader);
        let mut inbox = send(&connection, &format!("{}.a.0", stream.name), &[], "lost");
        let _deleted = send(&admin, &format!("$JS.API.STREAM.DELETE.{}", stream.name), &[], "");
        world.run_for(QUIET_MS).await?;
        world.net.reset(OUTSIDER, leader);
        world.heal();
        let answer = inbox.next(ANSWERED_MS).await.and_then(|answer| answer.json());
        ensure!(answer.as_ref().is_some_and(|answer| answer["error"]["err_code"] == 10059), "{answer:?}");
        Ok(())
    });
}
