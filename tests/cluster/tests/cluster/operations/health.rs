//! Health probes and progress reports during a long recovery.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use headwater_audit::{Ledger, Verifier};
use headwater_cluster_tests::{Cluster, DIRECT_VIEWS, Load, LoadOptions};

use crate::{run, sleep};

/// The delay of each fsync of a stream's files. A recovery waits for at least one.
const SLOW: Duration = Duration::from_secs(4);
/// A third of what the charts' probes allow: six failures in a row, ten seconds apart.
const PROBES_FAILING_MAX: Duration = Duration::from_secs(20);
const RECOVERED: Duration = Duration::from_secs(60);

/// Whether `path` answers with 200, within the second that a probe waits.
async fn probe_passes(client: &reqwest::Client, http: &str, path: &str) -> bool {
    let answer = client.get(format!("{http}{path}")).timeout(Duration::from_secs(1)).send().await;
    answer.is_ok_and(|answer| answer.status().is_success())
}

/// A node has much to replay, on a slow disk. It answers its probes throughout, so Kubernetes would not restart it. The
/// admin API, the metrics and `headwater recovery` agree on its progress, and it finishes.
#[test]
fn probes_pass_and_progress_reports_agree_during_a_long_recovery() {
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        cluster.create_stream(Cluster::stream_config("LONG", 3)).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "LONG", &ledger, LoadOptions::on("LONG").rate(1500.0)).await?;
        let slow = (cluster.leader_of("LONG").await? + 1) % 3;
        sleep(2000).await;
        cluster.kill9(slow)?;
        sleep(1000).await;
        load.finish().await?;
        cluster.set_faults(slow, &format!("sync streams/ delay {}", SLOW.as_millis()))?;
        cluster.restart(slow)?;
        let (client, http) = (reqwest::Client::new(), cluster.nodes()[slow].http());
        let (began, mut last_healthy, mut polls_recovering, mut polls_healthy_and_recovering) =
            (Instant::now(), Instant::now(), 0, 0);
        let mut boot = None;
        loop {
            let is_healthy =
                probe_passes(&client, &http, "/healthz").await && probe_passes(&client, &http, "/readyz").await;
            if is_healthy {
                last_healthy = Instant::now();
            }
            ensure!(last_healthy.elapsed() < PROBES_FAILING_MAX, "failing probes would have restarted it");
            cluster.check_alive()?;
            // Requests fail until the node listens.
            if let Err(error) = cluster.recovery(slow).await {
                ensure!(boot.is_none(), "it stopped answering: {error:#}");
                continue;
            }
            let recovery = cluster.agreed_recovery(slow).await?;
            ensure!(*boot.get_or_insert(recovery.boot_id.clone()) == recovery.boot_id, "it restarted");
            let group = recovery.stream("LONG").context("not there")?;
            if recovery.is_recovered() {
                break;
            }
            polls_recovering += u32::from(group.phase != "Recovered");
            polls_healthy_and_recovering += u32::from(is_healthy && group.phase != "Recovered");
            ensure!(began.elapsed() < RECOVERED, "it stays {}", group.phase);
            sleep(100).await;
        }
        ensure!(polls_recovering >= 3, "the recovery was too short: only {polls_recovering} polls saw it");
        ensure!(polls_healthy_and_recovering > 0, "the probes must pass before recovery ends");
        ensure!(began.elapsed() >= SLOW, "recovered after {:.1?}, before anything was synced", began.elapsed());
        cluster.no_faults(slow)?;
        cluster.wait_replicas("LONG").await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "LONG", &ledger).await?;
        Ok(())
    });
}
