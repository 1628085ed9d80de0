//! Two nodes that cannot reach each other, and a third that relays their links.

use anyhow::{Context as _, ensure};
use headwater_core::format_level::FormatLevel;

use super::puller::{Got, MS, Puller, QUIET_MS, publish};
use super::steady_load::SteadyLoad;
use super::*;
use crate::client::{Client, Connection, Inbox, http};
use crate::stream::ALWAYS;

/// Clients must be served again within this time of a cut.
const RELAYED_MS: u64 = 1_500;
/// A link must be direct again within this time of the end of a cut.
const RETURNED_MS: u64 = 4_000;

/// What keeps the hosts 0 and 1 apart.
#[derive(Clone, Copy, Debug)]
enum Cut {
    BothWays,
    From(usize),
    /// This host's connections are reset, and it can open no new ones.
    Refused(usize),
}

const CUTS: [Cut; 5] = [Cut::BothWays, Cut::From(0), Cut::From(1), Cut::Refused(0), Cut::Refused(1)];

fn cut(world: &World, how: Cut) {
    match how {
        Cut::BothWays => [0, 1].into_iter().for_each(|from| world.net.cut(from, 1 - from)),
        Cut::From(from) => world.net.cut(from, 1 - from),
        Cut::Refused(from) => {
            world.net.refuse(from, 1 - from);
            world.net.reset(from, 1 - from);
        }
    }
}

/// A stream on the first hosts, in a cluster whose first and longest promises have ended.
async fn settled(world: &Arc<World>, replicas: usize) -> Result<Arc<Stream>> {
    let stream = Stream::create(world, config(ALWAYS), 0..replicas).await?;
    world.until_healthy(RECOVERED_MS).await?;
    world.run_for(2_000).await?;
    Ok(stream)
}

async fn connect(world: &Arc<World>, host: usize) -> Result<Arc<Connection>> {
    Client::new(world).to(host).await.context("the node accepts no connection")
}

/// The node through which `/routez` of the host 0 or 1 says that it reaches the other.
async fn relay_at(host: usize) -> Result<Option<String>> {
    let routez = http::get(host, "/routez").await.context("no answer")?.body;
    let mut routes = routez["routes"].as_array().into_iter().flatten();
    let route = routes.find(|route| route["remote_name"] == name_of(1 - host).as_str()).context("no link")?;
    Ok(route["relay"].as_str().map(str::to_owned))
}

/// Publishes a number every 2 ms for this long. All must arrive, in order.
async fn all_arrive(world: &World, publisher: &Connection, inbox: &mut Inbox, ms: u64) -> Result<()> {
    for number in 0..ms / 2 {
        publisher.publish(&inbox.subject, None, &[], number.to_string().as_bytes());
        world.run_for(2).await?;
    }
    for number in 0..ms / 2 {
        let payload = inbox.next(QUIET_MS).await.map(|message| message.payload);
        ensure!(payload == Some(number.to_string().into()), "{payload:?} has arrived in place of {number}");
    }
    Ok(())
}

#[test]
fn core_messages_cross_a_cut_link_and_none_is_lost_when_it_heals() {
    each(3, pairs(CUTS, ["", "workers"]).step_by(3), async |world, (how, queue)| {
        settled(world, 1).await?;
        let (publisher, subscriber) = (connect(world, 0).await?, connect(world, 1).await?);
        let mut inbox = subscriber.subscribe_to("news", queue);
        cut(world, how);
        world.run_for(RELAYED_MS).await?;
        all_arrive(world, &publisher, &mut inbox, 500).await?;
        let relays = [relay_at(0).await?, relay_at(1).await?];
        ensure!(relays.contains(&Some(name_of(2).to_string())), "{relays:?}");
        world.heal();
        all_arrive(world, &publisher, &mut inbox, RETURNED_MS).await?;
        ensure!([relay_at(0).await?, relay_at(1).await?] == [None, None]);
        world.crash(2, Crash::Kill);
        all_arrive(world, &publisher, &mut inbox, 500).await?;
        world.start_all();
        Ok(())
    });
}

#[test]
fn an_r1_stream_serves_its_publishers_across_a_cut_link() {
    each(3, CUTS, async |world, how| {
        let stream = settled(world, 1).await?;
        let load = SteadyLoad::through(&stream, 1).await?;
        load.start();
        cut(world, how);
        world.run_for(3_000).await?;
        let outcome = load.stop().await?;
        // Only those that were sent into the cut link have an unknown outcome.
        ensure!(outcome.longest_gap_ms <= RELAYED_MS && outcome.unanswered == 0 && outcome.errors <= 25, "{outcome:?}");
        let load = SteadyLoad::through(&stream, 1).await?;
        load.start();
        world.heal();
        world.run_for(RETURNED_MS).await?;
        let outcome = load.stop().await?;
        ensure!(outcome.longest_gap_ms < 200 && (outcome.errors, outcome.unanswered) == (0, 0), "{outcome:?}");
        Ok(())
    });
}

#[test]
fn requests_wait_until_the_way_back_is_relayed_too_also_in_a_second_cut() {
    each(3, 0..6, async |world, _| {
        let stream = settled(world, 1).await?;
        for _ in 0..2 {
            let load = SteadyLoad::through(&stream, 1).await?;
            cut(world, Cut::BothWays);
            world.run_for(650).await?;
            load.start();
            world.run_for(RELAYED_MS).await?;
            let outcome = load.stop().await?;
            ensure!((outcome.errors, outcome.unanswered) == (0, 0), "{outcome:?}");
            world.heal();
            world.run_for(2 * RETURNED_MS + random::below(100)).await?;
        }
        Ok(())
    });
}

#[test]
fn no_node_is_safe_to_restart_while_a_link_is_relayed() {
    each(3, [Cut::BothWays], async |world, how| {
        settled(world, 3).await?;
        let check =
            async |host| Ok::<_, anyhow::Error>(http::get(host, "/v1/restart-check").await.context("no answer")?.body);
        cut(world, how);
        world.run_for(3_000).await?;
        for (host, why) in
            [(0, "reached only through n2"), (1, "reached only through n2"), (2, "only through this node")]
        {
            let check = check(host).await?;
            ensure!(check["safe"] == false && check["blocked"].to_string().contains(why), "n{host}: {check}");
        }
        world.heal();
        world.run_for(2 * RETURNED_MS).await?;
        ensure!(check(2).await?["safe"] == true);
        Ok(())
    });
}

#[test]
fn a_pull_of_an_r1_stream_continues_after_its_node_has_crashed() {
    each(3, [500, 8_000], async |world, down_ms| {
        let stream = settled(world, 1).await?;
        let mut puller = Puller::new(&stream, 1, "W", json!({"durable_name": "W", "ack_policy": "explicit"})).await?;
        puller.pull(2);
        publish(&stream, 1).await?;
        puller.expect(&[Got::Delivery(1, 1)]).await?;
        world.crash(0, Crash::Kill);
        world.run_for(down_ms).await?;
        world.start(0);
        world.until_healthy(RECOVERED_MS).await?;
        publish(&stream, 2).await?;
        world.run_for(RELAYED_MS).await?;
        puller.expect(&[Got::Delivery(2, 2)]).await
    });
}

#[test]
fn pulls_and_gets_of_an_r1_stream_that_were_sent_into_a_cut_link_are_answered() {
    each(3, CUTS, async |world, how| {
        let stream = settled(world, 1).await?;
        stream.update(|config| config.allow_direct = true).await?;
        let config = json!({"ack_policy": "explicit", "ack_wait": 30_000 * MS});
        let mut early = Puller::new(&stream, 1, "early", config.clone()).await?;
        let mut late = Puller::new(&stream, 1, "late", config).await?;
        early.pull(2);
        publish(&stream, 1).await?;
        early.expect(&[Got::Delivery(1, 1)]).await?;
        late.pull(1);
        late.expect(&[Got::Delivery(1, 1)]).await?;
        cut(world, how);
        late.pull(1);
        let (get, began) = (format!("$JS.API.DIRECT.GET.{}", stream.name), world.now_ms());
        let got = late.connection.request(&get, &[], br#"{"seq":1}"#).await.context("the get has no answer")?;
        ensure!(got.header("Nats-Sequence") == Some("1") && world.now_ms() - began <= RELAYED_MS, "{got:?}");
        world.run_for(500).await?;
        publish(&stream, 2).await?;
        for puller in [&mut early, &mut late] {
            puller.expect(&[Got::Delivery(2, 2)]).await?;
        }
        world.heal();
        Ok(())
    });
}

#[test]
fn a_replica_gets_its_snapshot_and_forms_a_quorum_across_a_cut_link() {
    let settings = || Settings { log_entries_to_keep: 1, ..Settings::quiet(3) };
    each_with(settings, [Cut::BothWays], async |world, how| {
        let stream = settled(world, 2).await?;
        stream.start_publisher(100);
        cut(world, how);
        world.run_for(RELAYED_MS).await?;
        stream.until_progress(RESUMED_MS).await?;
        let moved = Stream::create(world, config(ALWAYS), [0]).await?;
        publish(&moved, 20).await?;
        moved.resize(3).await?;
        let has_all = || moved.replica(1).is_some_and(|replica| replica.read(|view| view.state.last_seq().get()) == 20);
        world.until(REJOINED_MS, "the new replica has every message", has_all).await?;
        world.heal();
        Ok(())
    });
}

#[test]
fn a_node_that_starts_during_a_cut_is_relayed_and_a_failed_relay_is_replaced() {
    each(4, [false, true], async |world, is_paused| {
        settled(world, 1).await?;
        cut(world, Cut::BothWays);
        crash_and_restart(world, 0, Crash::Kill).await?;
        world.run_for(3_000).await?;
        let (publisher, subscriber) = (connect(world, 0).await?, connect(world, 1).await?);
        let mut inbox = subscriber.subscribe_to("news", "");
        world.run_for(QUIET_MS).await?;
        all_arrive(world, &publisher, &mut inbox, 100).await?;
        let relay = if relay_at(0).await?.context("it is direct")? == name_of(2).as_str() { 2 } else { 3 };
        match is_paused {
            true => world.node(relay).context("it runs")?.process.pause(),
            false => world.crash(relay, Crash::Kill),
        }
        world.run_for(RELAYED_MS).await?;
        all_arrive(world, &publisher, &mut inbox, 100).await?;
        world.heal();
        world.start_all();
        Ok(())
    });
}

#[test]
fn a_short_cut_or_a_paused_peer_costs_no_core_message() {
    each(3, [false, true], async |world, is_paused| {
        settled(world, 1).await?;
        let (publisher, subscriber) = (connect(world, 0).await?, connect(world, 1).await?);
        let mut inbox = subscriber.subscribe_to("news", "");
        world.run_for(QUIET_MS).await?;
        match is_paused {
            true => world.node(1).context("it runs")?.process.pause(),
            false => cut(world, Cut::BothWays),
        }
        let heal = async {
            world.run_for(if is_paused { 2_000 } else { 550 }).await?;
            world.heal();
            Ok(())
        };
        futures::try_join!(heal, all_arrive(world, &publisher, &mut inbox, 3_000))?;
        Ok(())
    });
}

#[test]
fn a_node_below_format_level_5_is_not_asked_to_relay() {
    let settings = || Settings { format_level: FormatLevel::FOUR, unpinned_hosts: 2, ..Settings::quiet(3) };
    each_with(settings, [Cut::BothWays], async |world, how| {
        settled(world, 1).await?;
        cut(world, how);
        world.run_for(7_000).await?;
        ensure!(relay_at(0).await.is_err_and(|error| error.to_string() == "no link"));
        world.heal();
        Ok(())
    });
}
