//! Reads from followers, linearizable reads, and the end of a leader's lease.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use headwater_core::read_lease::{self, ReadFrom};
use headwater_core::stream::{Command, Purge};
use headwater_protocol::api::linearizable_reads;
use headwater_protocol::api::stream_config::{StreamConfig, StreamSource};
use headwater_raft::GroupKind;
use headwater_raft::timing::Timing;

use super::*;
use crate::client::Message;
use crate::faults::partition;
use crate::stream::ALWAYS;

#[test]
fn a_follower_that_serves_reads_applies_each_write_at_once() {
    each(3, [1, 2], async |world, offset| {
        let stream = loaded(world, ALWAYS, 3).await?;
        stream.stop_load();
        let leader = stream.leader()?;
        let [leader, follower] = [leader, (leader + offset) % 3].map(|host| stream.replica(host));
        let (leader, follower) = leader.zip(follower).context("both run")?;
        world.until(RESUMED_MS, "the follower serves reads", || follower.read_from() == ReadFrom::Replica).await?;
        for _ in 0..20 {
            stream.publish_now("a", 16).await?;
            world.run_for(30).await?;
            let [written, readable] = [&leader, &follower].map(|replica| replica.read(|view| view.state.last_seq()));
            ensure!(readable == written, "the follower has {readable} of {written} messages");
        }
        Ok(())
    });
}

/// Writes to the subject `key` through `host`, and returns the sequence.
async fn put(stream: &Stream, host: usize) -> Result<u64> {
    let connection = stream.client.to(host).await.context("it runs")?;
    let ack = connection.request("key", &[], b"value").await;
    ack.as_ref().and_then(Message::acked_seq).with_context(|| format!("a write got {ack:?}"))
}

/// Sends a direct get for `key` through `host`, and waits for longer than a node holds it.
async fn get(stream: &Stream, host: usize) -> Result<Message> {
    let connection = stream.client.to(host).await.context("it runs")?;
    let mut inbox = connection.inbox();
    connection.publish(&format!("$JS.API.DIRECT.GET.{}.key", stream.name), Some(&inbox.subject), &[], b"");
    inbox.next(RESUMED_MS).await.context("a direct get has no answer")
}

/// The reader's node has the leader or a follower, and a mirror that would answer for an origin without the key.
#[test]
fn a_linearizable_get_sees_the_last_write_or_says_that_its_node_is_cut_off() {
    each(3, [0, 1], async |world, offset| {
        let base = StreamConfig { num_replicas: 3, ..config(ALWAYS) };
        let origin =
            StreamConfig { name: "ORIGIN".into(), subjects: vec!["key".into()], allow_direct: true, ..base.clone() };
        let stream = Stream::create_by_api(world, &origin).await?;
        let mirror = Some(StreamSource { name: "ORIGIN".into(), ..StreamSource::default() });
        let mirror = StreamConfig { name: "MIRROR".into(), mirror, duplicate_window: 0, ..base };
        let mirror = Stream::create_by_api(world, &mirror).await?;
        world.until_healthy(RECOVERED_MS).await?;
        let reader = (stream.leader()? + offset) % 3;
        let writer = (reader + 1) % 3;
        transfer(&mirror, reader).await?;
        // A follower takes a read lease, which must count for nothing once the update is answered.
        ensure!(get(&stream, reader).await?.status() == Some(404));
        let (key, on) = (linearizable_reads::KEY.to_owned(), linearizable_reads::ON.to_owned());
        stream.update(|config| config.metadata.extend([(key, on)])).await?;
        for _ in 0..10 {
            let seq = put(&stream, writer).await?.to_string();
            let answer = get(&stream, reader).await?;
            ensure!(answer.header("Nats-Sequence") == Some(seq.as_str()), "after write {seq} a get got {answer:?}");
        }

        partition(world, &[reader], false);
        world.until(RESUMED_MS, "the majority has a leader", || stream.leader().is_ok_and(|it| it != reader)).await?;
        let seq = put(&stream, stream.leader()?).await?.to_string();
        // By the second get, the node knows that it has lost the leader.
        for _ in 0..2 {
            let answer = get(&stream, reader).await?;
            ensure!(answer.status() == Some(504), "a get through the minority got {answer:?}");
        }
        world.heal();
        world.until_healthy(RECOVERED_MS).await?;
        let answer = get(&stream, reader).await?;
        ensure!(answer.header("Nats-Sequence") == Some(seq.as_str()), "after write {seq} a get got {answer:?}");
        Ok(())
    });
}

/// The host wakes in a partition, so that only its clock can tell it that time has passed.
#[test]
fn a_suspended_host_wakes_without_its_leases() {
    each(3, [(true, false), (true, true), (false, false)], async |world, (is_leader, is_asleep)| {
        let subjects = vec!["key".into()];
        let mut config =
            StreamConfig { name: "KV".into(), subjects, num_replicas: 3, allow_direct: true, ..config(ALWAYS) };
        if is_leader {
            config.metadata.insert(linearizable_reads::KEY.to_owned(), linearizable_reads::ON.to_owned());
        }
        let stream = Stream::create_by_api(world, &config).await?;
        world.until_healthy(RECOVERED_MS).await?;
        let host = (stream.leader()? + usize::from(!is_leader)) % 3;
        let old = put(&stream, host).await?.to_string();
        if is_asleep {
            sleep::until_asleep(&stream).await?;
        }
        ensure!(get(&stream, host).await?.header("Nats-Sequence") == Some(old.as_str()));

        let process = world.node(host).context("it runs")?.process.clone();
        process.suspend();
        partition(world, &[host], false);
        world.until(RESUMED_MS, "another member leads", || stream.leader().is_ok_and(|it| it != host)).await?;
        put(&stream, stream.leader()?).await?;
        world.run_for(read_lease::LEASE.as_millis() as u64).await?;
        let (answer, ()) = tokio::join!(get(&stream, host), async {
            headwater_sim::sleep_ms(20).await;
            process.resume();
        });
        let answer = answer?;
        ensure!(answer.status() == Some(if is_leader { 504 } else { 503 }), "a get got {answer:?}");
        world.heal();
        Ok(())
    });
}

#[test]
fn followers_apply_a_purge_or_a_new_consumer_at_once() {
    each(3, [true, false], async |world, is_purge| {
        let stream = loaded(world, ALWAYS, 3).await?;
        // A new leader sends every commit at once for a while.
        world.run_for(6000).await?;
        stream.stop_load();
        world.run_for(150).await?;
        let applied = || {
            stream
                .replicas()
                .map(|(_, replica)| replica.read(|view| view.state.applied().index.get()))
                .collect::<Vec<_>>()
        };
        let before = applied();
        let is_done = if is_purge {
            stream.remove(Command::Purge(Purge::default())).await
        } else {
            stream.create_consumer("a").await
        };
        ensure!(is_done, "the request failed");
        world.run_for(30).await?;
        let after = applied();
        ensure!(after.iter().min() > before.iter().max(), "applied went from {before:?} to {after:?}");
        // The final audit expects every consumer to be drained.
        stream.start_consumer("a");
        Ok(())
    });
}

#[test]
fn a_leader_has_no_lease_once_it_has_sent_a_transfer() {
    each(3, [1, 2], async |world, offset| {
        let stream = loaded(world, ALWAYS, 3).await?;
        let host = stream.leader()?;
        let successor = (host + offset) % 3;
        let (leader, follower) = stream.replica(host).zip(stream.replica(successor)).context("both run")?;
        let (raft, node) = leader.raft().zip(world.node(successor)).context("both run")?;
        ensure!(leader.has_leader_lease());
        // The leader cannot tell a successor that is slow from one that has been elected.
        node.process.pause();
        ensure!(!raft.transfer_leader(follower.spec().raft_id, Duration::from_millis(20)).await?);
        ensure!(leader.leads() && !leader.has_leader_lease(), "it still answers for the stream");
        node.process.resume();
        let has_lease = || stream.replicas().any(|(_, replica)| replica.leads() && replica.has_leader_lease());
        world.until(RESUMED_MS, "a later term has a lease", has_lease).await?;
        Ok(())
    });
}

/// The leader is cut off as soon as the learners know that they vote.
#[test]
fn the_lease_of_a_sole_voter_ends_before_new_voters_can_replace_it() {
    each(3, 0..2, async |world, _| {
        let stream = loaded(world, ALWAYS, 1).await?;
        let (host, deadline) = (stream.leader()?, world.now_ms() + REJOINED_MS);
        stream.resize(3).await?;
        let configs = || stream.replicas().filter_map(|(_, replica)| Some(replica.raft()?.state().members.configs));
        let (mut lease_end, mut last_alone) = (0, 0);
        while configs().filter(|configs| matches!(&configs[..], [voters] if voters.len() == 3)).count() < 3 {
            ensure!(world.now_ms() < deadline, "the learners do not vote");
            if let Some((state, left)) = stream.replica(host).and_then(|it| Some(it.raft()?.state_and_lease_ms())) {
                lease_end = lease_end.max(world.now_ms() + left);
                last_alone = if state.members.voters().len() == 1 { world.now_ms() } else { last_alone };
            }
            world.run_for(5).await?;
        }
        partition(world, &[host], false);
        let is_replaced = || stream.replicas().any(|(other, replica)| other != host && replica.leads());
        world.until(RESUMED_MS, "a new voter leads", is_replaced).await?;
        let now = world.now_ms();
        ensure!(now < last_alone + Timing::of(GroupKind::Stream).lease, "so slow an election tests nothing");
        ensure!(now >= lease_end, "it leads {} ms before the lease ends", lease_end - now);
        world.heal();
        Ok(())
    });
}

/// A lease counts on the leader's own vote, which Raft frees as soon as the leader sees a later term.
#[test]
fn a_lease_ends_when_its_leader_sees_a_later_term() {
    each(3, [()], async |world, ()| {
        let stream = loaded(world, ALWAYS, 3).await?;
        let host = stream.leader()?;
        let raft = stream.replica(host).and_then(|replica| replica.raft()).context("it runs")?;
        let term = raft.state().term;
        partition(world, &[host], false);
        let is_replaced = || stream.replicas().any(|(other, replica)| other != host && replica.leads());
        world.until(RESUMED_MS, "another member leads", is_replaced).await?;
        ensure!(!raft.has_given_up_lease(term));
        world.heal();
        world.until(RECOVERED_MS, "the lease is given up", || raft.has_given_up_lease(term)).await
    });
}
