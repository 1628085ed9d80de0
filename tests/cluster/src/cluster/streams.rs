//! Creates streams, moves their leaders, waits for their replicas and audits them.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use async_nats::jetstream::stream::{Config, Info};
use headwater_audit::{Ledger, Report, Verifier, Way};
use serde_json::json;

use super::Cluster;
use crate::admin::transfer;
use crate::client::api;

/// The read methods that are fast enough for audits of many messages.
pub const DIRECT_VIEWS: [Way; 2] = [Way::DirectBatch, Way::Consumer];

impl Cluster {
    /// Creates a stream, trying again while the cluster has no leader or hasn't heard of all peers.
    ///
    /// # Errors
    /// If it can't be created within 20 s.
    pub async fn create_stream(&mut self, config: Config) -> anyhow::Result<()> {
        let context = self.jetstream().await?;
        self.until(Duration::from_secs(20), "the stream is created", async |_: &mut Cluster| {
            context.create_stream(config.clone()).await?;
            Ok(())
        })
        .await
    }

    /// A file stream with direct gets, subjects `<name>.>`.
    pub fn stream_config(name: &str, replicas: usize) -> Config {
        Config {
            name: name.to_owned(),
            subjects: vec![format!("{name}.>")],
            num_replicas: replicas,
            allow_direct: true,
            ..Config::default()
        }
    }

    /// The stream's information, from its leader.
    ///
    /// # Errors
    /// If none answers within 15 s.
    pub async fn stream_info(&mut self, stream: &str) -> anyhow::Result<Info> {
        let context = self.jetstream().await?;
        self.until(Duration::from_secs(15), "stream info is answered", async |_: &mut Cluster| {
            Ok(context.get_stream(stream).await?.get_info().await?)
        })
        .await
    }

    /// The node that leads the stream.
    ///
    /// # Errors
    /// If there's none within 15 s.
    pub async fn leader_of(&mut self, stream: &str) -> anyhow::Result<usize> {
        let context = self.jetstream().await?;
        self.until(Duration::from_secs(15), "the stream has a leader", async |cluster: &mut Cluster| {
            let info = context.get_stream(stream).await?.get_info().await?;
            let leader = info.cluster.and_then(|cluster| cluster.leader).context("no leader")?;
            let found = cluster.nodes.iter().position(|node| node.name() == leader && node.is_up());
            found.with_context(|| format!("the leader {leader:?} is no node that runs"))
        })
        .await
    }

    /// Moves the stream's leadership to node `to`, and waits until it's there.
    ///
    /// # Errors
    /// If it isn't within 15 s.
    pub async fn lead(&mut self, stream: &str, to: usize) -> anyhow::Result<()> {
        let (client, name) = (self.any_client().await?, self.nodes[to].name().to_owned());
        self.until(Duration::from_secs(15), &format!("{name} leads {stream}"), async |cluster: &mut Cluster| {
            let from = cluster.leader_of(stream).await?;
            if from == to {
                return Ok(());
            }
            if cluster.is_headwater() {
                let (http, from) = (cluster.nodes[from].http(), cluster.nodes[from].name().to_owned());
                transfer(&cluster.http, &http, stream, &from, &name).await?;
            } else {
                api(&client, &format!("STREAM.LEADER.STEPDOWN.{stream}"), &json!({"placement": {"preferred": name}}))
                    .await?;
                tokio::time::sleep(Duration::from_millis(300)).await;
            }
            ensure!(cluster.leader_of(stream).await? == to, "leadership did not move");
            Ok(())
        })
        .await
    }

    /// Waits until every replica of the stream has caught up with the leader and applied its entries.
    ///
    /// # Errors
    /// If one hasn't within 15 s.
    pub async fn wait_replicas(&mut self, stream: &str) -> anyhow::Result<()> {
        self.wait_lag(stream, 0).await
    }

    /// As [`Cluster::wait_replicas`], but allows the small lag that followers always have under load.
    ///
    /// # Errors
    /// As [`Cluster::wait_replicas`].
    pub async fn wait_replicas_under_load(&mut self, stream: &str) -> anyhow::Result<()> {
        self.wait_lag(stream, 100).await
    }

    async fn wait_lag(&mut self, stream: &str, lag_max: u64) -> anyhow::Result<()> {
        let context = self.jetstream().await?;
        self.until(Duration::from_secs(15), "all replicas are current", async |cluster: &mut Cluster| {
            let info = context.get_stream(stream).await?.get_info().await?;
            let replicas = info.cluster.map(|cluster| cluster.replicas).unwrap_or_default();
            ensure!(replicas.len() + 1 == info.config.num_replicas, "{} followers known", replicas.len());
            ensure!(
                replicas.iter().all(|replica| replica.current && replica.lag.unwrap_or(0) <= lag_max),
                "{replicas:?}"
            );
            if lag_max == 0 && cluster.is_headwater() {
                // A follower applies an entry only after it learns that the entry is committed.
                let mut applied = BTreeSet::new();
                for i in (0..cluster.nodes.len()).filter(|&i| cluster.nodes[i].is_up()) {
                    applied.extend(cluster.recovery(i).await?.stream(stream).map(|group| group.watermarks.applied));
                }
                ensure!(applied.len() == 1, "applied up to {applied:?}");
            }
            Ok(())
        })
        .await
    }

    /// Reads everything back from every node and compares it with the ledger.
    ///
    /// # Errors
    /// If the audit is not clean, or nothing was acknowledged. The error includes the report of an unclean audit.
    pub async fn audit(&self, stream: &str, ledger: &Ledger) -> anyhow::Result<Report> {
        self.audit_with(Verifier::new(), stream, ledger).await
    }

    /// As [`Cluster::audit`], with the verifier's options.
    ///
    /// # Errors
    /// As [`Cluster::audit`].
    pub async fn audit_with(&self, verifier: Verifier, stream: &str, ledger: &Ledger) -> anyhow::Result<Report> {
        let report = self.report(verifier, stream, ledger).await?;
        ensure!(report.confirmed > 0, "the ledger is empty: nothing was tested");
        ensure!(report.is_clean(), "the audit of {stream} found:\n{report}");
        Ok(report)
    }

    /// The audit's report, clean or not.
    ///
    /// # Errors
    /// If a node can't be reached.
    pub async fn report(&self, verifier: Verifier, stream: &str, ledger: &Ledger) -> anyhow::Result<Report> {
        let mut clients = Vec::new();
        for (i, node) in self.nodes.iter().enumerate().filter(|(_, node)| node.is_up()) {
            clients.push((node.name().to_owned(), self.client(i).await?));
        }
        Ok(verifier.verify(&clients, stream, ledger).await?)
    }
}
