//! `--min-sync-mode` and `--min-replicas`.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use headwater_cluster_tests::{Cluster, Server, api};
use serde_json::{Value, json};

use crate::run;

const TIMEOUT: Duration = Duration::from_secs(60);

fn stream(name: &str, replicas: usize, mode: &str) -> Value {
    let mut config = json!({"name": name, "num_replicas": replicas, "metadata": {"headwater.sync_mode": mode}});
    if mode == "interval" {
        config["metadata"]["headwater.sync_interval"] = json!("1s");
    }
    config
}

/// Repeats a create or an update until the catalog decides it, and returns the reason if it is rejected as invalid.
async fn rejection(cluster: &mut Cluster, verb: &str, config: &Value) -> anyhow::Result<Option<String>> {
    let subject = format!("STREAM.{verb}.{}", config["name"].as_str().context("no name")?);
    let client = cluster.any_client().await?;
    let attempt = async |_: &mut Cluster| {
        let error = api(&client, &subject, config).await?["error"].take();
        ensure!(error.is_null() || error["err_code"] == 10052, "{error}");
        Ok(error["description"].as_str().map(str::to_owned))
    };
    cluster.until(TIMEOUT, &format!("{subject} is decided"), attempt).await
}

/// Runs `headwater backup`, and returns all that it prints if it fails.
async fn backup_failure(cluster: &Cluster, storage: &tempfile::TempDir, args: &str) -> anyhow::Result<Option<String>> {
    let Server::Headwater(binary) = Server::find()? else { bail!("only Headwater has this command") };
    let mut command = std::process::Command::new(binary);
    command
        .arg("backup")
        .args(args.split(' '))
        .args(["--url", &cluster.nodes()[0].http(), "--storage"])
        .arg(storage.path());
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    Ok((!output.status.success())
        .then(|| String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()))
}

#[test]
fn nothing_is_created_weakened_or_restored_below_the_floor_and_older_streams_keep_working() {
    run(async |cluster| {
        let mut old = stream("OLD", 1, "interval");
        for config in [&old, &stream("WEAK", 3, "noWait")] {
            ensure!(rejection(cluster, "CREATE", config).await?.is_none(), "{config} without a floor");
        }
        (0..3).try_for_each(|node| cluster.stop(node))?;
        cluster.set_env("HEADWATER_MIN_SYNC_MODE", "interval");
        cluster.set_env("HEADWATER_MIN_REPLICAS", "3");
        cluster.set_env("HEADWATER_MEMORY_STREAMS", "memory");
        cluster.start_all().await?;
        cluster.wait_all_recovered(TIMEOUT).await?;

        let declared = old.clone();
        old["max_msgs"] = json!(10);
        for (verb, config, expected) in [
            ("CREATE", json!({"name": "NEW"}), Some("replica count 1 is below the server's min-replicas 3")),
            ("CREATE", stream("NEW", 3, "noWait"), Some("sync mode noWait is below the server's min-sync-mode")),
            ("CREATE", json!({"name": "NEW", "persist_mode": "async"}), Some("sync mode noWait")),
            ("CREATE", json!({"name": "NEW", "num_replicas": 3, "storage": "memory"}), Some("an in-memory stream")),
            ("CREATE", stream("NEW", 3, "always"), None),
            ("UPDATE", stream("NEW", 2, "always"), Some("replica count 2")),
            ("UPDATE", stream("NEW", 3, "noWait"), Some("sync mode noWait")),
            ("CREATE", declared, None),
            ("UPDATE", old, None),
            ("UPDATE", stream("OLD", 1, "noWait"), Some("sync mode noWait")),
        ] {
            let found = rejection(cluster, verb, &config).await?;
            let is_right =
                found.as_ref().zip(expected).map_or(found.as_deref() == expected, |(found, it)| found.starts_with(it));
            ensure!(is_right, "{verb} {config}: {found:?}");
        }

        let storage = tempfile::tempdir()?;
        let create = async |cluster: &mut Cluster| {
            backup_failure(cluster, &storage, "create").await?.map_or(Ok(()), |why| Err(anyhow::anyhow!(why)))
        };
        cluster.until(TIMEOUT, "a backup succeeds", create).await?;
        for (more, expected) in
            [("OLD", Some("min-replicas")), ("WEAK", Some("min-sync-mode")), ("OLD --replicas 3", None)]
        {
            let args = format!("restore --as COPY --subject COPY --stream {more}");
            let found = backup_failure(cluster, &storage, &args).await?;
            let is_right =
                found.as_ref().zip(expected).map_or(found.as_deref() == expected, |(found, it)| found.contains(it));
            ensure!(is_right, "{args}: {found:?}");
        }
        Ok(())
    });
}
