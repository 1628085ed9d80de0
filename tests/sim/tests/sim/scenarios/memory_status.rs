//! What the admin API says of an in-memory stream while its nodes restart.

use anyhow::{Context as _, ensure};
use headwater_admin::wire::{RestartCheck, RiskKind};
use serde_json::Value;

use super::*;
use crate::client::http;
use crate::stream::{ALWAYS, Contents, in_memory};
use crate::world::HEAL_MS;

/// What the liveness and readiness probes of Headwater's and NATS's charts ask.
const PROBES: [&str; 4] = ["/livez", "/readyz", "/healthz?js-enabled-only=true", "/healthz?js-server-only=true"];

/// A refill takes several seconds.
fn throttled() -> Settings {
    Settings { flags: &["--snapshot-rate=8192"], log_entries_to_keep: 1, ..Settings::quiet(3) }
}

/// An idle in-memory stream on the first hosts, which only a snapshot can copy.
async fn filled(world: &Arc<World>, replicas: usize) -> Result<(Arc<Stream>, Contents)> {
    let stream = Stream::create(world, in_memory(ALWAYS), 0..replicas).await?;
    world.until_healthy(RECOVERED_MS).await?;
    for _ in 0..24 {
        stream.publish_now("a.0", 2000).await?;
    }
    let contents = stream.contents().await?;
    for (_, replica) in stream.replicas() {
        replica.persist_all().await;
    }
    world.run_for(1000).await?;
    Ok((stream, contents))
}

async fn passes(host: usize, path: &str) -> bool {
    http::get(host, path).await.is_some_and(|answer| answer.status == 200)
}

/// Asks so often that a short gap in which the answer is wrong ends the wait.
async fn until(world: &World, what: &str, is_reached: impl AsyncFn() -> bool) -> Result<()> {
    let deadline_ms = world.now_ms() + HEAL_MS;
    while !is_reached().await {
        ensure!(world.now_ms() < deadline_ms, "not within {HEAL_MS} ms: {what}");
        world.run_for(10).await?;
    }
    Ok(())
}

async fn expect_kept(stream: &Stream, before: &Contents) -> Result<()> {
    let after = stream.contents().await?;
    ensure!(after == *before, "it had {before}, and has {after}");
    ensure!(!reports_loss(stream), "a loss is reported");
    Ok(())
}

#[test]
fn a_roll_that_waits_for_healthz_loses_nothing() {
    each_with(throttled, [(3, true), (3, false), (2, true)], async |world, (replicas, is_clean)| {
        let (stream, before) = filled(world, replicas).await?;
        for host in 0..replicas {
            let id = || stream.entry().replica_on(name_of(host).as_str()).map(|member| member.raft_id);
            let old = id();
            if is_clean {
                world.stop(host).await?;
            } else {
                world.crash(host, Crash::Kill);
            }
            world.start(host);
            until(world, "/healthz passes", async || passes(host, "/healthz").await).await?;
            let votes = id().is_some_and(|new| Some(new) != old && stream.entry().votes(new));
            ensure!(votes, "/healthz passes on n{host} before its new replica votes: {:?}", stream.entry());
        }
        expect_kept(&stream, &before).await
    });
}

#[test]
fn the_probes_pass_while_a_replica_is_refilled() {
    each_with(throttled, [()], async |world, ()| {
        let (stream, _) = filled(world, 3).await?;
        crash_and_restart(world, 0, Crash::Kill).await?;
        let has_leader =
            || stream.replica(0).and_then(|replica| replica.raft_state()).is_some_and(|it| it.has_leader());
        world.until(REJOINED_MS, "the learner has a leader", has_leader).await?;
        for path in PROBES.into_iter().chain(["/healthz?js-meta-only=true"]) {
            ensure!(passes(0, path).await, "{path} fails");
        }
        let answer = http::get(0, "/healthz").await.context("no answer")?;
        ensure!(answer.status == 503 && answer.body.to_string().contains("S0: its in-memory replica"), "{answer:?}");
        Ok(())
    });
}

/// As startup probes would wait.
#[test]
fn healthz_passes_after_all_nodes_restart_at_once() {
    each_with(throttled, [1, 2, 3], async |world, replicas| {
        filled(world, replicas).await?;
        world.crash_all(Crash::Kill);
        world.start_all();
        for host in world.hosts() {
            until(world, "/healthz passes", async || passes(host, "/healthz").await).await?;
        }
        Ok(())
    });
}

/// The operator accepts the risks that no wait avoids.
#[test]
fn a_roll_that_waits_for_the_restart_check_loses_nothing() {
    each_with(throttled, [3, 2], async |world, replicas| {
        let (stream, before) = filled(world, replicas).await?;
        for host in 0..replicas {
            let may_restart = async || {
                let answer = http::get(host, "/v1/restart-check").await;
                let check = answer.and_then(|answer| serde_json::from_value::<RestartCheck>(answer.body).ok());
                check.is_some_and(|check| check.blocked.iter().all(|risk| risk.kind == RiskKind::FewReplicas))
            };
            until(world, "the node may restart", may_restart).await?;
            world.stop(host).await?;
            world.start(host);
        }
        expect_kept(&stream, &before).await
    });
}

/// The learners have the survivor's report of a possible loss, but none of its messages.
#[test]
fn an_emptied_stream_does_not_keep_an_earlier_report_of_a_loss() {
    each_with(throttled, [()], async |world, ()| {
        let (stream, _) = filled(world, 3).await?;
        for host in [1, 2] {
            world.crash(host, Crash::Kill);
        }
        world.start_all();
        let reports = |host| stream.replica(host).is_some_and(|replica| !replica.report().losses.is_empty());
        world.until(REJOINED_MS, "the learners report a loss", || reports(1) && reports(2)).await?;
        crash_and_restart(world, 0, Crash::Kill).await?;
        let after = stream.contents().await?;
        ensure!(after.messages.is_empty(), "it has {after}");
        world.run_for(2000).await?;
        ensure!(!reports_loss(&stream), "it reports {:?}", stream.replica(0).map(|replica| replica.report().losses));
        Ok(())
    });
}

#[test]
fn the_status_of_a_restore_tells_an_empty_start_from_a_limit() {
    each(3, [(1, 1), (3, 3), (1, 3), (3, 1)], async |world, (replicas, later)| {
        let (stream, _) = filled(world, replicas).await?;
        let is_emptied = async || -> Result<Value> {
            let path = format!("/v1/streams/$G/{}/restore", stream.name);
            let status = async || http::get(2, &path).await.map(|answer| answer.body).unwrap_or_default();
            until(world, "it is ready", async || status().await["is_ready"] == true).await?;
            Ok(status().await["is_emptied"].clone())
        };
        stream.update(|config| config.max_msgs = 1).await?;
        ensure!(is_emptied().await? == false, "a limit counts as a loss");
        (0..replicas).for_each(|host| world.crash(host, Crash::Kill));
        world.start_all();
        // A change to or from one replica moves the emptied stream to yet another group.
        stream.resize(later).await?;
        world.until_healthy(HEAL_MS).await?;
        ensure!(is_emptied().await? == true, "the empty start is not reported");
        Ok(())
    });
}
