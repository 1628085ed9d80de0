//! Restarts of streams that live in memory. `invariants::memory` judges whether a loss was allowed, and reported.

use anyhow::{Context as _, bail, ensure};
use headwater_admin::wire::{GroupReport, LossKind, RecoveryReport};
use headwater_admin::{RecoveryCause, ReplicaPhase};
use headwater_core::ids::GLOBAL_ACCOUNT;
use headwater_protocol::api::stream_config::StreamConfig;
use serde_json::Value;

use super::*;
use crate::client::http;
use crate::disk::MARKER;
use crate::faults::partition;
use crate::stream::{ALWAYS, Contents, in_memory};
use crate::world::{HEAL_MS, host_of};

/// Enough for several blocks.
const MESSAGES: usize = 40;
/// Longer than every timeout of a quarantine.
const WAITS_MS: u64 = 20_000;
/// What ends a process, by the name that its recovery record gives it.
const CAUSES: [RecoveryCause; 3] = [RecoveryCause::CleanStop, RecoveryCause::Crash, RecoveryCause::PowerLoss];

async fn publish(stream: &Arc<Stream>, count: usize) -> Result<()> {
    for _ in 0..count {
        stream.publish_now("a.0", 800).await?;
    }
    Ok(())
}

/// An idle in-memory stream on the first hosts, with a consumer and messages.
async fn filled(world: &Arc<World>, replicas: usize) -> Result<(Arc<Stream>, Contents)> {
    filled_as(world, in_memory(ALWAYS), replicas).await
}

async fn filled_as(world: &Arc<World>, config: StreamConfig, replicas: usize) -> Result<(Arc<Stream>, Contents)> {
    let stream = Stream::create(world, config, 0..replicas).await?;
    world.until_healthy(RECOVERED_MS).await?;
    publish(&stream, 1).await?;
    ensure!(stream.create_consumer("a").await, "the consumer is not created");
    publish(&stream, MESSAGES - 1).await?;
    let contents = stream.contents().await?;
    ensure!((contents.messages.len(), contents.consumers) == (MESSAGES, 1), "it begins with {contents}");
    Ok((stream, contents))
}

/// The three hosts of an R3 stream, beginning `offset` after its leader.
fn from_leader(stream: &Stream, offset: usize) -> Result<[usize; 3]> {
    let leader = stream.leader()?;
    Ok([0, 1, 2].map(|step| (leader + offset + step) % 3))
}

fn id_on(stream: &Stream, host: usize) -> Option<RaftNodeId> {
    stream.entry().replica_on(name_of(host).as_str()).map(|member| member.raft_id)
}

fn count_on(stream: &Stream, host: usize) -> usize {
    stream.replica(host).map_or(0, |replica| replica.read(|view| view.state.messages() as usize))
}

async fn restart(world: &Arc<World>, hosts: &[usize], cause: RecoveryCause) -> Result<()> {
    for &host in hosts {
        match cause {
            RecoveryCause::CleanStop => world.stop(host).await.map(drop)?,
            RecoveryCause::PowerLoss => world.crash(host, Crash::Power),
            _ => world.crash(host, Crash::Kill),
        }
    }
    world.run_for(500).await?;
    hosts.iter().for_each(|host| world.start(*host));
    Ok(())
}

async fn kill_and_restart(world: &Arc<World>, hosts: &[usize]) -> Result<()> {
    restart(world, hosts, RecoveryCause::Crash).await
}

/// As [`World::until`], for a state that may last only milliseconds.
async fn catch(world: &World, what: &str, is_reached: impl Fn() -> bool) -> Result<()> {
    let deadline_ms = world.now_ms() + HEAL_MS;
    while !is_reached() {
        ensure!(world.now_ms() < deadline_ms, "not within {HEAL_MS} ms: {what}");
        world.run_for(1).await?;
    }
    Ok(())
}

async fn expect_kept(stream: &Stream, before: &Contents) -> Result<()> {
    let after = stream.contents().await?;
    ensure!(after == *before, "it had {before}, and has {after}");
    Ok(())
}

fn is_emptied(before: &Contents, after: &Contents) -> bool {
    after.messages.is_empty() && after.consumers == 0 && after.created > before.created
}

async fn expect_emptied(stream: &Stream, before: &Contents) -> Result<()> {
    let after = stream.contents().await?;
    ensure!(is_emptied(before, &after), "it had {before}, and should start empty, but has {after}");
    expect_no_loss_report(stream)
}

fn expect_no_loss_report(stream: &Stream) -> Result<()> {
    for (host, replica) in stream.replicas() {
        let losses = replica.report().losses;
        ensure!(losses.is_empty(), "n{host} reports {losses:?}");
    }
    Ok(())
}

async fn expect_next_seq(stream: &Arc<Stream>, expected: usize) -> Result<()> {
    let seq = stream.publish_now("a.1", 0).await?;
    ensure!(seq == expected as u64, "the next message is number {seq}, not {expected}");
    Ok(())
}

async fn report_of(stream: &Stream, host: usize) -> Result<GroupReport> {
    let answer = http::get(host, "/v1/recovery").await.with_context(|| format!("n{host} does not answer"))?;
    let report: RecoveryReport = serde_json::from_value(answer.body)?;
    report.stream(GLOBAL_ACCOUNT, &stream.name).cloned().with_context(|| format!("no stream is in {report:?}"))
}

/// For `ms`, the `restarted` hosts stay out of the stream and no other group replaces its own. They say that they wait
/// for `awaited`.
async fn expect_waiting(stream: &Stream, restarted: &[usize], awaited: usize, ms: u64) -> Result<()> {
    let before = stream.entry();
    stream.world.run_for(ms).await?;
    let after = stream.entry();
    ensure!(after == before, "without an answer from n{awaited}, {before:?} has become {after:?}");
    for &host in restarted {
        let report = report_of(stream, host).await?;
        let names_it = report.phase_why.as_ref().is_some_and(|why| why.contains(name_of(awaited).as_str()));
        ensure!(report.phase == ReplicaPhase::Quarantined && names_it, "n{host} waits for n{awaited}: {report:?}");
        ensure!(stream.replica(host).is_none(), "n{host} has opened a replica without its entries");
    }
    let leader = stream.replicas().find(|(_, replica)| replica.leads() && replica.has_leader_lease());
    ensure!(leader.is_none(), "host {:?} leads without a quorum", leader.map(|(host, _)| host));
    Ok(())
}

#[test]
fn the_simulator_notices_a_marked_payload_on_a_disk() {
    let write = async |world: &Arc<World>| {
        let stream = Stream::create(world, config(ALWAYS), [0]).await?;
        world.until_healthy(RECOVERED_MS).await?;
        stream.publish_now(&format!("a.{MARKER}"), 0).await.map(drop)
    };
    let error = crate::run(1, || Settings::quiet(1), write).expect_err("a file stream writes its messages");
    assert!(error.to_string().contains("writes data of an in-memory stream"), "{error}");
}

/// Restarts a minority, which must come back as new members of the same group, with everything.
async fn refill(stream: &Arc<Stream>, before: &Contents, hosts: &[usize], cause: RecoveryCause) -> Result<()> {
    let entry = stream.entry();
    restart(&stream.world, hosts, cause).await?;
    expect_kept(stream, before).await?;
    expect_no_loss_report(stream)?;
    ensure!(stream.entry().group == entry.group, "a group with a quorum was replaced: {:?}", stream.entry());
    for &host in hosts {
        ensure!(entry.members().all(|old| Some(old.raft_id) != id_on(stream, host)), "n{host} has kept its Raft id");
        let record = || stream.replica(host).and_then(|replica| replica.details().last_recovery);
        stream.world.until(RECOVERED_MS, "the recovery is recorded", || record().is_some()).await?;
        ensure!(record().is_some_and(|record| record.cause == cause), "n{host} has recorded {:?}", record());
    }
    expect_next_seq(stream, MESSAGES + 1).await
}

#[test]
fn a_restarted_replica_is_refilled_as_a_new_member() {
    each(3, pairs([0, 1], CAUSES), async |world, (offset, cause)| {
        let (stream, before) = filled(world, 3).await?;
        refill(&stream, &before, &from_leader(&stream, offset)?[..1], cause).await
    });
}

#[test]
fn two_restarted_replicas_of_five_are_refilled() {
    each(5, [0, 1], async |world, offset| {
        let (stream, before) = filled(world, 5).await?;
        let first = stream.leader()? + offset;
        refill(&stream, &before, &[first % 5, (first + 1) % 5], RecoveryCause::Crash).await
    });
}

#[test]
fn a_pair_continues_from_its_survivor_without_a_loss() {
    each(3, [0, 1], async |world, offset| {
        let (stream, before) = filled(world, 2).await?;
        let (host, entry) = ((stream.leader()? + offset) % 2, stream.entry());
        world.crash(host, Crash::Kill);
        world.run_for(WAITS_MS).await?;
        ensure!(stream.entry() == entry, "while n{host} is down, {entry:?} has become {:?}", stream.entry());
        world.start(host);
        expect_kept(&stream, &before).await?;
        expect_no_loss_report(&stream)?;
        expect_next_seq(&stream, MESSAGES + 1).await
    });
}

#[test]
fn after_a_majority_restarts_what_the_survivor_lacked_is_lost_and_reported() {
    each(3, [(0, 0), (1, 0), (1, 5)], async |world, (offset, missed)| {
        let (stream, before) = filled(world, 3).await?;
        let [survivor, second, third] = from_leader(&stream, offset)?;
        if missed > 0 {
            // A partition would deliver the messages when it heals.
            for (from, to) in [second, third].into_iter().flat_map(|other| [(survivor, other), (other, survivor)]) {
                world.net.refuse(from, to);
                world.net.reset(from, to);
            }
            world.run_for(100).await?;
            publish(&stream, missed).await?;
        }
        kill_and_restart(world, &[second, third]).await?;
        world.heal();
        expect_kept(&stream, &before).await?;

        let losses = || Vec::from_iter(stream.replicas().map(|(_, replica)| replica.report().losses));
        let all_report = || losses().iter().all(|losses| !losses.is_empty());
        world.until(REJOINED_MS, "every replica reports a possible loss", all_report).await?;
        let expected = (LossKind::Unsynced, MESSAGES as u64 + 1);
        let is_right = losses().iter().flatten().all(|loss| (loss.kind, loss.first_seq) == expected);
        ensure!(is_right, "the replicas should report {expected:?}: {:?}", losses());
        expect_next_seq(&stream, MESSAGES + 1).await
    });
}

#[test]
fn a_stream_starts_empty_after_all_its_replicas_restart() {
    let cases = pairs([1, 3], CAUSES).map(|(replicas, cause)| (replicas, cause, 0));
    let more = [(2, RecoveryCause::Crash, 0), (1, RecoveryCause::Crash, 500), (3, RecoveryCause::Crash, 500)];
    each(3, cases.chain(more), async |world, (replicas, cause, first_seq): (usize, RecoveryCause, usize)| {
        let config = StreamConfig { first_seq: first_seq as u64, ..in_memory(ALWAYS) };
        let (stream, mut before) = filled_as(world, config, replicas).await?;
        // The second restart meets whatever the first one has left in the WAL and the catalog.
        for max_msgs in [1000, 2000] {
            let config = stream.entry().config;
            restart(world, &Vec::from_iter(0..replicas), cause).await?;
            expect_emptied(&stream, &before).await?;
            ensure!(stream.entry().config == config, "{config} has become {}", stream.entry().config);
            expect_next_seq(&stream, first_seq.max(1)).await?;
            stream.update(|config| config.max_msgs = max_msgs).await?;
            before = stream.contents().await?;
        }
        Ok(())
    });
}

/// A file stream would serve here, from the survivor and the restarted replica.
#[test]
fn a_restarted_replica_waits_for_one_that_is_down_or_cut_off() {
    each(3, pairs([0, 1], [true, false]), async |world, (offset, is_down)| {
        let (stream, before) = filled(world, 3).await?;
        let [_, restarted, absent] = from_leader(&stream, offset)?;
        if is_down {
            world.crash(absent, Crash::Kill);
        } else {
            partition(world, &[absent], false);
        }
        kill_and_restart(world, &[restarted]).await?;
        expect_waiting(&stream, &[restarted], absent, WAITS_MS).await?;
        world.heal();
        world.start(absent);
        expect_kept(&stream, &before).await
    });
}

/// The two are a majority of the stream and of the catalog, and have nothing.
#[test]
fn a_restarted_majority_does_not_start_empty_while_the_survivor_is_cut_off() {
    each(3, [0, 1], async |world, offset| {
        let (stream, before) = filled(world, 3).await?;
        let [survivor, second, third] = from_leader(&stream, offset)?;
        partition(world, &[survivor], false);
        kill_and_restart(world, &[second, third]).await?;
        expect_waiting(&stream, &[second, third], survivor, 60_000).await?;
        world.heal();
        expect_kept(&stream, &before).await
    });
}

#[test]
fn a_stream_continues_from_a_learner_that_has_the_only_copy() {
    each(3, [1, 2], async |world, learner| {
        let (stream, before) = filled(world, 1).await?;
        stream.resize(3).await?;
        catch(world, "it is placed", || stream.entry().members().count() == 3).await?;
        // Learners are promoted together, so one that is down keeps the other a learner.
        world.crash(3 - learner, Crash::Kill);
        world.until(REJOINED_MS, "the learner has caught up", || count_on(&stream, learner) == MESSAGES).await?;
        let entry = stream.entry();
        ensure!(id_on(&stream, learner).is_some_and(|id| !entry.votes(id)), "n{learner} is no learner: {entry:?}");
        world.crash(0, Crash::Kill);
        world.start_all();
        expect_kept(&stream, &before).await
    });
}

/// How far the survivor of a majority's restart has come with its new group.
#[derive(Clone, Copy, Debug)]
enum Founder {
    Chosen,
    Converted,
    Copied,
}

#[test]
fn the_founder_of_a_new_group_restarts() {
    each(3, pairs([Founder::Chosen, Founder::Converted, Founder::Copied], [0, 1]), async |world, (stage, offset)| {
        let (stream, before) = filled(world, 3).await?;
        let ([founder, second, third], group) = (from_leader(&stream, offset)?, stream.entry().group);
        let has_converted = || stream.replica(founder).is_some_and(|replica| replica.spec().group != group);
        let is_copied = || [second, third].into_iter().any(|host| count_on(&stream, host) == MESSAGES);
        kill_and_restart(world, &[second, third]).await?;
        catch(world, "it has a new group", || stream.entry().group != group).await?;
        match stage {
            Founder::Chosen => ensure!(!has_converted(), "the founder has converted its files already"),
            Founder::Converted => catch(world, "the founder has converted its files", has_converted).await?,
            Founder::Copied => catch(world, "a learner has the messages", is_copied).await?,
        }
        kill_and_restart(world, &[founder]).await?;
        match stage {
            Founder::Chosen | Founder::Converted => expect_emptied(&stream, &before).await,
            Founder::Copied => expect_kept(&stream, &before).await,
        }
    });
}

/// Only learners remain, and none of them has restarted.
#[test]
fn a_stream_starts_empty_if_its_only_voter_loses_its_store() {
    each(3, [0, 1], async |world, offset| {
        let (stream, before) = filled(world, 3).await?;
        let ([founder, second, third], group) = (from_leader(&stream, offset)?, stream.entry().group);
        kill_and_restart(world, &[second, third]).await?;
        catch(world, "it has a new group", || stream.entry().group != group).await?;
        world.wipe(founder);
        world.start(founder);
        expect_emptied(&stream, &before).await
    });
}

/// The catalog gives a leaving replica no successor on the new store.
#[test]
fn restarted_replicas_do_not_wait_for_a_leaving_one_whose_store_was_replaced() {
    each(3, [()], async |world, ()| {
        let (stream, before) = filled(world, 3).await?;
        stream.resize(2).await?;
        catch(world, "a replica is leaving", || !stream.entry().leaving.is_empty()).await?;
        world.crash_all(Crash::Kill);
        world.wipe(host_of(&stream.entry().leaving[0].node));
        world.start_all();
        expect_emptied(&stream, &before).await
    });
}

/// First it has a new id and the old member's log, and then it has been a learner.
#[test]
fn a_replica_is_killed_twice_while_it_rejoins() {
    each(3, pairs([0, 1], [Crash::Kill, Crash::Power]), async |world, (offset, how)| {
        let (stream, before) = filled(world, 3).await?;
        let ([host, ..], group) = (from_leader(&stream, offset)?, stream.entry().group);
        let first = id_on(&stream, host);
        crash_and_restart(world, host, how).await?;
        catch(world, "it has a new id", || id_on(&stream, host) != first).await?;
        ensure!(stream.replica(host).is_none(), "n{host} has opened its replica already");
        crash_and_restart(world, host, how).await?;
        catch(world, "the learner has messages", || count_on(&stream, host) > 0).await?;
        let learner = id_on(&stream, host).context("it is no member")?;
        ensure!(!stream.entry().votes(learner), "n{host} votes already");
        crash_and_restart(world, host, how).await?;
        expect_kept(&stream, &before).await?;
        ensure!(id_on(&stream, host) != Some(learner), "n{host} has kept the Raft id that it had as a learner");
        ensure!(stream.entry().group == group, "a group with a quorum was replaced: {:?}", stream.entry());
        expect_no_loss_report(&stream)
    });
}

/// The leader has the only copy at one end of the change, so only its restart can empty the stream.
#[test]
fn a_node_restarts_during_a_resize() {
    let cases = pairs(pairs([(1, 3), (3, 1)], [0, 1]), [0, 1100, 2500]);
    each(3, cases, async |world, (((from, to), offset), after_ms)| {
        let (stream, before) = filled(world, from).await?;
        let [host, ..] = from_leader(&stream, offset)?;
        stream.resize(to).await?;
        catch(world, "it is placed", || stream.entry().replicas.len() == to).await?;
        world.run_for(after_ms).await?;
        kill_and_restart(world, &[host]).await?;
        let after = stream.contents().await?;
        ensure!(after == before || (offset == 0 && is_emptied(&before, &after)), "it had {before}, and has {after}");
        Ok(())
    });
}

#[test]
fn a_forced_recovery_ends_the_wait_for_a_node_that_is_gone() {
    each(3, [&[0, 1][..], &[1][..]], async |world, restarted| {
        let (stream, before) = filled(world, 3).await?;
        let has_survivor = restarted.len() == 1;
        world.crash(2, Crash::Kill);
        kill_and_restart(world, restarted).await?;
        expect_waiting(&stream, restarted, 2, WAITS_MS).await?;
        let path = format!("/v1/groups/{}/recover", stream.entry().group);
        let answer = http::request(0, "POST", &path, &json!({"voters": ["n0", "n1"], "accept_loss": true})).await;
        ensure!(answer.as_ref().is_some_and(|answer| answer.status == 200), "the recovery is answered with {answer:?}");
        let count = if has_survivor { MESSAGES + 1 } else { 1 };
        expect_next_seq(&stream, count).await?;
        world.start(2);
        let after = stream.contents().await?;
        let is_right = after.messages.len() == count && (after.created == before.created) == has_survivor;
        ensure!(is_right, "it had {before}, and has {after}");
        Ok(())
    });
}

/// A stream on every host that copies another, as `field` says. It is in memory too, because the payloads are marked.
async fn copy(world: &Arc<World>, name: &str, field: &str, origin: Value) -> Result<Arc<Stream>> {
    let num_replicas = world.hosts().len() as i64;
    let mut config = json!(StreamConfig { name: name.into(), num_replicas, duplicate_window: 0, ..in_memory(ALWAYS) });
    config[field] = origin;
    Stream::create_by_api(world, &serde_json::from_value(config)?).await
}

/// Waits until the copy has as many messages as the `parts`, and compares them.
async fn expect_copied(copy: &Stream, parts: &[&Contents]) -> Result<()> {
    let expected = Vec::from_iter(parts.iter().flat_map(|part| part.messages.values()));
    let has_all = || copy.leader().is_ok_and(|leader| count_on(copy, leader) >= expected.len());
    copy.world.until(HEAL_MS, &format!("{} has {} messages", copy.name, expected.len()), has_all).await?;
    let found = copy.contents().await?;
    let is_same = Vec::from_iter(found.messages.values()) == expected;
    ensure!(is_same, "{} should have its origin's {} messages, and has {found}", copy.name, expected.len());
    Ok(())
}

async fn until_mirror_stops(mirror: &Stream) -> Result<()> {
    let (subject, deadline_ms) = (format!("STREAM.INFO.{}", mirror.name), mirror.world.now_ms() + HEAL_MS);
    loop {
        let info = mirror.client.api_until_done(&subject, &Value::Null).await?;
        if info["mirror"]["error"].to_string().contains("created again") {
            return Ok(());
        }
        if mirror.world.now_ms() >= deadline_ms {
            bail!("the mirror does not report that its origin is new: {}", info["mirror"]);
        }
        mirror.world.run_for(500).await?;
    }
}

/// The origin then gets more messages than before, which a copy that only continued would take for the next ones.
#[test]
fn a_source_of_an_emptied_stream_starts_over_and_a_mirror_stops() {
    each(5, [1, 2], async |world, replicas| {
        let (origin, before) = filled(world, replicas).await?;
        let mirror = copy(world, "MIRROR", "mirror", json!({"name": origin.name})).await?;
        let merged = copy(world, "MERGED", "sources", json!([{"name": origin.name}])).await?;
        expect_copied(&mirror, &[&before]).await?;
        expect_copied(&merged, &[&before]).await?;

        kill_and_restart(world, &Vec::from_iter(0..replicas)).await?;
        expect_emptied(&origin, &before).await?;
        publish(&origin, MESSAGES + 5).await?;
        let after = origin.contents().await?;
        expect_copied(&merged, &[&before, &after]).await?;
        until_mirror_stops(&mirror).await?;
        expect_copied(&mirror, &[&before]).await
    });
}
