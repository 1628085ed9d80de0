//! Corrupt files. Startup reads only the index of a full block, so corruption in it is found later, by a read or a
//! scrub.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use async_nats::jetstream::consumer::{DeliverPolicy, pull};
use futures::StreamExt as _;
use futures::future::try_join_all;
use headwater_audit::{Ledger, Verifier, Way};
use headwater_cluster_tests::{Cluster, Load, LoadOptions, api, noise};
use serde_json::json;

use crate::{RECOVERED, flip_bit, run};

/// Payload bytes of a message.
const SIZE: usize = 512 << 10;
/// A full block of 64 MiB and some of the next.
const MESSAGES: usize = 150;
/// A message in the middle of the first block.
const DAMAGED: u64 = 60;
/// Time for a corrupt replica to discard its files and refetch the stream.
const REPAIRED: Duration = Duration::from_secs(40);

async fn fill(cluster: &mut Cluster, stream: &str) -> anyhow::Result<()> {
    let context = cluster.jetstream().await?;
    for part in 0..MESSAGES / 10 {
        let sent = try_join_all((0..10).map(|n| {
            let seq = (part * 10 + n + 1) as u64;
            context.publish(format!("{stream}.x"), noise(seq, SIZE))
        }))
        .await?;
        try_join_all(sent.into_iter().map(IntoFuture::into_future)).await?;
    }
    Ok(())
}

/// Flips a byte in the payload of [`DAMAGED`] in the only full block that a node has.
fn flip(cluster: &Cluster, node: usize) -> anyhow::Result<()> {
    let streams = std::fs::read_dir(cluster.nodes()[node].store().join("streams"))?;
    let mut flipped = 0;
    for stream in streams {
        let block = stream?.path().join("blocks/0000000001.blk");
        if block.exists() && block.with_extension("idx").exists() {
            flip_bit(&block, DAMAGED * SIZE as u64 - SIZE as u64 / 2)?;
            flipped += 1;
        }
    }
    ensure!(flipped == 1, "{flipped} full blocks with an index");
    Ok(())
}

/// Waits until the replica has rejoined as a new member and recovered.
async fn wait_repaired(cluster: &mut Cluster, node: usize, stream: &str) -> anyhow::Result<()> {
    cluster
        .until(REPAIRED, "the replica is repaired", async |cluster: &mut Cluster| {
            let recovery = cluster.recovery(node).await?;
            let group = recovery.stream(stream).context("not there")?;
            ensure!(cluster.nodes()[node].log_text().contains("rejoining as a new member"), "not fetched");
            ensure!(group.phase == "Recovered", "{}: {:?}", group.phase, group.phase_why);
            Ok(())
        })
        .await
}

/// Waits until the replica of an R1 stream reports `phase`.
async fn wait_phase(cluster: &mut Cluster, node: usize, stream: &str, phase: &str) -> anyhow::Result<()> {
    cluster
        .until(RECOVERED, &format!("{stream} is {phase}"), async |cluster: &mut Cluster| {
            let recovery = cluster.recovery(node).await?;
            let group = recovery.stream(stream).context("not there")?;
            ensure!(group.phase == phase, "{}: {:?}", group.phase, group.phase_why);
            Ok(())
        })
        .await
}

/// Waits until the full block has an index, which it gets once a checkpoint covers it.
async fn wait_indexed(cluster: &mut Cluster, node: usize) -> anyhow::Result<()> {
    cluster
        .until(RECOVERED, "the full block has an index", async |cluster: &mut Cluster| {
            let mut streams = std::fs::read_dir(cluster.nodes()[node].store().join("streams"))?;
            let has = streams.any(|s| s.is_ok_and(|s| s.path().join("blocks/0000000001.idx").exists()));
            ensure!(has, "none yet");
            Ok(())
        })
        .await
}

/// A leader that reads a corrupt block returns an error instead of wrong data, steps down, and is repaired from its
/// peers.
#[test]
fn a_leader_that_reads_a_corrupt_block_returns_an_error_and_is_repaired() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("FLIP", 3)).await?;
        fill(cluster, "FLIP").await?;
        cluster.wait_replicas("FLIP").await?;
        let bad = (cluster.leader_of("FLIP").await? + 1) % 3;
        wait_indexed(cluster, bad).await?;
        cluster.stop(bad)?;
        flip(cluster, bad)?;
        cluster.restart(bad)?;
        cluster.wait_recovered(bad, RECOVERED).await?;
        cluster.wait_replicas("FLIP").await?;
        cluster.lead("FLIP", bad).await?;
        let client = cluster.client(bad).await?;
        let answer = api(&client, "STREAM.MSG.GET.FLIP", &json!({ "seq": DAMAGED })).await?;
        ensure!(
            answer["error"]["err_code"] == 10051,
            "no corruption error: {}",
            answer.to_string().get(..300).unwrap_or_default()
        );
        let text = answer["error"]["description"].to_string();
        ensure!(text.contains("0000000001.blk is damaged at offset"), "{text}");
        wait_repaired(cluster, bad, "FLIP").await?;
        cluster.wait_replicas("FLIP").await?;
        cluster.lead("FLIP", bad).await?;
        let stream = cluster.jetstream().await?.get_stream("FLIP").await?;
        for seq in [1, DAMAGED, MESSAGES as u64] {
            let payload = stream.get_raw_message(seq).await?.payload;
            ensure!(payload == noise(seq, SIZE), "message {seq} differs");
        }
        Ok(())
    });
}

/// A scrub finds corruption that no client has read, and the replica is repaired from its peers.
#[test]
fn a_scrub_finds_a_corrupt_block_and_the_replica_is_repaired_long() {
    run(async |cluster| {
        cluster.set_env("HEADWATER_SCRUB_EVERY", "2s");
        cluster.set_env("HEADWATER_SCRUB_RATE", "100000000");
        cluster.create_stream(Cluster::stream_config("COLD", 3)).await?;
        fill(cluster, "COLD").await?;
        cluster.wait_replicas("COLD").await?;
        let bad = (cluster.leader_of("COLD").await? + 1) % 3;
        wait_indexed(cluster, bad).await?;
        cluster.stop(bad)?;
        flip(cluster, bad)?;
        cluster.restart(bad)?;
        wait_repaired(cluster, bad, "COLD").await?;
        ensure!(
            cluster.nodes()[bad].log_text().contains("0000000001.blk is damaged at offset"),
            "the offset is not logged"
        );
        cluster.wait_replicas("COLD").await?;
        cluster.lead("COLD", bad).await?;
        let stream = cluster.jetstream().await?.get_stream("COLD").await?;
        ensure!(stream.get_raw_message(DAMAGED).await?.payload == noise(DAMAGED, SIZE), "the message differs");
        Ok(())
    });
}

/// The same message is corrupt on the leader and on one follower. Both rejoin, one after the other, and copy the data
/// of the intact replica, never the corrupt block.
#[test]
fn two_corrupt_replicas_are_repaired_from_the_third() {
    run(async |cluster| {
        cluster.set_env("HEADWATER_SCRUB_EVERY", "2s");
        cluster.set_env("HEADWATER_SCRUB_RATE", "100000000");
        cluster.create_stream(Cluster::stream_config("TWO", 3)).await?;
        fill(cluster, "TWO").await?;
        cluster.wait_replicas("TWO").await?;
        let leader = cluster.leader_of("TWO").await?;
        let bad = [leader, (leader + 1) % 3];
        for node in bad {
            wait_indexed(cluster, node).await?;
        }
        for node in 0..3 {
            cluster.stop(node)?;
        }
        for node in bad {
            flip(cluster, node)?;
        }
        cluster.start_all().await?;
        for node in bad {
            wait_repaired(cluster, node, "TWO").await?;
        }
        cluster.wait_replicas("TWO").await?;
        for node in 0..3 {
            cluster.lead("TWO", node).await?;
            let stream = cluster.jetstream().await?.get_stream("TWO").await?;
            for seq in [1, DAMAGED, MESSAGES as u64] {
                let payload = stream.get_raw_message(seq).await?.payload;
                ensure!(payload == noise(seq, SIZE), "message {seq} differs at n{}", node + 1);
            }
        }
        Ok(())
    });
}

/// In an R1 stream, reading a corrupt message returns an error rather than "not found". The loss is reported, and all
/// other messages stay readable.
#[test]
fn a_corrupt_message_in_an_r1_stream_is_reported_and_the_rest_stays_readable() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("ONLY", 1)).await?;
        cluster.until(RECOVERED, "it is filled", async |cluster: &mut Cluster| fill(cluster, "ONLY").await).await?;
        let node = cluster.leader_of("ONLY").await?;
        wait_indexed(cluster, node).await?;
        cluster.stop(node)?;
        flip(cluster, node)?;
        cluster.restart(node)?;
        cluster.wait_recovered(node, RECOVERED).await?;
        let client = cluster.client(node).await?;
        let get = async |seq: u64| api(&client, "STREAM.MSG.GET.ONLY", &json!({ "seq": seq })).await;
        ensure!(get(DAMAGED - 2).await?["message"]["seq"] == DAMAGED - 2, "a neighbour is unreadable");
        ensure!(get(DAMAGED + 2).await?["message"]["seq"] == DAMAGED + 2, "a neighbour is unreadable");
        let answer = get(DAMAGED).await?;
        ensure!(answer["error"]["err_code"] == 10051, "{}", answer.to_string().get(..300).unwrap_or_default());
        let recovery = cluster.recovery(node).await?;
        let group = recovery.stream("ONLY").context("not there")?;
        let why = group.phase_why.clone().unwrap_or_default();
        ensure!(group.phase == "Damaged", "{}: {why}", group.phase);
        ensure!(why.contains("0000000001.blk is damaged at offset"), "{}: {why}", group.phase);
        let lost: u64 = group.losses.iter().filter(|loss| loss.kind == "damaged").map(|loss| loss.messages).sum();
        ensure!(lost > 0 && lost < MESSAGES as u64, "{:?}", group.losses);
        let context = cluster.jetstream().await?;
        let ack = context.publish("ONLY.x", "on".into()).await?.await?;
        ensure!(ack.sequence > MESSAGES as u64, "sequence {}", ack.sequence);
        let mut stream = context.get_stream("ONLY").await?;
        let config = pull::Config {
            durable_name: Some("C".into()),
            deliver_policy: DeliverPolicy::ByStartSequence { start_sequence: DAMAGED - 2 },
            ..pull::Config::default()
        };
        let mut consumer = stream.create_consumer(config).await?;
        let mut got = Vec::new();
        let mut messages = consumer.fetch().max_messages(4).expires(Duration::from_secs(5)).messages().await?;
        while let Some(message) = messages.next().await {
            let message = message.map_err(|e| anyhow!(e))?;
            got.push(message.info().map_err(|e| anyhow!(e))?.stream_sequence);
            message.ack().await.map_err(|e| anyhow!(e))?;
        }
        ensure!(
            got == [DAMAGED - 2, DAMAGED - 1, DAMAGED + 1, DAMAGED + 2],
            "{got:?}: the corrupt message must be skipped within the batch"
        );
        cluster
            .until(RECOVERED, "no ack is pending", async |_: &mut Cluster| {
                let pending = consumer.info().await?.num_ack_pending;
                ensure!(pending == 0, "{pending} pending");
                Ok(())
            })
            .await?;
        // Limits still apply to a stream with a corrupt message.
        let mut config = stream.info().await?.config.clone();
        config.max_messages = 60;
        context.update_stream(config).await?;
        let state = stream.info().await?.state.clone();
        ensure!(state.messages == 60 && state.first_sequence == MESSAGES as u64 + 1 - 59, "{state:?}");
        let recovery = cluster.recovery(node).await?;
        let group = recovery.stream("ONLY").context("not there")?;
        ensure!(group.phase == "Recovered", "it is still damaged");
        ensure!(
            group.losses.is_empty(),
            "the limit removed the corrupt message, but losses remain: {:?}",
            group.losses
        );
        cluster.kill9(node)?;
        cluster.restart(node)?;
        cluster.wait_recovered(node, RECOVERED).await?;
        let ack = context.publish("ONLY.x", "on".into()).await?.await?;
        ensure!(ack.sequence == MESSAGES as u64 + 2, "sequence {}", ack.sequence);
        Ok(())
    });
}

/// The newest block has no index. An R1 stream loses the corrupt message in it, and nothing else.
#[test]
fn corruption_in_the_newest_block_of_an_r1_stream_loses_only_that_message() {
    corrupt_message_in_the_newest_block(7);
}

/// This loss moves the stream's first sequence, which must not count as a purge.
#[test]
fn loss_of_the_oldest_message_is_reported() {
    corrupt_message_in_the_newest_block(1);
}

fn corrupt_message_in_the_newest_block(digit: u64) {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("NEWEST", 1)).await?;
        let context = cluster.jetstream().await?;
        let publish = async |n: u64| anyhow::Ok(context.publish("NEWEST.x", n.to_string().into()).await?.await?);
        cluster.until(RECOVERED, "the first is stored", async |_: &mut Cluster| publish(1).await).await?;
        let first = cluster.stream_info("NEWEST").await?.state.last_sequence;
        for n in 2..=20 {
            publish(n).await?;
        }
        let node = cluster.leader_of("NEWEST").await?;
        // A clean stop writes a checkpoint.
        cluster.stop(node)?;
        let streams = std::fs::read_dir(cluster.nodes()[node].store().join("streams"))?;
        let blocks: Vec<_> = streams
            .filter_map(|stream| Some(stream.ok()?.path().join("blocks/0000000001.blk")))
            .filter(|block| block.exists())
            .collect();
        let [block] = &blocks[..] else { anyhow::bail!("{blocks:?}") };
        let bytes = std::fs::read(block)?;
        let stored = format!("NEWEST.x{digit}");
        let at = bytes.windows(9).position(|w| w == stored.as_bytes()).context("the message is there")?;
        std::fs::File::options().write(true).open(block)?.write_all_at(b"x", at as u64 + 8)?;
        cluster.restart(node)?;
        wait_phase(cluster, node, "NEWEST", "Damaged").await?;
        let ack = cluster.until(RECOVERED, "it takes messages", async |_: &mut Cluster| publish(21).await).await?;
        ensure!(ack.sequence > first + 19, "sequence {}", ack.sequence);
        let stream = context.get_stream("NEWEST").await?;
        let mut left = Vec::new();
        for seq in first..first + 20 {
            if let Ok(message) = stream.get_raw_message(seq).await {
                left.push(String::from_utf8_lossy(&message.payload).into_owned());
            }
        }
        ensure!(left.len() == 19 && !left.contains(&digit.to_string()), "{left:?} remain");
        let recovery = cluster.recovery(node).await?;
        let why = recovery.stream("NEWEST").context("not there")?.phase_why.clone().unwrap_or_default();
        ensure!(why.contains("0000000001.blk is damaged at offset"), "{why}");
        // Later boots find no corruption, but keep reporting the loss until an administrator accepts it.
        let losses = async |cluster: &Cluster| {
            let recovery = cluster.recovery(node).await?;
            anyhow::Ok(recovery.stream("NEWEST").context("not there")?.losses.clone())
        };
        for is_accepted in [false, true] {
            for kills in [false, true] {
                if kills {
                    cluster.kill9(node)?
                } else {
                    cluster.stop(node)?
                }
                cluster.restart(node)?;
                wait_phase(cluster, node, "NEWEST", if is_accepted { "Recovered" } else { "Damaged" }).await?;
                let known = losses(cluster).await?;
                let expected = usize::from(!is_accepted);
                ensure!(known.len() == expected, "accepted {is_accepted}: {known:?}");
                if let Some(loss) = known.first() {
                    let place = loss.why.contains("0000000001.blk is damaged at offset");
                    ensure!(loss.first_seq == first + digit - 1 && loss.messages == 1 && place, "{loss:?}");
                }
            }
            let url = format!("{}/v1/streams/$G/NEWEST/losses", cluster.nodes()[node].http());
            let answer = reqwest::Client::new().delete(url).send().await?;
            ensure!(answer.status().is_success(), "{}", answer.status());
        }
        Ok(())
    });
}

/// Every file of a node's store except those that hold no live data.
fn store_files(dir: &Path, out: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    for entry in std::fs::read_dir(dir).with_context(|| dir.display().to_string())? {
        let path = entry?.path();
        if path.to_string_lossy().contains(".corrupt-") || path.ends_with("wal-truncated") {
            continue;
        }
        if path.is_dir() {
            store_files(&path, out)?;
        } else if path.metadata()?.len() > 0
            && !path.ends_with("lock")
            && path.extension().is_none_or(|ext| ext != "spare" && ext != "tmp")
        {
            out.push(path);
        }
    }
    Ok(())
}

/// The kind of a file: its path without digits.
fn kind(store: &Path, file: &Path) -> String {
    let relative = file.strip_prefix(store).unwrap_or(file).to_string_lossy();
    relative.chars().filter(|c| !c.is_ascii_digit()).collect()
}

/// The kinds of file that the simulator damages.
const SIMULATED: [&str; 4] =
    ["replicas/.replica", "streams//checkpoint", "streams//blocks/.blk", "streams//blocks/.idx"];

/// What happens to a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Damage {
    Flip,
    Truncate,
}

impl Damage {
    fn apply(self, path: &Path) -> anyhow::Result<()> {
        let file = std::fs::File::options().read(true).write(true).open(path)?;
        // Only the start of a preallocated WAL segment is sure to hold data.
        let at = if path.extension().is_some_and(|ext| ext == "wal") { 70 } else { file.metadata()?.len() / 2 };
        match self {
            Damage::Truncate => Ok(file.set_len(at)?),
            Damage::Flip => flip_bit(path, at),
        }
    }
}

/// Each kind of file has a bit flipped, and is truncated, while its node is down. The node either repairs itself from
/// its peers, or refuses to start and logs the file, the offset, and what it expected and found. It then starts once
/// the file is restored. Nothing is lost, and no wrong data is served.
#[test]
fn each_kind_of_file_is_repaired_or_named_when_corrupt() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("KINDS", 3)).await?;
        fill(cluster, "KINDS").await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "KINDS", &ledger, LoadOptions::on("KINDS").rate(20.0)).await?;
        let bad = (cluster.leader_of("KINDS").await? + 1) % 3;
        wait_indexed(cluster, bad).await?;
        let store = cluster.nodes()[bad].store();
        let (mut tried, mut repaired, mut refused) = (BTreeSet::new(), 0, 0);
        loop {
            cluster.stop(bad)?;
            let mut files = Vec::new();
            store_files(&store, &mut files)?;
            files.sort();
            // Takes the newest file of each kind. For the WAL, that is the active segment.
            let both = files
                .into_iter()
                .rev()
                .filter(|file| !SIMULATED.contains(&&*kind(&store, file)))
                .flat_map(|file| [Damage::Flip, Damage::Truncate].map(|how| (file.clone(), how)));
            let next = both.into_iter().find(|(file, how)| !tried.contains(&(kind(&store, file), *how)));
            let Some((path, how)) = next else { break };
            tried.insert((kind(&store, &path), how));
            let whole = std::fs::read(&path)?;
            how.apply(&path)?;
            let what = path.display().to_string();
            cluster.restart(bad)?;
            let back = cluster
                .until(REPAIRED, &format!("n{} repairs {what}, or exits", bad + 1), async |cluster: &mut Cluster| {
                    if cluster.check_alive().is_err() {
                        return Ok(false);
                    }
                    ensure!(cluster.recovery(bad).await?.is_recovered(), "not yet");
                    Ok(true)
                })
                .await
                .with_context(|| format!("{how:?}"))?;
            if back {
                repaired += 1;
                continue;
            }
            refused += 1;
            let log = cluster.nodes()[bad].log_tail();
            let said = log.lines().any(|line| {
                line.split_once(&format!("{what} is damaged at offset ")).is_some_and(|(_, where_and_what)| {
                    where_and_what.contains(": expected ") && where_and_what.contains(", found ")
                })
            });
            ensure!(said, "{what} is damaged ({how:?}), but that is not logged:\n{log}");
            let file = std::fs::File::options().write(true).open(&path)?;
            file.set_len(whole.len() as u64)?;
            file.write_all_at(&whole, 0)?;
            drop(file);
            cluster.restart(bad)?;
            cluster.wait_recovered(bad, REPAIRED).await.with_context(|| format!("with {what} restored"))?;
        }
        cluster.restart(bad)?;
        cluster.wait_recovered(bad, REPAIRED).await?;
        let _shown_or_not = writeln!(std::io::stderr(), "{repaired} repaired, {refused} refused of {tried:?}");
        ensure!(tried.len() >= 8 && repaired > 0, "{repaired} repaired, {refused} refused of {tried:?}");
        load.finish().await?;
        cluster.wait_replicas("KINDS").await?;
        // Each node answers from its own replica. The other read methods would send more large messages at once than
        // the client can buffer.
        cluster.audit_with(Verifier::new().ways(&[Way::DirectBatch]), "KINDS", &ledger).await?;
        Ok(())
    });
}
