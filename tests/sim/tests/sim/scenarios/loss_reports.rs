//! A loss report belongs to its stream, and not to the replicas that saw the loss.

use anyhow::{Context as _, ensure};
use headwater_protocol::rfc3339::{self, ApiTime};
use headwater_storage::disk::Fault;
use headwater_storage::loss_file;
use serde_json::Value;

use super::*;
use crate::client::http;
use crate::disk::{Effect, Op, Rule, store_path};
use crate::stream::NO_WAIT;
use crate::world::host_of;

fn hosts(stream: &Stream) -> Vec<usize> {
    stream.entry().members().map(|member| host_of(&member.node)).collect()
}

fn reports_loss(stream: &Stream, host: usize) -> bool {
    stream.replica(host).is_some_and(|replica| !replica.report().losses.is_empty())
}

fn has_record(stream: &Stream, host: usize) -> bool {
    let disk = stream.world.host(host).disk.clone();
    loss_file::load(&disk, &store_path(""), stream.id).is_ok_and(|losses| !losses.is_empty())
}

/// Waits until the stream is healthy, and exactly its replicas have the record on disk.
async fn until_copied(stream: &Stream) -> Result<()> {
    let world = &stream.world;
    let is_right = |host| has_record(stream, host) == hosts(stream).contains(&host);
    let is_copied = || world.hosts().all(|host| world.is_member(host) && is_right(host)) && stream.is_healthy();
    world.until(REJOINED_MS, "exactly the replicas have the record", is_copied).await
}

async fn resized(stream: &Stream, replicas: usize) -> Result<()> {
    stream.resize(replicas).await?;
    stream.world.until(REJOINED_MS, "it is resized", || hosts(stream).len() == replicas && stream.is_healthy()).await
}

/// An idle stream that reports a loss.
async fn with_loss(world: &Arc<World>, replicas: usize) -> Result<Arc<Stream>> {
    let stream = loaded(world, NO_WAIT, replicas).await?;
    stream.stop_load();
    world.crash_all(Crash::Kill);
    world.start_all();
    until_copied(&stream).await?;
    Ok(stream)
}

async fn replace_store(stream: &Stream, host: usize) -> Result<()> {
    // The node that was replaced before must vote in the catalog again.
    stream.world.run_for(RECOVERED_MS).await?;
    stream.distrust(host);
    stream.world.wipe(host);
    stream.world.start(host);
    until_copied(stream).await
}

#[test]
fn a_loss_report_outlives_its_replicas_until_it_is_accepted() {
    each(3, [1, 3], async |world, replicas| {
        let stream = with_loss(world, replicas).await?;
        let all_report = || hosts(&stream).into_iter().all(|host| reports_loss(&stream, host));

        // No store that saw the loss remains.
        resized(&stream, 3).await?;
        until_copied(&stream).await?;
        for host in world.hosts() {
            replace_store(&stream, host).await?;
            ensure!(all_report(), "the report is gone with the store of n{host}");
        }
        for replicas in [1, 3] {
            resized(&stream, replicas).await?;
            until_copied(&stream).await?;
            ensure!(all_report(), "the report is gone at {replicas} replicas");
        }

        // n2 misses the acceptance, and n1 is the only one left to tell it.
        world.stop(2).await?;
        let path = format!("/v1/streams/%24G/{}/losses", stream.name);
        let answer = http::request(0, "DELETE", &path, &Value::Null).await.context("no answer")?;
        ensure!(answer.body["accepted"].as_u64() > Some(0), "{answer:?}");
        ensure!(!reports_loss(&stream, 1), "the acceptance has not reached n1");
        world.stop(0).await?;
        world.start(2);
        let has_learned = || stream.replica(2).is_some() && !reports_loss(&stream, 2);
        world.until(RECOVERED_MS, "n2 learns of the acceptance", has_learned).await?;
        world.start(0);
        until_copied(&stream).await?;
        replace_store(&stream, 1).await?;
        ensure!(world.hosts().all(|host| !reports_loss(&stream, host)), "the accepted report is back");
        Ok(())
    });
}

#[test]
fn unsynced_losses_are_accepted_up_to_a_time_and_a_later_one_is_reported() {
    each(3, [()], async |world, ()| {
        let stream = with_loss(world, 3).await?;
        let path = format!("/v1/streams/%24G/{}/losses/unsynced", stream.name);
        let accept = async |until: &str| {
            let answer = http::request(0, "DELETE", &path, &serde_json::json!({"until": until})).await;
            answer.and_then(|answer| answer.body["accepted"].as_u64()).context("no answer")
        };
        let losses = stream.replica(0).context("no replica")?.report().losses;
        let times: Vec<u64> = losses.iter().filter_map(|loss| loss.since.parse::<ApiTime>().ok()?.ns()).collect();
        let (&oldest, &newest) = times.iter().min().zip(times.iter().max()).context("no loss")?;
        let at = rfc3339::format;
        ensure!(accept(&at(oldest - 1)).await? == 0 && reports_loss(&stream, 0), "an earlier time has covered it");
        ensure!(accept(&at(newest)).await? > 0, "nothing was accepted");
        let is_cleared = || world.hosts().all(|host| !reports_loss(&stream, host));
        world.until(RECOVERED_MS, "no replica reports it", is_cleared).await?;

        world.run_for(RECOVERED_MS).await?;
        stream.start_publisher(100);
        world.run_for(500).await?;
        stream.stop_load();
        world.crash_all(Crash::Kill);
        world.start_all();
        world.until(REJOINED_MS, "the next loss is reported", || reports_loss(&stream, 0)).await?;
        ensure!(accept(&at(newest)).await? == 0 && reports_loss(&stream, 0), "the old time has covered it");
        Ok(())
    });
}

#[test]
fn a_former_replica_keeps_its_loss_report_until_another_has_saved_it() {
    each(3, [()], async |world, ()| {
        let stream = with_loss(world, 1).await?;
        let rule = Rule(Op::Name, format!("replicas/{}.losses", stream.id).leak(), Effect::Fail(Fault::Eio));
        (1..3).for_each(|host| world.set_rule(host, Some(rule)));
        resized(&stream, 2).await?;
        let successor = hosts(&stream).into_iter().max().context("no replica")?;
        transfer(&stream, successor).await?;
        resized(&stream, 1).await?;
        // The successor forgets what it could not save, and its disk works again.
        world.stop(successor).await?;
        ensure!(hosts(&stream) == [successor] && !has_record(&stream, successor), "the fault has missed");
        ensure!(has_record(&stream, 0), "the only record is deleted");
        world.set_rule(3 - successor, None);
        crash_and_restart(world, 0, Crash::Kill).await?;
        world.start(successor);
        until_copied(&stream).await?;
        ensure!(reports_loss(&stream, successor), "the report is gone");
        Ok(())
    });
}
