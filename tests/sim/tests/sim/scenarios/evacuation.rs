//! An R1 stream moves to another node under load.

use anyhow::{Context as _, ensure};
use headwater_core::catalog::{CatalogCommand, NodeState};
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_storage::disk::Disk as _;
use serde_json::Value;

use self::Step::*;
use super::*;
use crate::client::http;
use crate::disk::store_path;
use crate::stream::{ALWAYS, NO_WAIT};
use crate::world::host_of;

/// How far a move has come. The stream needs both nodes from `Promoting` to `Removing`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Asked,
    Recorded,
    Learner,
    Promoting,
    Votes,
    /// The catalog lists only the new replica.
    Listed,
    Leads,
    Removing,
    Alone,
    /// The catalog has dropped the old replica.
    Removed,
    Done,
}

const STEPS: [Step; 10] = [Recorded, Learner, Promoting, Votes, Listed, Leads, Removing, Alone, Removed, Done];

/// The host that the stream is moving to, or has moved to.
fn target(stream: &Stream, old: usize) -> Option<usize> {
    stream.entry().members().map(|member| host_of(&member.node)).find(|host| *host != old)
}

fn reached(stream: &Stream, old: usize) -> Step {
    let Some(new) = target(stream, old) else { return Asked };
    let members_on = |host| {
        let replica = stream.replica(host).filter(|replica| !replica.is_stopped());
        replica.and_then(|replica| replica.raft_state()).map(|state| state.members).unwrap_or_default()
    };
    let (entry, on_old, on_new) = (stream.entry(), members_on(old), members_on(new));
    let leads = stream.leader().is_ok_and(|leader| leader == new);
    let signs = [
        (Done, !entry.is_replicated()),
        (Removed, entry.members().count() == 1),
        (Alone, leads && on_new.voters().len() == 1),
        (Removing, leads && on_new.is_joint()),
        (Leads, leads),
        (Listed, entry.replicas.len() == 1),
        (Promoting, on_old.is_joint()),
        (Votes, on_old.voters().len() == 2),
        (Learner, on_old.nodes.len() == 2),
    ];
    signs.into_iter().find(|(_, is_shown)| *is_shown).map_or(Recorded, |(step, _)| step)
}

/// Returns the new host. A step can take one round trip, which `World::until` would miss.
async fn until_step(stream: &Stream, old: usize, step: Step) -> Result<usize> {
    let deadline_ms = stream.world.now_ms() + REJOINED_MS;
    while reached(stream, old) < step {
        ensure!(stream.world.now_ms() < deadline_ms, "the move is at {:?}, and not {step:?}", reached(stream, old));
        stream.world.run_for(1).await?;
    }
    target(stream, old).context("the stream is not moving")
}

/// Does not wait for the answer, which comes after the first steps.
async fn start_evacuation(stream: &Stream, old: usize) {
    let (connection, subject) = (stream.connection().await, format!("STREAM.PEER.EVACUATE.{}", stream.name));
    tokio::spawn(async move { connection.api(&subject, &json!({"peer": name_of(old)})).await });
}

/// The error in the answer, or `Null`.
async fn error_of(stream: &Stream, verb: &str, body: &Value) -> Result<Value> {
    let answer = stream.connection().await.api(&format!("STREAM.{verb}.{}", stream.name), body).await;
    Ok(answer.context("no answer")?["error"].clone())
}

async fn check_evacuation_is_refused(stream: &Stream, host: usize, why: &str) -> Result<()> {
    let error = error_of(stream, "PEER.EVACUATE", &json!({"peer": name_of(host)})).await?;
    ensure!(error["err_code"] == 10_075 && error.to_string().contains(why), "{error}");
    Ok(())
}

async fn until_only_on(stream: &Stream, host: usize) -> Result<()> {
    let is_r1 = || stream.replica(host).is_some_and(|replica| !replica.is_replicated() && replica.leads());
    let is_settled = || !stream.entry().is_replicated() && target(stream, host).is_none() && is_r1();
    stream.world.until(REJOINED_MS, &format!("it is an R1 stream on n{host}"), is_settled).await
}

/// At one step for each pass, both nodes would vote for more than 3 s.
#[test]
fn both_nodes_of_a_move_vote_only_briefly() {
    each(3, [false, true], async |world, drains| {
        let stream = loaded(world, ALWAYS, 1).await?;
        let asked_ms = world.now_ms();
        if drains {
            world.commit(CatalogCommand::SetNodeState { name: name_of(0), state: NodeState::Draining }).await?;
        } else {
            start_evacuation(&stream, 0).await;
        }
        until_step(&stream, 0, Promoting).await?;
        let promoted_ms = world.now_ms();
        let new = until_step(&stream, 0, Alone).await?;
        let (both_ms, total_ms) = (world.now_ms() - promoted_ms, world.now_ms() - asked_ms);
        ensure!(both_ms < 1500 && total_ms < 5000, "both voted for {both_ms} of {total_ms} ms");
        until_only_on(&stream, new).await
    });
}

#[test]
fn a_move_loses_nothing_if_either_node_loses_power_at_any_step() {
    each(3, pairs(STEPS, [false, true]), async |world, (step, hits_new)| {
        let stream = loaded(world, ALWAYS, 1).await?;
        start_evacuation(&stream, 0).await;
        let new = until_step(&stream, 0, step).await?;
        crash_and_restart(world, if hits_new { new } else { 0 }, Crash::Power).await?;
        // Before that, it may stay on the old node.
        if step >= Leads {
            until_only_on(&stream, new).await?;
        }
        world.until_healthy(REJOINED_MS).await?;
        stream.until_progress(RECOVERED_MS).await
    });
}

/// A forced recovery is needed only if the new replica votes.
#[test]
fn the_old_node_has_everything_if_the_new_one_is_lost_before_it_is_alone() {
    each(3, STEPS.into_iter().filter(|step| *step < Alone), async |world, step| {
        let stream = loaded(world, ALWAYS, 1).await?;
        start_evacuation(&stream, 0).await;
        let new = until_step(&stream, 0, step).await?;
        let step = reached(&stream, 0);
        // Two steps can fall into one millisecond.
        if step >= Alone {
            return Ok(());
        }
        world.crash(new, Crash::Kill);
        if step >= Promoting {
            world.run_for(RECOVERED_MS).await?;
            let path = format!("/v1/groups/{}/recover", stream.entry().group);
            let answer = http::request(0, "POST", &path, &json!({"voters": ["n0"], "accept_loss": true})).await;
            ensure!(answer.as_ref().is_some_and(|answer| answer.status == 200), "{answer:?}");
        }
        until_only_on(&stream, 0).await?;
        stream.until_progress(RECOVERED_MS).await?;
        ensure!(world.journal.count_of("suffix-lost") == 0);
        world.wipe(new);
        world.start(new);
        Ok(())
    });
}

/// Each begins while the node before may still be deleting its files.
#[test]
fn evacuations_in_a_row_lose_no_message_that_is_only_in_memory() {
    each(3, [()], async |world, ()| {
        let stream = loaded(world, NO_WAIT, 1).await?;
        let mut host = 0;
        for _ in 0..4 {
            start_evacuation(&stream, host).await;
            host = until_step(&stream, host, Done).await?;
        }
        until_only_on(&stream, host).await
    });
}

#[test]
fn a_move_whose_new_replica_votes_can_be_cancelled_but_not_redirected() {
    each(3, [()], async |world, ()| {
        let stream = loaded(world, ALWAYS, 1).await?;
        *world.is_proposal_lost.lock() = Some(|command| matches!(command, CatalogCommand::ResizeStream { .. }));
        start_evacuation(&stream, 0).await;
        let new = until_step(&stream, 0, Votes).await?;
        world.run_for(500).await?;
        for host in [0, new] {
            check_evacuation_is_refused(&stream, host, "another move").await?;
        }
        let error = error_of(&stream, "CANCEL_MOVE", &Value::Null).await?;
        ensure!(error.is_null(), "{error}");
        *world.is_proposal_lost.lock() = None;
        until_only_on(&stream, 0).await
    });
}

#[test]
fn a_move_goes_on_if_its_cancellation_comes_too_late() {
    each(3, [()], async |world, ()| {
        let stream = loaded(world, ALWAYS, 1).await?;
        *world.is_proposal_lost.lock() = Some(|command| matches!(command, CatalogCommand::MembersLeft { .. }));
        start_evacuation(&stream, 0).await;
        let new = until_step(&stream, 0, Alone).await?;
        world.run_for(500).await?;
        check_evacuation_is_refused(&stream, new, "another move").await?;
        let error = error_of(&stream, "CANCEL_MOVE", &Value::Null).await?;
        ensure!(error.to_string().contains("already votes"), "{error}");
        *world.is_proposal_lost.lock() = None;
        until_only_on(&stream, new).await
    });
}

/// Either a read has found the corruption before, or the copy finds it.
#[test]
fn a_corrupt_stream_stays_on_its_node_and_keeps_serving() {
    const MESSAGES: u64 = 40;
    each(3, [true, false], async |world, is_known| {
        // A replica that opens reads the blocks within the duplicate window.
        let config = StreamConfig { duplicate_window: 100_000_000, ..config(ALWAYS) };
        let stream = Stream::create(world, config, [0]).await?;
        for _ in 0..MESSAGES {
            stream.publish_now("a.0", 2000).await?;
        }
        world.run_for(1000).await?;
        stream.replica(0).context("it runs")?.persist_all().await;
        world.run_for(1000).await?;
        let (disk, blocks) = (world.host(0).disk.clone(), store_path(&format!("streams/{}/blocks", stream.id)));
        let full = disk.list(&blocks)?.into_iter().filter(|file| file.name.ends_with(".blk") && file.len > 12 << 10);
        let block = full.map(|file| blocks.join(file.name)).min().context("no block is full")?;
        ensure!(disk.open_read(&block.with_extension("idx")).is_ok(), "{} is not closed", block.display());
        disk.flip_bit(&block, 4096 + 5000, 0);
        world.witness.on_corrupted(0, stream.id);
        if is_known {
            for seq in 1..=MESSAGES {
                error_of(&stream, "MSG.GET", &json!({"seq": seq})).await?;
            }
            check_evacuation_is_refused(&stream, 0, "corrupt").await?;
        } else {
            start_evacuation(&stream, 0).await;
            until_step(&stream, 0, Recorded).await?;
        }
        until_only_on(&stream, 0).await?;
        stream.publish_now("a.0", 0).await?;
        // The audit would read the corrupt message.
        stream.client.api_until_done(&format!("STREAM.DELETE.{}", stream.name), &Value::Null).await.map(drop)
    });
}
