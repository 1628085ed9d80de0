//! A restore that has reported success is durable.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use headwater_protocol::api::stream_config::StreamConfig;
use serde_json::Value;

use super::*;
use crate::client::{Client, TIMEOUT_MS};
use crate::disk::{Effect, Op, Rule};
use crate::invariants::RESTORED;
use crate::stream::{ALWAYS, NO_WAIT};

struct Backup {
    description: Value,
    chunks: Vec<Bytes>,
}

fn payloads() -> Vec<String> {
    (0..5).map(|n| n.to_string().repeat(900)).collect()
}

/// Fills a stream, does what `nats stream backup` does, and deletes the stream.
async fn backup_of_deleted(world: &Arc<World>, num_replicas: i64, mode: Mode) -> Result<Backup> {
    let (name, subjects) = (RESTORED.to_owned(), vec!["restored".to_owned()]);
    let config = StreamConfig { name, subjects, num_replicas, ..config(mode) };
    let stream = Stream::create_by_api(world, &config).await?;
    for payload in payloads() {
        stream.store_now("restored", &payload).await?;
    }
    let connection = stream.leader_connection().await?;
    let (mut inbox, mut chunks) = (connection.subscribe(), Vec::new());
    let request = json!({"deliver_subject": inbox.subject});
    let answer = connection.api(&format!("STREAM.SNAPSHOT.{RESTORED}"), &request).await.context("no answer")?;
    ensure!(answer["error"].is_null(), "{answer}");
    loop {
        let chunk = inbox.next(TIMEOUT_MS).await.context("the backup stalls")?;
        let Some(ack) = &chunk.reply else {
            ensure!(chunk.status() == Some(204), "{chunk:?}");
            break;
        };
        connection.publish(ack, None, &[], &[]);
        chunks.push(chunk.payload);
    }
    stream.client.api_until_done(&format!("STREAM.DELETE.{RESTORED}"), &Value::Null).await?;
    // The removal of its files syncs directories that a restore uses too.
    world.run_for(RECOVERED_MS).await?;
    Ok(Backup { description: json!({"config": answer["config"], "state": answer["state"]}), chunks })
}

/// What `nats stream restore` does.
async fn restore(world: &Arc<World>, Backup { description, chunks }: &Backup) -> Result<()> {
    let client = Client::new(world);
    let connection = client.any().await;
    let answer = connection.api(&format!("STREAM.RESTORE.{RESTORED}"), description).await.context("no answer")?;
    let subject = answer["deliver_subject"].as_str().with_context(|| answer.to_string())?;
    for chunk in chunks {
        let answer = connection.request(subject, &[], chunk).await.context("the restore stalls")?;
        ensure!(answer.payload.is_empty(), "{answer:?}");
    }
    let mut inbox = connection.inbox();
    connection.publish(subject, Some(&inbox.subject), &[], &[]);
    let answer = inbox.next(REJOINED_MS).await.and_then(|answer| answer.json()).context("the restore does not end")?;
    ensure!(answer["error"].is_null(), "{answer}");
    Ok(())
}

async fn cut_power(world: &Arc<World>) -> Result<()> {
    world.hosts().for_each(|host| world.crash_losing_all_unsynced(host));
    world.bootstrap().await?;
    world.until_healthy(REJOINED_MS).await
}

async fn check_whole(stream: &Stream) -> Result<()> {
    let found = stream.read_all().await?;
    ensure!(found.iter().map(|message| &message.payload).eq(&payloads()), "it holds {found:?}");
    Ok(())
}

#[test]
fn a_restore_that_has_reported_success_survives_a_power_cut() {
    each(3, [(1, ALWAYS), (1, NO_WAIT), (3, ALWAYS), (3, NO_WAIT)], async |world, (replicas, mode)| {
        let backup = backup_of_deleted(world, replicas, mode).await?;
        restore(world, &backup).await?;
        cut_power(world).await?;
        let stream = world.stream_named(RESTORED).context("the stream is gone")?;
        check_whole(&stream).await
    });
}

/// The catalog has the stream before a replica opens, and so syncs, its files.
#[test]
fn a_power_cut_at_any_directory_fsync_of_a_restore_leaves_the_whole_stream_or_none() {
    let has_cut_after_commit = AtomicBool::new(false);
    each(1, 0..7, async |world, passed| {
        let backup = backup_of_deleted(world, 1, ALWAYS).await?;
        world.set_rule(0, Some(Rule(Op::SyncDir, "streams", Effect::KillAfter(passed))));
        let is_reported = restore(world, &backup).await.is_ok();
        cut_power(world).await?;
        let Some(stream) = world.stream_named(RESTORED) else {
            ensure!(!is_reported, "the stream is gone");
            return Ok(());
        };
        has_cut_after_commit.fetch_or(!is_reported, Ordering::Relaxed);
        check_whole(&stream).await
    });
    assert!(has_cut_after_commit.into_inner());
}
