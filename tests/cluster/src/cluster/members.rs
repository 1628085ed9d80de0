//! What the nodes report about themselves, and changes of the membership.

use std::time::{Duration, Instant};

use anyhow::ensure;
use reqwest::Method;
use serde_json::{Value, json};

use super::{Cluster, Stopwatch};
use crate::admin::{Member, Recovery, change};
use crate::sampler::Sampler;

impl Cluster {
    /// Node `i`'s recovery report.
    ///
    /// # Errors
    /// If it doesn't answer.
    pub async fn recovery(&self, i: usize) -> anyhow::Result<Recovery> {
        Recovery::get(&self.http, &self.nodes[i].http()).await
    }

    /// The cluster's nodes, as node `i` knows them.
    ///
    /// # Errors
    /// If it doesn't answer.
    pub async fn known_nodes(&self, i: usize) -> anyhow::Result<Vec<Member>> {
        Member::all(&self.http, &self.nodes[i].http()).await
    }

    /// The cluster's format level, as node `i` knows it.
    ///
    /// # Errors
    /// If it doesn't answer.
    pub async fn format_level(&self, i: usize) -> anyhow::Result<u16> {
        let answer = self.http.get(format!("{}/v1/nodes", self.nodes[i].http())).timeout(Duration::from_secs(2));
        let report: Value = answer.send().await?.error_for_status()?.json().await?;
        // A build that predates format levels reports none.
        Ok(u16::try_from(report["format_level"].as_u64().unwrap_or(1))?)
    }

    /// Asks node `i` to `leave`, or to `stay` after all, through node `via`.
    ///
    /// # Errors
    /// If the request is rejected. The error includes the answer.
    pub async fn change_membership(&self, via: usize, i: usize, what: &str) -> anyhow::Result<()> {
        let path = format!("/v1/nodes/{}/{what}", self.nodes[i].name());
        change(&self.http, &self.nodes[via].http(), Method::POST, &path, json!({})).await?;
        Ok(())
    }

    /// Makes the cluster forget node `i`, through node `via`.
    ///
    /// # Errors
    /// If the request is rejected. The error includes the answer.
    pub async fn forget(&self, via: usize, i: usize) -> anyhow::Result<()> {
        let path = format!("/v1/nodes/{}", self.nodes[i].name());
        change(&self.http, &self.nodes[via].http(), Method::DELETE, &path, json!({})).await?;
        Ok(())
    }

    /// Waits until node `i` reports that it has recovered, and returns how long that took.
    ///
    /// # Errors
    /// If it doesn't within `limit`, or a node exits.
    pub async fn wait_recovered(&mut self, i: usize, limit: Duration) -> anyhow::Result<Duration> {
        let watch = Stopwatch::start();
        self.until(limit, &format!("n{} is recovered", i + 1), async |cluster: &mut Cluster| {
            cluster.check_alive()?;
            if cluster.is_headwater() {
                let recovery = cluster.recovery(i).await?;
                let phases: Vec<_> =
                    recovery.groups.iter().map(|group| (group.stream.clone(), group.phase.clone())).collect();
                ensure!(recovery.is_recovered(), "phases are {phases:?}");
            } else {
                let url = format!("{}/healthz", cluster.nodes[i].http());
                cluster.http.get(url).timeout(Duration::from_secs(2)).send().await?.error_for_status()?;
            }
            Ok(())
        })
        .await?;
        watch.within(limit, "recovery")
    }

    /// Waits until every node is recovered.
    ///
    /// # Errors
    /// If one isn't within `limit`.
    pub async fn wait_all_recovered(&mut self, limit: Duration) -> anyhow::Result<()> {
        let deadline = Instant::now() + limit;
        for i in 0..self.nodes.len() {
            self.wait_recovered(i, deadline.saturating_duration_since(Instant::now())).await?;
        }
        Ok(())
    }

    /// Starts sampling the watermarks of every node.
    pub fn sample(&self) -> Sampler {
        Sampler::start(self.nodes.iter().map(|node| (node.name().to_owned(), node.http())).collect())
    }
}
