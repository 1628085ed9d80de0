//! A message that is deleted with erase leaves every file of every node.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use headwater_cluster_tests::{Cluster, api};
use serde_json::json;

use crate::run;

/// The time that `docs/security.md` states.
const ERASED: Duration = Duration::from_secs(120);
const RECOVERED: Duration = Duration::from_secs(60);
const SECRET: &str = "card-4111-secret";
const SECRET_SEQ: u64 = 20;
const MESSAGES: u64 = 40;

fn files_with(text: &str, store: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let found = Command::new("grep").args(["-rlF", text]).arg(store).output()?;
    ensure!(found.stderr.is_empty(), "{}", String::from_utf8_lossy(&found.stderr));
    Ok(String::from_utf8(found.stdout)?.lines().map(PathBuf::from).collect())
}

fn text(seq: u64) -> String {
    if seq == SECRET_SEQ { SECRET.to_owned() } else { format!("kept-{seq}") }
}

/// The secret is in one message's subject and payload.
async fn fill(cluster: &mut Cluster, stream: &str, replicas: usize) -> anyhow::Result<()> {
    cluster.create_stream(Cluster::stream_config(stream, replicas)).await?;
    let jetstream = cluster.jetstream().await?;
    for seq in 1..=MESSAGES {
        jetstream.publish(format!("{stream}.{}", text(seq)), text(seq).into()).await?.await?;
    }
    let is_stored = async |cluster: &mut Cluster| {
        let holds =
            |node: &usize| files_with(SECRET, &cluster.nodes()[*node].store()).is_ok_and(|files| !files.is_empty());
        ensure!((0..cluster.nodes().len()).filter(holds).count() == replicas, "not yet");
        Ok(())
    };
    cluster.until(RECOVERED, "every replica has the secret", is_stored).await
}

async fn erase(cluster: &mut Cluster, stream: &str) -> anyhow::Result<()> {
    let leader = cluster.leader_of(stream).await?;
    let subject = format!("STREAM.MSG.DELETE.{stream}");
    let answer = api(&cluster.client(leader).await?, &subject, &json!({ "seq": SECRET_SEQ })).await?;
    ensure!(answer["success"] == true, "{answer}");
    Ok(())
}

async fn until_erased(cluster: &mut Cluster, nodes: &[usize]) -> anyhow::Result<()> {
    let is_erased = async |cluster: &mut Cluster| {
        tokio::time::sleep(Duration::from_millis(500)).await;
        for node in nodes.iter().map(|node| &cluster.nodes()[*node]) {
            let metrics = reqwest::get(format!("{}/metrics", node.http())).await?.text().await?;
            for gauge in ["wal_erasing", "erasing_replicas"] {
                ensure!(metrics.contains(&format!("\nheadwater_{gauge} 0\n")), "{}: {gauge}", node.name());
            }
            let files = files_with(SECRET, &node.store())?;
            ensure!(files.is_empty(), "{files:?}");
        }
        Ok(())
    };
    cluster.until(ERASED, "the secret is gone", is_erased).await
}

async fn crash(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.kill_all()?;
    cluster.start_all().await?;
    cluster.wait_all_recovered(RECOVERED).await
}

async fn check_the_rest(cluster: &mut Cluster, stream: &str) -> anyhow::Result<()> {
    ensure!(cluster.stream_info(stream).await?.state.messages == MESSAGES - 1);
    let stream = cluster.jetstream().await?.get_stream(stream).await?;
    for seq in (1..=MESSAGES).filter(|seq| *seq != SECRET_SEQ) {
        ensure!(stream.get_raw_message(seq).await?.payload == text(seq), "message {seq}");
    }
    Ok(())
}

#[test]
fn an_erased_message_leaves_every_replica_including_one_that_was_down() {
    run(async |cluster| {
        fill(cluster, "S", 3).await?;
        let leader = cluster.leader_of("S").await?;
        let (follower, absent) = ((leader + 1) % 3, (leader + 2) % 3);
        cluster.kill9(absent)?;
        erase(cluster, "S").await?;
        until_erased(cluster, &[leader, follower]).await?;
        // The log is purged, so it learns of the erasure from a snapshot.
        cluster.restart(absent)?;
        until_erased(cluster, &[absent]).await?;
        crash(cluster).await?;
        check_the_rest(cluster, "S").await
    });
}

#[test]
fn an_erasure_continues_after_a_crash() {
    run(async |cluster| {
        fill(cluster, "ONE", 1).await?;
        fill(cluster, "THREE", 3).await?;
        erase(cluster, "THREE").await?;
        erase(cluster, "ONE").await?;
        crash(cluster).await?;
        until_erased(cluster, &[0, 1, 2]).await?;
        check_the_rest(cluster, "ONE").await?;
        check_the_rest(cluster, "THREE").await
    });
}

#[test]
fn an_erased_message_leaves_the_wal_after_its_stream_is_deleted() {
    run(async |cluster| {
        fill(cluster, "S", 3).await?;
        erase(cluster, "S").await?;
        let is_replicated = async |cluster: &mut Cluster| {
            let mut ends = Vec::new();
            for node in 0..3 {
                ends.push(cluster.recovery(node).await?.stream("S").map(|group| group.watermarks.accepted));
            }
            ensure!(ends == [ends[0]; 3], "{ends:?}");
            Ok(())
        };
        cluster.until(RECOVERED, "every log has the deletion", is_replicated).await?;
        cluster.jetstream().await?.delete_stream("S").await?;
        until_erased(cluster, &[0, 1, 2]).await
    });
}
