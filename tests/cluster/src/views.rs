//! Checks that the admin API, the metrics and `headwater recovery` agree on a node's recovery progress.

use std::collections::HashMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde::Deserialize;

use crate::admin::{Group, Recovery};
use crate::cluster::Cluster;

/// The phases of a recovery in which nothing fails, in their order.
const PHASES: [&str; 5] = ["LoadingSnapshot", "ReplayingLog", "CatchingUp", "Persisting", "Recovered"];

/// One node, as `headwater recovery --json` prints it.
#[derive(Deserialize)]
struct Printed {
    report: Option<Recovery>,
}

/// The fields of a replica that all three sources report: its phase, and its applied and persisted indexes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Progress {
    phase: usize,
    applied: u64,
    persisted: u64,
}

impl Progress {
    fn new(phase: &str, applied: u64, persisted: u64) -> anyhow::Result<Progress> {
        let rank = PHASES.iter().position(|known| *known == phase);
        Ok(Progress { phase: rank.with_context(|| format!("unexpected phase {phase}"))?, applied, persisted })
    }

    fn of(group: &Group) -> anyhow::Result<Progress> {
        Progress::new(&group.phase, group.watermarks.applied, group.watermarks.persisted)
    }

    /// Whether no field is ahead of `later`. Within a boot, none of them moves backwards.
    fn is_at_most(self, later: Progress) -> bool {
        self.phase <= later.phase && self.applied <= later.applied && self.persisted <= later.persisted
    }
}

/// Parses each stream's progress from the metrics.
fn metrics(text: &str) -> anyhow::Result<HashMap<String, Progress>> {
    let mut all: HashMap<String, (&str, u64, u64)> = HashMap::new();
    for line in text.lines().filter(|line| line.starts_with("headwater_replica_")) {
        let (name, rest) = line.split_once("{stream=\"").context("a replica without a stream")?;
        let (stream, rest) = rest.split_once('"').context("an open quote")?;
        let (labels, value) = rest.rsplit_once(' ').context("no value")?;
        let seen = all.entry(stream.to_owned()).or_default();
        match name {
            "headwater_replica_applied_index" => seen.1 = value.parse()?,
            "headwater_replica_persisted_index" => seen.2 = value.parse()?,
            "headwater_replica_phase" if value == "1" => {
                ensure!(seen.0.is_empty(), "{stream} is in two phases");
                seen.0 = labels.trim_start_matches(",phase=\"").trim_end_matches("\"}");
            }
            _ => {}
        }
    }
    all.into_iter()
        .map(|(stream, (phase, applied, persisted))| Ok((stream, Progress::new(phase, applied, persisted)?)))
        .collect()
}

impl Cluster {
    /// What `headwater inspect` prints for a file or directory of a store.
    ///
    /// # Errors
    /// If it is missing or damaged.
    pub fn inspect(&self, path: &Path) -> anyhow::Result<String> {
        let output = Command::new(self.binary()).arg("inspect").arg(path).output()?;
        ensure!(output.status.success(), "inspecting {}: {output:?}", path.display());
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Node `i`'s recovery report, cross-checked. Queries the admin API, the metrics, the command and the admin API
    /// again. Progress must not move backwards from one answer to the next.
    ///
    /// # Errors
    /// If the answers disagree, or one is missing.
    pub async fn agreed_recovery(&self, i: usize) -> anyhow::Result<Recovery> {
        let http = self.nodes()[i].http();
        let before = self.recovery(i).await?;
        let text =
            self.http.get(format!("{http}/metrics")).timeout(Duration::from_secs(2)).send().await?.text().await?;
        let metrics = metrics(&text)?;
        // With more than one `--url`, the command asks only the given nodes and discovers no others.
        let command =
            Command::new(self.binary()).args(["recovery", "--json", "--url", &http, "--url", &http]).output()?;
        let printed: Vec<Printed> = serde_json::from_slice(&command.stdout)?;
        let printed = printed.into_iter().find_map(|node| node.report).context("the command has no report")?;
        let after = self.recovery(i).await?;
        ensure!(before.boot_id == after.boot_id && printed.boot_id == before.boot_id, "the node restarted");
        for group in &before.groups {
            let name = &group.stream;
            let [first, shown, last] = [&before, &printed, &after].map(|of| of.stream(name).map(Progress::of));
            let (Some(first), Some(shown), Some(last)) = (first.transpose()?, shown.transpose()?, last.transpose()?)
            else {
                anyhow::bail!("{name:?} is not in every answer");
            };
            let counted = *metrics.get(name).with_context(|| format!("no metrics of {name:?}"))?;
            let agree = first.is_at_most(counted) && counted.is_at_most(shown) && shown.is_at_most(last);
            ensure!(agree, "{name:?}: first {first:?}, metrics {counted:?}, command {shown:?}, then {last:?}");
        }
        Ok(after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_parsed_from_metrics() {
        let text = "# TYPE headwater_replica_phase gauge\n\
                    headwater_replica_applied_index{stream=\"A\"} 7\n\
                    headwater_replica_persisted_index{stream=\"A\"} 5\n\
                    headwater_replica_phase{stream=\"A\",phase=\"CatchingUp\"} 0\n\
                    headwater_replica_phase{stream=\"A\",phase=\"Persisting\"} 1\n";
        let seen = metrics(text).unwrap();
        assert_eq!(seen["A"], Progress { phase: 3, applied: 7, persisted: 5 });
        assert!(seen["A"].is_at_most(Progress { phase: 4, applied: 7, persisted: 7 }));
        assert!(!seen["A"].is_at_most(Progress { phase: 2, applied: 7, persisted: 7 }));
    }
}
