//! `headwater backup` and `headwater migrate` between a cluster of the release and one of this build.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use headwater_cluster_tests::{Build, Cluster, Server};
use serde_json::{Value, json};

use super::level_five::{create_consumer, create_target, expect_letters, publish, request};
use super::{released, released_level};
use crate::replication::answers::{next, send};
use crate::{one_node, run_on};

/// Runs a command that must exit with `code`, and returns its report.
async fn report_of(binary: &Path, args: &[&str], code: i32) -> anyhow::Result<Value> {
    let mut command = Command::new(binary);
    command.args(args).arg("--json");
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    ensure!(output.status.code() == Some(code), "headwater {args:?}: {output:?}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

#[test]
fn the_release_restores_held_letters_from_a_backup_at_its_level() {
    let (Server::Headwater(tested) | Server::NatsServer(tested)) = Server::find().unwrap();
    run_on(async { Cluster::prepare(3) }, async |old| {
        old.set_build(&[0, 1, 2], &Build { binary: Some(released()), format_level: None });
        old.start_all().await?;
        let level = released_level(old).await?;
        // Earlier releases have no dead letters.
        if level < 4 {
            return Ok(());
        }
        let mut new = Cluster::prepare(3)?;
        new.set_build(&[0, 1, 2], &Build { binary: None, format_level: Some(level) });
        new.start_all().await?;
        ensure!(released_level(&mut new).await? == level);
        request(&mut new, "STREAM.CREATE.S", json!({"name": "S", "num_replicas": 3, "max_msgs": 1})).await?;
        create_consumer(&mut new, "S", "c", json!({"metadata": {"headwater.dead_letter_stream": "S_DEAD"}})).await?;
        for seq in 1..=3 {
            publish(&mut new, "S", seq).await?;
        }
        let directory = tempfile::tempdir()?;
        let storage = format!("--storage={}", directory.path().display());
        let (from, to) = (new.nodes()[0].http(), old.nodes()[0].http());
        let backup = report_of(&tested, &["backup", "create", "--url", &from, &storage], 0).await?;
        ensure!(backup["messages"] == 1 && backup["dead_letters_held"] == 2, "{backup}");

        report_of(&released(), &["backup", "restore", "--url", &to, &storage], 0).await?;
        // The restored consumer makes a third letter of the restored message.
        publish(old, "S", 4).await?;
        create_target(old, "S").await?;
        expect_letters(old, "S", 4).await
    });
}

#[test]
fn a_pending_message_that_the_filter_no_longer_matches_blocks_a_migration_from_the_release() {
    let (Server::Headwater(tested) | Server::NatsServer(tested)) = Server::find().unwrap();
    run_on(async { Cluster::prepare(3) }, async |old| {
        old.set_build(&[0, 1, 2], &Build { binary: Some(released()), format_level: None });
        old.start_all().await?;
        // The command reads the pending messages only from the backups of 0.2.0.
        if released_level(old).await? < 4 {
            return Ok(());
        }
        let new = Box::pin(one_node()).await?;
        request(old, "STREAM.CREATE.S", json!({"name": "S", "subjects": ["S", "other"]})).await?;
        let filtered = |subject: &str| json!({"filter_subject": subject, "ack_wait": 3_600_000_000_000_u64});
        create_consumer(old, "S", "c", filtered("S")).await?;
        publish(old, "S", 1).await?;
        let client = old.any_client().await?;
        let pending = next(&mut send(&client, "$JS.API.CONSUMER.MSG.NEXT.S.c", "1").await?).await?;
        ensure!(pending.payload == "1", "the consumer delivers {pending:?}");
        create_consumer(old, "S", "c", filtered("other")).await?;

        let (from, to) = (old.nodes()[0].url(), new.nodes()[0].url());
        let report = report_of(&tested, &["migrate", "--cut-over", "--from", &from, "--to", &to], 1).await?;
        let blocker = "consumer c has 1 unacknowledged message that its filter no longer matches";
        ensure!(report["streams"][0]["blockers"].to_string().contains(blocker), "{report}");
        Ok(())
    });
}
