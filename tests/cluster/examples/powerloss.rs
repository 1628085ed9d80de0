//! `make powerloss`: cuts the power of all three nodes after twelve seconds of load, for nats-server and for Headwater.
//! It prints a table of the losses, and asserts only that Headwater loses nothing in `always`.

use std::fmt;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use async_nats::jetstream::stream::Config;
use headwater_audit::{Ledger, Verifier};
use headwater_cluster_tests::{Cluster, DIRECT_VIEWS, Load, LoadOptions, Server};

const DISK_BYTES: u64 = 2 << 30;
const STREAM: &str = "LOSS";
const UNDER_LOAD: Duration = Duration::from_secs(12);
/// The timeout for restarting all nodes and reading the stream back.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy)]
struct Row {
    name: &'static str,
    is_nats_server: bool,
    always: bool,
    interval: Option<&'static str>,
}

const ROWS: [Row; 5] = [
    Row { name: "nats-server, defaults", is_nats_server: true, always: false, interval: None },
    Row { name: "nats-server, sync_interval: always", is_nats_server: true, always: true, interval: None },
    Row { name: "Headwater, interval 2m", is_nats_server: false, always: false, interval: Some("2m") },
    Row { name: "Headwater, interval 1s", is_nats_server: false, always: false, interval: Some("1s") },
    Row { name: "Headwater, defaults (always)", is_nats_server: false, always: false, interval: None },
];

/// How many acknowledged messages survived the power cut.
struct Outcome {
    acknowledged: u64,
    /// `None` if the stream is gone or unavailable.
    lost: Option<u64>,
    remark: String,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lost = self.lost.map_or_else(|| format!("all {}", self.acknowledged), |lost| lost.to_string());
        write!(f, "{:>9} {lost:>12}  {}", self.acknowledged, self.remark)
    }
}

impl Row {
    fn server(self) -> anyhow::Result<Server> {
        if !self.is_nats_server {
            return Server::find();
        }
        let path = std::env::var_os("NATS_SERVER_BIN").context("NATS_SERVER_BIN names no nats-server")?;
        Ok(Server::NatsServer(PathBuf::from(path)))
    }

    fn config(self) -> Config {
        let mut config = Cluster::stream_config(STREAM, 3);
        if let Some(interval) = self.interval {
            config.metadata.insert("headwater.sync_mode".into(), "interval".into());
            config.metadata.insert("headwater.sync_interval".into(), interval.into());
        }
        config
    }

    async fn measure(self) -> anyhow::Result<Outcome> {
        let mut cluster = Cluster::for_comparison(self.server()?, self.always, DISK_BYTES).await?;
        cluster.create_stream(self.config()).await?;
        let ledger = Ledger::named(self.name);
        let options = LoadOptions::on(STREAM).publishers(4).rate(2000.0).give_up(Duration::from_secs(2));
        let load = Load::start(&cluster, STREAM, &ledger, options).await?;
        tokio::time::sleep(UNDER_LOAD).await;
        cluster.cut_power(&[0, 1, 2])?;
        load.finish().await?;
        let acknowledged = ledger.confirmed();
        let read = async {
            cluster.start_all().await?;
            cluster.wait_replicas(STREAM).await?;
            cluster.report(Verifier::new().ways(&DIRECT_VIEWS), STREAM, &ledger).await
        };
        Ok(match tokio::time::timeout(READ_TIMEOUT, read).await {
            Ok(Ok(report)) => Outcome {
                acknowledged,
                lost: Some(report.lost),
                remark: match (report.lost, report.counts.is_empty()) {
                    (0, true) => String::new(),
                    _ => format!("{:?}", report.counts),
                },
            },
            Ok(Err(error)) => {
                let remark = format!("{error:#}").lines().next().unwrap_or_default().to_owned();
                Outcome { acknowledged, lost: None, remark }
            }
            Err(_) => Outcome { acknowledged, lost: None, remark: format!("no answer within {READ_TIMEOUT:?}") },
        })
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let mut out = std::io::stdout();
    writeln!(out, "{:<36} {:>9} {:>12}", "power of three nodes cut after 12 s", "ACKED", "LOST")?;
    for row in ROWS {
        let outcome = row.measure().await.context(row.name)?;
        writeln!(out, "{:<36} {outcome}", row.name)?;
        let is_promised = !row.is_nats_server && row.interval.is_none();
        ensure!(!is_promised || (outcome.lost == Some(0) && outcome.remark.is_empty()), "{}: {outcome}", row.name);
    }
    Ok(())
}
