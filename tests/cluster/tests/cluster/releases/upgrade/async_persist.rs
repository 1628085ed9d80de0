//! Streams with `persist_mode: async`. A release moves those to `always` whose replica is not on the catalog's leader.

use anyhow::{Context as _, ensure};
use headwater_cluster_tests::{Build, Cluster, api};
use serde_json::{Value, json};

use super::{RECOVERED, change_build, released};
use crate::run_on;

const SYNC_MODE: &str = "headwater.sync_mode";
const NAMES: [&str; 3] = ["A", "B", "C"];
const NEW_NAMES: [&str; 3] = ["X", "Y", "Z"];

/// The sync mode of each stream's replica.
async fn modes(cluster: &Cluster, names: [&str; 3]) -> anyhow::Result<Vec<String>> {
    let reports = [cluster.recovery(0).await?, cluster.recovery(1).await?, cluster.recovery(2).await?];
    let mode = |name: &&str| {
        let effective = reports.iter().find_map(|report| Some(report.stream(name)?.effective.sync_mode.clone()));
        effective.with_context(|| format!("{name} has no replica"))
    };
    names.iter().map(mode).collect()
}

/// Repeats a create or an update until it succeeds.
async fn put(cluster: &mut Cluster, verb: &str, name: &str, mut config: Value) -> anyhow::Result<()> {
    (config["name"], config["persist_mode"]) = (name.into(), "async".into());
    let subject = format!("STREAM.{verb}.{name}");
    let attempt = async |cluster: &mut Cluster| {
        let reply = api(&cluster.any_client().await?, &subject, &config).await?;
        ensure!(reply["error"].is_null(), "{reply}");
        Ok(())
    };
    cluster.until(RECOVERED, &subject, attempt).await
}

#[test]
fn an_async_stream_that_a_release_moved_to_always_is_weakened_only_by_name() {
    run_on(async { Cluster::prepare(3) }, async |cluster| {
        cluster.set_build(&[0, 1, 2], &Build { binary: Some(released()), format_level: None });
        cluster.start_all().await?;
        for name in NAMES {
            put(cluster, "CREATE", name, json!({})).await?;
        }
        let are_moved = async |cluster: &mut Cluster| {
            let modes = modes(cluster, NAMES).await?;
            let moved = NAMES.iter().zip(&modes).filter(|(_, mode)| *mode == "always").map(|(name, _)| *name);
            let moved: Vec<&str> = moved.collect();
            ensure!(moved.len() >= 2, "{modes:?}");
            Ok((moved[0], moved[1]))
        };
        let (kept, weakened) = cluster.until(RECOVERED, "two streams are in always", are_moved).await?;
        for node in 0..3 {
            change_build(cluster, node, &Build::default()).await?;
        }
        for name in NEW_NAMES {
            put(cluster, "CREATE", name, json!({})).await?;
        }
        // No planner proposes this setting, because it has no effect on one replica.
        put(cluster, "UPDATE", kept, json!({"metadata": {"headwater.allow_async_flush": "false"}})).await?;
        put(cluster, "UPDATE", weakened, json!({"metadata": {SYNC_MODE: "noWait"}})).await?;
        // The planner that switches the second stream has also seen the new ones, and the update of the first.
        let is_switched = async |cluster: &mut Cluster| {
            let modes = modes(cluster, NAMES).await?;
            let of = |name| modes[NAMES.iter().position(|it| *it == name).unwrap()].clone();
            ensure!(of(weakened) == "noWait", "{modes:?}");
            Ok(of(kept))
        };
        let mode = cluster.until(RECOVERED, "the named sync mode is in force", is_switched).await?;
        ensure!(mode == "always", "{kept} has {mode}");
        ensure!(modes(cluster, NEW_NAMES).await? == ["noWait"; 3]);

        let is_recorded = async |cluster: &mut Cluster| {
            let metadata = cluster.stream_info(kept).await?.config.metadata;
            ensure!(metadata.get(SYNC_MODE).is_some_and(|mode| mode == "always"), "{metadata:?}");
            Ok(())
        };
        cluster.until(RECOVERED, "the configuration names the mode in force", is_recorded).await?;
        // An application creates its stream at each start.
        put(cluster, "CREATE", kept, json!({})).await
    });
}
