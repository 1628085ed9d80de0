//! Clients read and remove messages that have left the in-memory indexes.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use headwater_core::ids::StreamSeq;
use headwater_core::stream::{Command, DeleteMessage, Purge};
use headwater_storage::checkpoint::Checkpoint;

use super::*;
use crate::client::TIMEOUT_MS;
use crate::disk::store_path;
use crate::stream::ALWAYS;

/// A stream that nobody reads for this long has emptied its caches.
const IDLE_MS: u64 = 40_000;

/// The subject of each message that was published, without the stream's name.
type Published = BTreeMap<u64, &'static str>;

/// A stream of more than two groups of blocks. Only its first messages have the subject `b.0`.
async fn filled(world: &Arc<World>, replicas: usize) -> Result<(Arc<Stream>, Published)> {
    let mut config = config(ALWAYS);
    (config.allow_direct, config.duplicate_window) = (true, 1_000_000_000);
    let stream = Stream::create(world, config, 0..replicas).await?;
    world.until_healthy(RECOVERED_MS).await?;
    let mut published = Published::new();
    for n in 0..240 {
        let subject = if n % 20 == 1 && n < 100 { "b.0" } else { ["a.0", "a.1", "c.0"][n % 3] };
        published.insert(stream.publish_now(subject, 2000).await?, subject);
        if n % 40 == 39 {
            world.run_for(2000).await?;
            for (_, replica) in stream.replicas() {
                replica.persist_all().await;
            }
        }
    }
    until_cold(&stream).await?;
    Ok((stream, published))
}

async fn until_cold(stream: &Stream) -> Result<()> {
    let is_cold =
        |replica: headwater_replica::Replica| replica.read(|view| view.state.cold_end()) > Some(StreamSeq::new(150));
    stream.world.until(RECOVERED_MS, "most messages are cold", || stream.replicas().all(|(_, r)| is_cold(r))).await
}

/// The sequences of a direct get of several messages, and the count of the rest.
async fn get_all(stream: &Stream, request: serde_json::Value) -> Result<(Vec<u64>, u64)> {
    let connection = stream.connection().await;
    let (mut inbox, mut seqs) = (connection.inbox(), Vec::new());
    let subject = format!("$JS.API.DIRECT.GET.{}", stream.name);
    connection.publish(&subject, Some(&inbox.subject), &[], request.to_string().as_bytes());
    loop {
        let message = inbox.next(TIMEOUT_MS).await.with_context(|| format!("{request} has no answer"))?;
        let number = |name| message.header(name).and_then(|value| value.parse().ok());
        match message.status() {
            None => seqs.push(number("Nats-Sequence").context("a message has a sequence")?),
            Some(_) => return Ok((seqs, number("Nats-Num-Pending").unwrap_or(0))),
        }
    }
}

async fn check_gets(stream: &Stream, published: &Published) -> Result<()> {
    let live: Published = {
        let audit = stream.audit.lock();
        published.iter().filter(|(seq, _)| audit.ledger.live().contains(seq)).map(|(seq, to)| (*seq, *to)).collect()
    };
    for (filter, prefix, from, batch) in [("a.*", "a.", 1, 500), ("a.1", "a.1", 70, 40), ("b.0", "b.0", 3, 9)] {
        let mut expected: Vec<u64> =
            live.range(from..).filter(|(_, subject)| subject.starts_with(prefix)).map(|(seq, _)| *seq).collect();
        let rest = expected.split_off(expected.len().min(batch)).len() as u64;
        let request = json!({"seq": from, "next_by_subj": format!("{}.{filter}", stream.name), "batch": batch});
        let found = get_all(stream, request).await?;
        ensure!(found == (expected, rest), "{filter} from {from}: {found:?}");
    }
    let lasts: BTreeMap<&str, u64> = live.range(..=90).map(|(seq, subject)| (*subject, *seq)).collect();
    let mut lasts = Vec::from_iter(lasts.into_values());
    lasts.sort_unstable();
    let found = get_all(stream, json!({"multi_last": [format!("{}.>", stream.name)], "up_to_seq": 90})).await?;
    ensure!(found.0 == lasts, "the last of each subject: {found:?}");
    Ok(())
}

#[test]
fn cold_messages_are_found_removed_and_delivered_across_crashes_and_a_resize() {
    each(3, pairs([1, 3], [Crash::Kill, Crash::Power]), async |world, (replicas, how)| {
        let (stream, published) = filled(world, replicas).await?;
        check_gets(&stream, &published).await?;
        let (newest_rare, _) = published.iter().rfind(|(_, subject)| **subject == "b.0").context("there is one")?;
        let erasure = DeleteMessage { seq: StreamSeq::new(*newest_rare), erase: true };
        let purge = Purge { filter: Some(format!("{}.a.1", stream.name)), keep: Some(60), ..Purge::default() };
        ensure!(stream.remove(Command::DeleteMessage(erasure)).await && stream.remove(Command::Purge(purge)).await);
        check_gets(&stream, &published).await?;

        stream.start_consumer("b");
        stream.start_consumer("ab");
        world.run_for(700).await?;
        world.crash_all(how);
        world.start_all();
        // After a power loss, the client's old connections stay silent for a while before they close.
        for host in 0..3 {
            while let Some(old) = stream.client.to(host).await
                && old.api("INFO", &serde_json::Value::Null).await.is_none()
            {
                world.run_for(50).await?;
            }
        }
        world.until_healthy(REJOINED_MS).await?;
        until_cold(&stream).await?;
        check_gets(&stream, &published).await?;

        stream.resize(4 - replicas).await?;
        world.until_healthy(REJOINED_MS).await?;
        until_cold(&stream).await?;
        check_gets(&stream, &published).await
    });
}

/// Makes the device fail to read the third block and its index, or ends that.
fn fail_reads(stream: &Stream, fails: bool) -> Result<()> {
    let (disk, dir) = (stream.world.host(0).disk.clone(), store_path(&format!("streams/{}", stream.id)));
    let block = dir.join(Checkpoint::load(&disk, &dir)?.context("no checkpoint")?.blocks[2].block.file_name());
    for path in [block.with_extension("idx"), block] {
        disk.fail_reads(&path, 0..if fails { u64::MAX } else { 0 });
    }
    stream.world.witness.on_corrupted(0, stream.id);
    Ok(())
}

/// The sequences that a `no_wait` pull gets, and its status.
async fn pull_now(stream: &Stream, consumer: &str) -> Result<(Vec<u64>, u16)> {
    let (connection, mut seqs) = (stream.leader_connection().await?, Vec::new());
    let (mut inbox, subject) =
        (connection.subscribe(), format!("$JS.API.CONSUMER.MSG.NEXT.{}.{consumer}", stream.name));
    connection.publish(&subject, Some(&inbox.subject), &[], br#"{"batch": 500, "no_wait": true}"#);
    loop {
        let message = inbox.next(TIMEOUT_MS).await.with_context(|| format!("{consumer} sends no status"))?;
        match message.status() {
            Some(status) => return Ok((seqs, status)),
            None => seqs.push(message.delivery().context("it is a delivery")?.0),
        }
    }
}

/// Consumer `first` needs the block only to find its messages, and `later` also to count them.
#[test]
fn a_search_that_meets_an_unreadable_block_and_index_is_answered_and_skips_nothing() {
    each(1, [()], async |world, ()| {
        let (stream, published) = filled(world, 1).await?;
        let (name, filter) = (&stream.name, format!("{}.a.1", stream.name));
        let starts = [("first", 1), ("later", 12)];
        for (consumer, start) in starts {
            let config = json!({"durable_name": consumer, "ack_policy": "none", "filter_subject": filter,
                "deliver_policy": "by_start_sequence", "opt_start_seq": start});
            stream.put_consumer(&config).await?;
        }
        stream.replica(0).context("it runs")?.persist_all().await;
        crash_and_restart(world, 0, Crash::Kill).await?;
        world.until_healthy(REJOINED_MS).await?;
        world.run_for(IDLE_MS).await?;
        fail_reads(&stream, true)?;

        let mut delivered = Vec::new();
        for (consumer, _) in starts {
            let (seqs, status) = pull_now(&stream, consumer).await?;
            ensure!(status == 408, "{consumer} got {seqs:?} and {status}");
            delivered.push(seqs);
        }
        let connection = stream.leader_connection().await?;
        let info = connection.api(&format!("CONSUMER.INFO.{name}.later"), &serde_json::Value::Null).await;
        ensure!(info.as_ref().is_some_and(|info| info["num_pending"] == 240 - 11), "{info:?}");
        let next = json!({"seq": 12, "next_by_subj": filter});
        let answer = connection.api(&format!("STREAM.MSG.GET.{name}"), &next).await.context("a get has no answer")?;
        ensure!(answer["error"]["description"].as_str().is_some_and(|why| why.contains(".blk")), "{answer}");
        let answer = connection.request(&format!("$JS.API.DIRECT.GET.{name}"), &[], next.to_string().as_bytes()).await;
        ensure!(answer.as_ref().and_then(|answer| answer.status()) == Some(500), "{answer:?}");

        fail_reads(&stream, false)?;
        world.run_for(3000).await?;
        for ((consumer, start), mut seqs) in starts.into_iter().zip(delivered) {
            seqs.extend(pull_now(&stream, consumer).await?.0);
            let expected = published.range(start..).filter(|(_, subject)| **subject == "a.1").map(|(seq, _)| *seq);
            ensure!(seqs.iter().copied().eq(expected), "{consumer} got {seqs:?}");
        }
        // The audit does not know these consumers.
        stream.client.api_until_done(&format!("STREAM.DELETE.{name}"), &serde_json::Value::Null).await.map(drop)
    });
}

#[test]
fn a_limit_per_subject_is_enforced_on_cold_messages_although_the_nodes_crash_meanwhile() {
    each(3, [0, 5, 20], async |world, delay_ms| {
        let (stream, published) = filled(world, 3).await?;
        let crash = async {
            world.run_for(delay_ms).await?;
            crash_and_restart(world, stream.leader()?, Crash::Kill).await
        };
        tokio::try_join!(stream.update(|config| config.max_msgs_per_subject = 60), crash)?;
        world.until_healthy(REJOINED_MS).await?;
        let is_trimmed = |replica: headwater_replica::Replica| {
            replica.read(|view| (view.state.cold_end(), view.state.messages())) == (None, 3 * 60 + 5)
        };
        world.until(RESUMED_MS, "the limit is enforced", || stream.replicas().all(|(_, r)| is_trimmed(r))).await?;
        check_gets(&stream, &published).await
    });
}
