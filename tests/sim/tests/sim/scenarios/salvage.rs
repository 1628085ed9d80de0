//! An R1 stream that has to move meets a corrupt block.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::{Context as _, ensure};
use headwater_admin::ReplicaPhase;
use headwater_admin::wire::LossKind;
use headwater_core::catalog::{CatalogCommand, NodeState};
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_storage::checkpoint::{BlockExtent, Checkpoint};
use headwater_storage::disk::Disk as _;
use serde_json::Value;

use super::*;
use crate::client::TIMEOUT_MS;
use crate::disk::store_path;
use crate::stream::{ALWAYS, Pull};

/// Four full blocks and a part of the fifth. A copy takes several seconds.
const MESSAGES: u64 = 23;
/// A full block has one frame.
const FRAME_MESSAGES: u64 = 5;
const MOVED_MS: u64 = 60_000;
/// The stream has searched its blocks again by then.
const SEARCHED_MS: u64 = 90_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Damage {
    Closed,
    TwoBlocks,
    Truncated,
    Missing,
    /// That block has no index.
    Newest,
    /// A bit of a frame's time.
    Header,
}

/// What comes upon the corruption first. All but the first two do so while the stream is being copied.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Finder {
    EarlierRead,
    Copy,
    Consumer,
    Limit,
    Restart,
}

fn throttled() -> Settings {
    Settings { flags: &["--snapshot-rate=8192"], ..Settings::quiet(3) }
}

/// An R1 stream on the first host, whose messages are all in checkpointed blocks.
async fn filled(world: &Arc<World>) -> Result<Arc<Stream>> {
    let stream = Stream::create(world, StreamConfig { allow_atomic: true, ..config(ALWAYS) }, [0]).await?;
    stream.publish_now("a.0", 2000).await?;
    {
        let mut audit = stream.audit.lock();
        (audit.has_ledger, audit.history.has_corrupt_only_copy) = (false, true);
    }
    // An atomic batch is one frame.
    let (connection, subject) = (stream.leader_connection().await?, format!("{}.a.0", stream.name));
    for seq in 2..=MESSAGES {
        let first = (seq - (seq - 1) % FRAME_MESSAGES).max(2);
        let (batch, nth) = (first.to_string(), (seq - first + 1).to_string());
        let headers = [("Nats-Batch-Id", &*batch), ("Nats-Batch-Sequence", &*nth), ("Nats-Batch-Commit", "1")];
        let payload = Vec::from_iter((0..250).flat_map(|_| random::next().to_le_bytes()));
        if seq.is_multiple_of(FRAME_MESSAGES) || seq == MESSAGES {
            let ack = connection.request(&subject, &headers, &payload).await;
            ensure!(ack.as_ref().and_then(|ack| ack.acked_seq()) == Some(seq), "{ack:?}");
        } else {
            connection.publish(&subject, None, &headers[..2], &payload);
        }
    }
    world.run_for(1000).await?;
    stream.replica(0).context("it runs")?.persist_all().await;
    world.run_for(1000).await?;
    Ok(stream)
}

/// Returns the number of messages that it destroys.
fn corrupt(stream: &Stream, damage: Damage) -> Result<usize> {
    let (disk, dir) = (stream.world.host(0).disk.clone(), store_path(&format!("streams/{}", stream.id)));
    let blocks = Checkpoint::load(&disk, &dir)?.context("no checkpoint")?.blocks;
    let [.., earlier, closed, newest] = blocks[..] else { anyhow::bail!("too few blocks: {blocks:?}") };
    let flip = |extent: BlockExtent| disk.flip_bit(&dir.join(extent.block.file_name()), 4096 + 1000, 0);
    match damage {
        Damage::Closed => flip(closed),
        Damage::TwoBlocks => [earlier, closed].into_iter().for_each(flip),
        Damage::Truncated => disk.open(&dir.join(closed.block.file_name()))?.set_len(closed.valid_bytes - 1000)?,
        Damage::Missing => disk.remove(&dir.join(closed.block.file_name()))?,
        Damage::Newest => flip(newest),
        Damage::Header => disk.flip_bit(&dir.join(closed.block.file_name()), 4096 + 48, 0),
    }
    stream.world.witness.on_corrupted(0, stream.id);
    Ok(match damage {
        Damage::Header => 0,
        Damage::Closed | Damage::Truncated | Damage::Newest => 1,
        Damage::TwoBlocks => 2,
        Damage::Missing => FRAME_MESSAGES as usize,
    })
}

/// Makes the device fail to read these bytes of a block.
fn fail_reads(stream: &Stream, nth: usize, bytes: Range<u64>) -> Result<()> {
    let (disk, dir) = (stream.world.host(0).disk.clone(), store_path(&format!("streams/{}", stream.id)));
    let blocks = Checkpoint::load(&disk, &dir)?.context("no checkpoint")?.blocks;
    disk.fail_reads(&dir.join(blocks[nth].block.file_name()), bytes);
    stream.world.witness.on_corrupted(0, stream.id);
    Ok(())
}

async fn accept_losses(stream: &Stream) -> Result<()> {
    let path = format!("/v1/streams/$G/{}/losses", stream.name);
    let answer = crate::client::http::request(0, "DELETE", &path, &Value::Null).await;
    ensure!(answer.as_ref().is_some_and(|answer| answer.status == 200), "{answer:?}");
    Ok(())
}

async fn remove(stream: &Stream, seq: u64, no_erase: bool) -> Result<()> {
    let subject = format!("STREAM.MSG.DELETE.{}", stream.name);
    stream.client.api_until_done(&subject, &json!({"seq": seq, "no_erase": no_erase})).await?;
    stream.world.run_for(5000).await
}

/// Whether a backup gets to its end.
async fn backs_up(stream: &Stream) -> Result<bool> {
    let connection = stream.leader_connection().await?;
    let mut inbox = connection.subscribe();
    let (subject, request) = (format!("STREAM.SNAPSHOT.{}", stream.name), json!({"deliver_subject": inbox.subject}));
    let answer = connection.api(&subject, &request).await.context("no answer")?;
    ensure!(answer["error"].is_null(), "{answer}");
    loop {
        let chunk = inbox.next(TIMEOUT_MS).await.context("the backup stalls")?;
        let Some(ack) = &chunk.reply else { return Ok(chunk.status() == Some(204)) };
        connection.publish(ack, None, &[], &[]);
    }
}

/// The messages that a client can get, by sequence.
async fn readable(stream: &Stream) -> Result<BTreeMap<u64, Value>> {
    let (mut found, subject) = (BTreeMap::new(), format!("STREAM.MSG.GET.{}", stream.name));
    for seq in 1..=MESSAGES {
        let answer = stream.connection().await.api(&subject, &json!({"seq": seq})).await.context("no answer")?;
        found.extend(answer.get("message").map(|message| (seq, message.clone())));
    }
    Ok(found)
}

async fn set_state(world: &World, state: NodeState) -> Result<()> {
    world.commit(CatalogCommand::SetNodeState { name: name_of(0), state }).await.map(drop)
}

async fn until_copying(stream: &Stream) -> Result<()> {
    let state = || stream.replica(0).and_then(|replica| replica.raft_state());
    stream.world.until(REJOINED_MS, "it has a learner", || state().is_some_and(|it| it.members.nodes.len() == 2)).await
}

fn is_r1_on(stream: &Stream, is_wanted: impl Fn(usize) -> bool) -> bool {
    let mut replicas = stream.replicas().filter(|(_, replica)| !replica.is_replicated() && replica.leads());
    !stream.entry().is_replicated() && replicas.any(|(host, _)| is_wanted(host))
}

async fn add_consumer(stream: &Stream) -> Result<()> {
    stream.put_consumer(&json!({"durable_name": "c", "ack_policy": "none"})).await
}

async fn drain(world: &Arc<World>, damage: Damage, finder: Finder) -> Result<()> {
    let stream = filled(world).await?;
    let before = readable(&stream).await?;
    let is_early = matches!(finder, Finder::EarlierRead | Finder::Copy);
    if !is_early {
        set_state(world, NodeState::Draining).await?;
        until_copying(&stream).await?;
    }
    let destroyed = corrupt(&stream, damage)?;
    let mut delivered = Vec::new();
    match finder {
        Finder::EarlierRead => {
            // A file that is open stays readable after it is deleted.
            crash_and_restart(world, 0, Crash::Kill).await?;
            world.until(RECOVERED_MS, "it runs again", || world.is_member(0) && stream.leader().is_ok()).await?;
            ensure!(readable(&stream).await?.len() == before.len() - destroyed, "other reads have failed");
        }
        Finder::Copy => {}
        Finder::Consumer => {
            add_consumer(&stream).await?;
            delivered = stream.fetch("c", MESSAGES as usize).await?;
        }
        Finder::Limit => stream.update(|config| config.max_msgs = 1).await?,
        Finder::Restart => crash_and_restart(world, 0, Crash::Kill).await?,
    }
    if is_early {
        set_state(world, NodeState::Draining).await?;
    }
    let mut has_failed = false;
    let has_moved = || {
        has_failed |= stream.replica(0).is_some_and(|replica| replica.report().phase == ReplicaPhase::Failed);
        is_r1_on(&stream, |host| host != 0)
    };
    world.until(MOVED_MS, "the stream has left the draining node", has_moved).await?;
    // An R1 stream stops too if a limit reaches a corrupt message that no index describes.
    let may_stop = (damage, finder) == (Damage::Newest, Finder::Limit);
    ensure!(!has_failed || may_stop, "the replica has failed meanwhile");

    let after = readable(&stream).await?;
    ensure!(after.iter().all(|(seq, message)| before.get(seq) == Some(message)), "a message has changed");
    if finder == Finder::Limit {
        ensure!(after.keys().eq(&[MESSAGES]), "{:?} remain", after.keys());
    } else {
        let lost = Vec::from_iter(before.keys().filter(|seq| !after.contains_key(seq)));
        ensure!(lost.len() == destroyed, "{lost:?} are lost");
        let losses = stream.replica(stream.leader()?).context("it runs")?.report().losses;
        let damaged = || losses.iter().filter(|loss| loss.kind == LossKind::Damaged);
        let is_reported = |seq: &&u64| damaged().any(|loss| (loss.first_seq..=loss.last_seq).contains(*seq));
        let count: u64 = damaged().map(|loss| loss.messages).sum();
        ensure!(lost.iter().all(is_reported) && count == lost.len() as u64, "{lost:?} are lost, not {losses:?}");
        add_consumer(&stream).await?;
        delivered.extend(stream.fetch("c", MESSAGES as usize).await?);
        let delivered = Vec::from_iter(delivered.iter().map(|delivery| delivery.seq));
        ensure!(after.keys().all(|seq| delivered.contains(seq)), "the consumer got only {delivered:?}");
    }
    let seq = stream.store_now(&format!("{}.a.0", stream.name), "next").await?;
    ensure!(seq == MESSAGES + 1, "the next message is number {seq}");
    Ok(())
}

#[test]
fn a_drain_loses_only_the_corrupt_messages_and_finishes() {
    use {Damage::*, Finder::*};
    let cases = [(TwoBlocks, Copy), (Missing, Copy), (Closed, Consumer), (Closed, Limit), (Newest, Restart)];
    let damages = [Closed, TwoBlocks, Truncated, Missing, Newest, Header];
    let others = pairs(damages, [EarlierRead, Copy, Consumer, Limit, Restart]);
    let others = sample(10, others.filter(|case| !cases.contains(case)));
    each_with(throttled, cases.into_iter().chain(others), async |world, (damage, finder)| {
        drain(world, damage, finder).await
    });
}

/// The power cuts fall between the failed copy and the start of the next one.
#[test]
fn a_salvage_survives_a_power_loss() {
    each(3, sample(4, (0..3600).step_by(150)), async |world, after_ms| {
        let stream = filled(world).await?;
        corrupt(&stream, Damage::Closed)?;
        let before = readable(&stream).await?;
        set_state(world, NodeState::Draining).await?;
        world.run_for(after_ms).await?;
        crash_and_restart(world, 0, Crash::Power).await?;
        world.until(MOVED_MS, "the stream has moved", || is_r1_on(&stream, |host| host != 0)).await?;
        ensure!(readable(&stream).await? == before && before.len() as u64 == MESSAGES - 1);
        ensure!(reports_loss(&stream), "the loss is not reported");
        Ok(())
    });
}

#[test]
fn a_move_that_has_met_corruption_ends_when_the_node_stays() {
    each_with(throttled, [()], async |world, ()| {
        let stream = filled(world).await?;
        corrupt(&stream, Damage::Closed)?;
        set_state(world, NodeState::Draining).await?;
        let is_found = || stream.replica(0).is_some_and(|replica| replica.corruption().is_some());
        world.until(MOVED_MS, "the copy finds the corruption", is_found).await?;
        set_state(world, NodeState::Active).await?;
        let stays = || is_r1_on(&stream, |host| host == 0) && reports_loss(&stream);
        world.until(REJOINED_MS, "it is an R1 stream that reports its loss", stays).await?;
        ensure!(readable(&stream).await?.len() as u64 == MESSAGES - 1);
        // The audit would read the corrupt message.
        stream.client.api_until_done(&format!("STREAM.DELETE.{}", stream.name), &Value::Null).await.map(drop)
    });
}

/// The learner has a copy, so it could take over if its node came back.
#[test]
fn a_corrupt_sole_voter_gives_up_a_dead_learner_once_its_node_leaves() {
    let settings = || Settings { hosts: 4, ..throttled() };
    each_with(settings, [()], async |world, ()| {
        let stream = filled(world).await?;
        stream.resize(2).await?;
        until_copying(&stream).await?;
        // A leader promotes nobody while it tries to change the placement.
        *world.is_proposal_lost.lock() = Some(|command| matches!(command, CatalogCommand::ResizeStream { .. }));
        stream.resize(3).await?;
        let learner = stream.entry().replicas.into_iter().find(|it| it.node != name_of(0)).context("no learner")?;
        let state = || stream.replica(0).and_then(|replica| replica.raft_state());
        let has_copy = || state().is_some_and(|it| it.in_term.contains(&learner.raft_id));
        world.until(MOVED_MS, "the learner has a copy", has_copy).await?;
        let host = crate::world::host_of(&learner.node);
        world.crash(host, Crash::Kill);
        world.run_for(5000).await?;
        corrupt(&stream, Damage::Closed)?;
        ensure!(readable(&stream).await?.len() as u64 == MESSAGES - 1, "no read has failed");
        *world.is_proposal_lost.lock() = None;
        world.run_for(3000).await?;
        ensure!(has_copy() && stream.entry().replicas.contains(&learner), "it has not waited for a restart");
        world.commit(CatalogCommand::SetNodeState { name: learner.node.clone(), state: NodeState::Draining }).await?;
        let is_alone = || is_r1_on(&stream, |host| host == 0) && reports_loss(&stream);
        world.until(REJOINED_MS, "it is an R1 stream that reports its loss", is_alone).await?;
        // The audit would read the corrupt message.
        stream.client.api_until_done(&format!("STREAM.DELETE.{}", stream.name), &Value::Null).await.map(drop)
    });
}

#[test]
fn a_corrupt_stream_gets_more_replicas_once_its_loss_is_accepted() {
    each(3, [()], async |world, ()| {
        let stream = filled(world).await?;
        corrupt(&stream, Damage::Closed)?;
        stream.resize(3).await?;
        let waits = || is_r1_on(&stream, |host| host == 0) && reports_loss(&stream);
        world.until(REJOINED_MS, "it is an R1 stream that reports its loss", waits).await?;
        world.run_for(5000).await?;
        ensure!(waits(), "it has not waited for an administrator");
        accept_losses(&stream).await?;
        world.until_healthy(REJOINED_MS).await?;
        ensure!(readable(&stream).await?.len() as u64 == MESSAGES - 1 && !reports_loss(&stream));
        Ok(())
    });
}

#[test]
fn a_backup_has_the_intact_messages_as_soon_as_no_lost_one_is_left() {
    each(1, [Damage::Header, Damage::Closed], async |world, damage| {
        let stream = filled(world).await?;
        let destroyed = corrupt(&stream, damage)?;
        if destroyed > 0 {
            ensure!(!backs_up(&stream).await? && reports_loss(&stream), "a backup hides the loss");
            accept_losses(&stream).await?;
        } else {
            ensure!(backs_up(&stream).await? && !reports_loss(&stream));
        }
        world.run_for(REJOINED_MS).await?;
        ensure!(stream.replica(0).is_some_and(|replica| replica.is_healthy()), "it has not been salvaged");
        ensure!(backs_up(&stream).await? && !reports_loss(&stream));
        ensure!(readable(&stream).await?.len() == MESSAGES as usize - destroyed);
        Ok(())
    });
}

/// The corrupt block has the messages 16 to 20.
#[test]
fn one_acceptance_drops_a_loss_beside_or_around_removed_messages() {
    each(1, [Damage::Closed, Damage::Missing], async |world, damage| {
        let stream = filled(world).await?;
        // Erasing a message compacts its block.
        remove(&stream, 17, false).await?;
        corrupt(&stream, damage)?;
        ensure!(!backs_up(&stream).await? && reports_loss(&stream), "a backup hides the loss");
        if damage == Damage::Missing {
            remove(&stream, 18, true).await?;
        }
        accept_losses(&stream).await?;
        world.run_for(REJOINED_MS).await?;
        ensure!(!reports_loss(&stream) && backs_up(&stream).await?);
        Ok(())
    });
}

#[test]
fn a_salvage_that_meets_read_errors_in_the_newest_block_keeps_the_stream_up() {
    each(1, [()], async |world, ()| {
        let stream = filled(world).await?;
        corrupt(&stream, Damage::Closed)?;
        fail_reads(&stream, 4, 8192..8193)?;
        ensure!(!backs_up(&stream).await?);
        // The search that follows the first acceptance finds the read errors.
        for _ in 0..2 {
            ensure!(reports_loss(&stream), "no loss is reported");
            accept_losses(&stream).await?;
            world.run_for(SEARCHED_MS).await?;
        }
        ensure!(!reports_loss(&stream) && backs_up(&stream).await?);
        ensure!(readable(&stream).await?.into_keys().take(19).eq((1..=20).filter(|seq| *seq != 16)));
        Ok(())
    });
}

#[test]
fn a_drain_that_meets_read_errors_ends_when_they_do_or_their_loss_is_accepted() {
    each(3, [true, false], async |world, recovers| {
        let stream = filled(world).await?;
        let mut expected = readable(&stream).await?;
        fail_reads(&stream, 1, 8192..8193)?;
        set_state(world, NodeState::Draining).await?;
        let waits = || is_r1_on(&stream, |host| host == 0) && reports_loss(&stream);
        world.until(REJOINED_MS, "it is an R1 stream that reports its loss", waits).await?;
        world.run_for(SEARCHED_MS).await?;
        ensure!(waits(), "it has not waited for an administrator");
        let losses = stream.replica(0).context("it runs")?.report().losses;
        ensure!(losses.iter().map(|loss| (loss.first_seq, loss.last_seq)).eq([(7, 9)]), "{losses:?}");
        ensure!(stream.store_now(&format!("{}.a.0", stream.name), "next").await? == MESSAGES + 1);
        if recovers {
            fail_reads(&stream, 1, 0..0)?;
        } else {
            accept_losses(&stream).await?;
            expected.retain(|seq, _| !(7..=9).contains(seq));
        }
        world.until(SEARCHED_MS, "the stream has moved", || is_r1_on(&stream, |host| host != 0)).await?;
        ensure!(readable(&stream).await? == expected && !reports_loss(&stream));
        Ok(())
    });
}

#[test]
fn a_drain_that_meets_read_errors_in_the_newest_block_keeps_the_stream_up() {
    each(3, [()], async |world, ()| {
        let stream = filled(world).await?;
        let expected = readable(&stream).await?;
        fail_reads(&stream, 4, 8192..8193)?;
        set_state(world, NodeState::Draining).await?;
        let waits = || is_r1_on(&stream, |host| host == 0) && reports_loss(&stream);
        world.until(REJOINED_MS, "it is an R1 stream that reports its loss", waits).await?;
        fail_reads(&stream, 4, 0..0)?;
        world.until(2 * SEARCHED_MS, "the stream has moved", || is_r1_on(&stream, |host| host != 0)).await?;
        ensure!(readable(&stream).await? == expected && !reports_loss(&stream));
        Ok(())
    });
}

#[test]
fn a_start_that_meets_read_errors_in_the_newest_block_ends_when_they_do_or_their_loss_is_accepted() {
    each(1, [true, false], async |world, recovers| {
        let stream = filled(world).await?;
        fail_reads(&stream, 4, 8192..8193)?;
        crash_and_restart(world, 0, Crash::Kill).await?;
        world.run_for(SEARCHED_MS).await?;
        ensure!(stream.leader().is_err(), "it has not waited for an administrator");
        let report = crate::client::http::get(0, "/v1/recovery").await.context("no report")?.body.to_string();
        ensure!(report.contains("accepted the loss of up to 3 messages (sequences 21 to 23)"), "{report}");
        if recovers {
            fail_reads(&stream, 4, 0..0)?;
        } else {
            accept_losses(&stream).await?;
        }
        world.until(REJOINED_MS, "it runs again", || stream.leader().is_ok()).await?;
        let found = Vec::from_iter(readable(&stream).await?.into_keys());
        ensure!(found.iter().copied().take(20).eq(1..=20) && found.contains(&MESSAGES) == recovers, "{found:?}");
        ensure!(reports_loss(&stream) != recovers, "the report is wrong");
        let losses = stream.replica(0).context("it runs")?.report().losses;
        ensure!(losses.iter().all(|loss| loss.why.ends_with("the device failed to read (EIO)")), "{losses:?}");
        ensure!(stream.store_now(&format!("{}.a.0", stream.name), "next").await? == MESSAGES + 1);
        // The audit would read the corrupt block.
        stream.client.api_until_done(&format!("STREAM.DELETE.{}", stream.name), &Value::Null).await.map(drop)
    });
}

/// The first page has the block's header. The third has only the end of a deleted message.
#[test]
fn a_start_needs_no_administrator_for_read_errors_that_cost_no_message() {
    each(1, [0, 8192], async |world, page| {
        let stream = Stream::create(world, config(ALWAYS), [0]).await?;
        stream.publish_now("a.0", 3700).await?;
        stream.publish_now("a.0", 600).await?;
        {
            let mut audit = stream.audit.lock();
            (audit.has_ledger, audit.history.has_corrupt_only_copy) = (false, true);
        }
        remove(&stream, 2, true).await?;
        stream.replica(0).context("it runs")?.persist_all().await;
        let expected = readable(&stream).await?;
        fail_reads(&stream, 0, page..page + 1)?;
        crash_and_restart(world, 0, Crash::Kill).await?;
        world.until(RECOVERED_MS, "it runs again", || stream.leader().is_ok()).await?;
        ensure!(readable(&stream).await? == expected && !reports_loss(&stream));
        ensure!(stream.store_now(&format!("{}.a.0", stream.name), "next").await? == 3);
        world.until(SEARCHED_MS, "it is salvaged", || stream.is_healthy()).await?;
        ensure!(!reports_loss(&stream) && backs_up(&stream).await?);
        Ok(())
    });
}

/// Returns whether the request has expired.
async fn pull_and_ack(stream: &Stream, delivered: &mut BTreeSet<u64>) -> Result<bool> {
    let mut pull = Pull::send(stream.leader_connection().await?, stream, "c", MESSAGES - delivered.len() as u64);
    while let Some(delivery) = pull.next().await {
        delivered.insert(delivery.seq);
        delivery.tell("+ACK");
    }
    Ok(pull.has_expired)
}

#[test]
fn a_consumer_gets_the_messages_that_a_device_failed_to_read_unless_that_lasts() {
    each(1, [true, false], async |world, recovers| {
        let stream = filled(world).await?;
        fail_reads(&stream, 1, 8192..12_288)?;
        stream.put_consumer(&json!({"durable_name": "c", "ack_policy": "explicit"})).await?;
        let mut delivered = BTreeSet::new();
        pull_and_ack(&stream, &mut delivered).await?;
        ensure!(!delivered.contains(&8), "the fault has missed");
        world.until(REJOINED_MS, "the unreadable messages are reported", || reports_loss(&stream)).await?;
        if recovers {
            fail_reads(&stream, 1, 0..0)?;
        }
        world.run_for(2 * SEARCHED_MS).await?;
        pull_and_ack(&stream, &mut delivered).await?;
        let expected = (1..=MESSAGES).filter(|seq| recovers || !(7..=9).contains(seq));
        ensure!(delivered.iter().copied().eq(expected), "the consumer got {delivered:?}");
        ensure!(reports_loss(&stream) != recovers, "the report is wrong");
        if recovers {
            return Ok(());
        }
        world.run_for(3000).await?;
        ensure!(pull_and_ack(&stream, &mut delivered).await?, "retries still use up the pull requests");
        // The audit would read the unreadable messages.
        stream.client.api_until_done(&format!("STREAM.DELETE.{}", stream.name), &Value::Null).await.map(drop)
    });
}

#[test]
fn a_consumer_gets_past_a_lasting_read_error_while_an_earlier_loss_is_not_accepted() {
    each(1, [true, false], async |world, is_corrupt| {
        let stream = filled(world).await?;
        if is_corrupt {
            corrupt(&stream, Damage::Closed)?;
        } else {
            fail_reads(&stream, 3, 8192..12_288)?;
        }
        ensure!(!backs_up(&stream).await?);
        world.run_for(2 * SEARCHED_MS).await?;
        ensure!(reports_loss(&stream), "the first fault is not reported");
        fail_reads(&stream, 1, 8192..12_288)?;
        stream.put_consumer(&json!({"durable_name": "c", "ack_policy": "explicit"})).await?;
        let mut delivered = BTreeSet::new();
        pull_and_ack(&stream, &mut delivered).await?;
        ensure!(!delivered.contains(&8), "the fault has missed");
        world.run_for(2 * SEARCHED_MS).await?;
        pull_and_ack(&stream, &mut delivered).await?;
        ensure!(delivered.contains(&MESSAGES), "the consumer got only {delivered:?}");
        // The audit would read the unreadable messages.
        stream.client.api_until_done(&format!("STREAM.DELETE.{}", stream.name), &Value::Null).await.map(drop)
    });
}

#[test]
fn a_passing_read_error_costs_a_consumer_no_delivery_and_no_order() {
    each(1, [true, false], async |world, has_acks| {
        let stream = filled(world).await?;
        fail_reads(&stream, 1, 8192..12_288)?;
        let once = json!({"durable_name": "c", "ack_policy": "explicit", "max_deliver": 1});
        stream.put_consumer(&if has_acks { once } else { json!({"durable_name": "c", "ack_policy": "none"}) }).await?;
        let mut delivered = stream.fetch("c", MESSAGES as usize).await?;
        ensure!(delivered.iter().all(|delivery| delivery.seq != 8), "the fault has missed");
        world.run_for(3000).await?;
        fail_reads(&stream, 1, 0..0)?;
        delivered.extend(stream.fetch("c", MESSAGES as usize).await?);
        let numbers = Vec::from_iter(delivered.iter().map(|it| (it.seq, it.consumer_seq, it.deliveries)));
        ensure!(numbers.iter().copied().eq((1..=MESSAGES).map(|seq| (seq, seq, 1))), "{numbers:?}");
        delivered.iter().for_each(|delivery| delivery.tell("+ACK"));
        world.run_for(SEARCHED_MS).await?;
        ensure!(!reports_loss(&stream), "the report has stayed");
        Ok(())
    });
}

/// The corrupt message is the first of its block, which keeps four others.
#[test]
fn corruption_of_a_purged_message_is_salvaged_without_a_report() {
    each_with(
        || Settings { scrub_every_s: 10, ..Settings::quiet(1) },
        [()],
        async |world, ()| {
            let stream = filled(world).await?;
            stream.client.api_until_done(&format!("STREAM.PURGE.{}", stream.name), &json!({"seq": 17})).await?;
            corrupt(&stream, Damage::Closed)?;
            let is_healthy = || stream.replica(0).is_some_and(|replica| replica.is_healthy());
            world.until(SEARCHED_MS, "the scrub finds the corruption", || !is_healthy()).await?;
            world.until(SEARCHED_MS, "the stream is salvaged", is_healthy).await?;
            world.run_for(30_000).await?;
            ensure!(is_healthy() && !reports_loss(&stream), "the corrupt block is still there");
            ensure!(readable(&stream).await?.into_keys().eq(17..=MESSAGES));
            Ok(())
        },
    );
}

/// Publishes twelve messages, with the same ids at each call. Returns the sequences of their acks.
async fn publish_with_ids(stream: &Stream) -> Result<Vec<u64>> {
    let (connection, subject) = (stream.leader_connection().await?, format!("{}.a.0", stream.name));
    let mut seqs = Vec::new();
    for nth in 0..12 {
        let (id, payload) = (format!("id{nth}"), Vec::from_iter((0..250).flat_map(|_| random::next().to_le_bytes())));
        let ack = connection.request(&subject, &[("Nats-Msg-Id", &*id)], &payload).await;
        seqs.push(ack.as_ref().and_then(|ack| ack.acked_seq()).context("no ack")?);
    }
    Ok(seqs)
}

#[test]
fn the_intact_messages_of_a_corrupt_block_are_still_deduplicated_after_a_restart() {
    each(1, [()], async |world, ()| {
        let stream = filled(world).await?;
        let stored = publish_with_ids(&stream).await?;
        stream.replica(0).context("it runs")?.persist_all().await;
        let destroyed = corrupt(&stream, Damage::Closed)?;
        crash_and_restart(world, 0, Crash::Kill).await?;
        world.until(RECOVERED_MS, "it runs again", || world.is_member(0) && stream.leader().is_ok()).await?;
        let retried = publish_with_ids(&stream).await?;
        ensure!(
            retried.iter().filter(|seq| !stored.contains(seq)).count() <= destroyed,
            "{stored:?}, then {retried:?}"
        );
        // The audit would read the corrupt message.
        stream.client.api_until_done(&format!("STREAM.DELETE.{}", stream.name), &Value::Null).await.map(drop)
    });
}
