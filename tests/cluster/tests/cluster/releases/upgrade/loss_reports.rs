//! Loss reports in a cluster of both builds. This build copies them between replicas, and no format level guards that.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use headwater_audit::{Ledger, Verifier};
use headwater_cluster_tests::{Build, Cluster, DIRECT_VIEWS, Durable, Load, LoadOptions, Loss, Mode, Moment};
use serde_json::Value;

use super::{RECOVERED, released, released_level, writes_continue};
use crate::releases::versions::change_build;
use crate::run_on;

const STREAM: &str = "WEAK";
/// What the builds log about a peer's message or a file that they cannot decode. The last is how level 2 reports a loss
/// file, after which it shows no loss, as it does after an acceptance.
const DECODE_ERRORS: [&str; 5] = ["not parse", "malformed", "unreadable", "cannot be read", "lost before is not known"];

/// The kind and first sequence of each loss that the node reports.
async fn reported(cluster: &Cluster, node: usize) -> anyhow::Result<Vec<(String, u64)>> {
    let recovery = cluster.recovery(node).await?;
    let losses = &recovery.stream(STREAM).context("no replica")?.losses;
    Ok(losses.iter().map(|loss| (loss.kind.clone(), loss.first_seq)).collect())
}

/// Checks with each node as leader that writes continue, that `nodes` report `losses`, and that the others report none.
async fn expect_reports(
    cluster: &mut Cluster,
    ledger: &Ledger,
    losses: &[(String, u64)],
    nodes: &[usize],
) -> anyhow::Result<()> {
    for leader in 0..3 {
        cluster.lead(STREAM, leader).await?;
        writes_continue(cluster, &[(STREAM.to_owned(), ledger.clone())]).await?;
        cluster
            .until(RECOVERED, &format!("only nodes {nodes:?} report {losses:?}"), async |cluster: &mut Cluster| {
                for node in 0..3 {
                    let found = reported(cluster, node).await?;
                    let is_expected = if nodes.contains(&node) { found == losses } else { found.is_empty() };
                    ensure!(is_expected, "node {node} reports {found:?}");
                }
                Ok(())
            })
            .await?;
    }
    Ok(())
}

async fn accept(cluster: &Cluster, node: usize) -> anyhow::Result<()> {
    let url = format!("{}/v1/streams/$G/{STREAM}/losses", cluster.nodes()[node].http());
    let answer: Value = reqwest::Client::new().delete(url).send().await?.error_for_status()?.json().await?;
    ensure!(answer["accepted"] == 1, "node {node} answers {answer}");
    Ok(())
}

/// A node of release 0.1.0 ignores the copies that it is sent, so it needs its own acceptance until it is upgraded.
#[test]
fn a_loss_report_and_its_acceptance_survive_a_rollback_and_an_upgrade() {
    let (old, new) = (&Build { binary: Some(released()), format_level: None }, &Build::default());
    run_on(async { Cluster::prepare(3) }, async |cluster| {
        cluster.set_build(&[1, 2], old);
        cluster.start_all().await?;
        let takes_copies = released_level(cluster).await? >= 4;
        let durable = Durable { mode: Mode::NoWait, async_flush: true, replicas: 3 };
        cluster.create_stream(Cluster::durable_config(STREAM, durable)).await?;
        cluster.wait_replicas(STREAM).await?;
        let (before, after) = (Ledger::named("before"), Ledger::named("after"));
        let options = LoadOptions::on(STREAM).rate(200.0);
        let load = Load::start(cluster, STREAM, &before, options.clone().give_up(Duration::from_millis(500))).await?;
        writes_continue(cluster, &[(STREAM.to_owned(), before.clone())]).await?;
        let cut = Moment::now();
        cluster.kill_all()?;
        load.finish().await?;
        cluster.start_all().await?;
        cluster.wait_all_recovered(RECOVERED).await?;
        let verifier = Verifier::new().ways(&DIRECT_VIEWS);
        let lost = cluster.judge(verifier.clone(), STREAM, &before, Loss::Suffix, cut).await?;

        // A majority resumes and records the loss, whether or not messages are missing. The third replica may rejoin
        // without a record. So one old node has it, and node 0 and the other old node have at least one between them.
        let (witness, other) = if reported(cluster, 1).await?.is_empty() { (2, 1) } else { (1, 2) };
        let losses = reported(cluster, witness).await?;
        ensure!(losses.len() == 1 && losses[0].0 == "unsynced", "the release reports {losses:?}");
        let load = Load::start(cluster, STREAM, &after, options).await?;
        for build in [new, old] {
            change_build(cluster, other, build).await?;
            expect_reports(cluster, &after, &losses, &[0, 1, 2]).await.context("before the acceptance")?;
        }

        accept(cluster, 0).await?;
        let unaware = if takes_copies {
            Vec::new()
        } else {
            accept(cluster, other).await?;
            vec![witness]
        };
        expect_reports(cluster, &after, &losses, &unaware).await.context("after the acceptance")?;
        change_build(cluster, 0, old).await?;
        expect_reports(cluster, &after, &losses, &unaware).await.context("after the rollback")?;
        // A witness of 0.1.0 brings its outdated record along, which must not undo the acceptance.
        for node in [0, other, witness] {
            change_build(cluster, node, new).await?;
        }
        expect_reports(cluster, &after, &losses, &[]).await.context("after the upgrade")?;

        load.finish().await?;
        cluster.wait_replicas(STREAM).await?;
        cluster.audit_with(verifier.clone(), STREAM, &after).await?;
        let report = cluster.report(verifier, STREAM, &before).await?;
        ensure!(report.lost == lost, "the crash lost only {lost}:\n{report}");
        for node in cluster.nodes() {
            let log = node.log_text();
            let found = log.lines().find(|line| DECODE_ERRORS.iter().any(|error| line.contains(error)));
            ensure!(found.is_none(), "{} logs {found:?}", node.name());
        }
        Ok(())
    });
}
