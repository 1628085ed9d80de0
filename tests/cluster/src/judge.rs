//! Checks that a fault cost a stream no more than its durability settings allow.

use std::time::{Duration, SystemTime};

use anyhow::ensure;
use async_nats::jetstream::stream::{Config, Info};
use bytes::Bytes;
use headwater_audit::{Invariant, Ledger, Outcome, Verifier, Way};

use crate::cluster::Cluster;
use crate::promise::{Durable, Loss, Mode, SYNC_INTERVAL};

/// Extra time for an ack to arrive and a due fsync to finish on a busy machine.
const SLACK: Duration = Duration::from_secs(2);

/// A reading of the wall clock, which the ledger also uses for its send times.
#[derive(Debug, Clone, Copy)]
pub struct Moment(SystemTime);

impl Moment {
    #[expect(clippy::disallowed_methods, reason = "compared with the ledger's send times")]
    pub fn now() -> Moment {
        Moment(SystemTime::now())
    }

    /// How long before this moment something was sent, at `nanoseconds` since 1970.
    fn since(self, nanoseconds: u64) -> Duration {
        self.0.duration_since(SystemTime::UNIX_EPOCH + Duration::from_nanos(nanoseconds)).unwrap_or_default()
    }
}

impl Cluster {
    /// As [`Cluster::stream_config`], with these settings.
    pub fn durable_config(name: &str, durable: Durable) -> Config {
        let Durable { mode, async_flush, replicas } = durable;
        let mut config = Cluster::stream_config(name, replicas);
        config.metadata.insert("headwater.sync_mode".into(), mode.name().into());
        config.metadata.insert("headwater.allow_async_flush".into(), async_flush.to_string());
        if mode == Mode::Interval {
            config.metadata.insert("headwater.sync_interval".into(), format!("{}s", SYNC_INTERVAL.as_secs()));
        }
        config
    }

    /// The nodes that hold a replica, according to the leader.
    pub fn members(&self, info: &Info) -> Vec<usize> {
        let Some(cluster) = &info.cluster else { return Vec::new() };
        let names: Vec<&str> =
            cluster.leader.iter().map(String::as_str).chain(cluster.replicas.iter().map(|r| r.name.as_str())).collect();
        (0..self.nodes().len()).filter(|i| names.contains(&self.nodes()[*i].name())).collect()
    }

    /// The full audit: makes each node the leader in turn, and reads the whole stream each time. The first round reads
    /// through every node, and so do the others in the long form.
    ///
    /// # Errors
    /// If a node can't be made leader, or an audit isn't clean.
    pub async fn audit_each_leader(&mut self, stream: &str, ledger: &Ledger) -> anyhow::Result<()> {
        for i in 0..self.nodes().len() {
            self.lead(stream, i).await?;
            self.wait_replicas(stream).await?;
            // Only stream gets depend on the leader. The first round has covered the other read methods.
            let ways: &[Way] = if i == 0 { &Way::ALL } else { &[Way::StreamGet] };
            let verifier = Verifier::new().ways(ways);
            if i == 0 || crate::is_long() {
                self.audit_with(verifier, stream, ledger).await?;
            } else {
                // The leader answers a stream get, whichever node receives it.
                let leader = vec![(self.nodes()[i].name().to_owned(), self.client(i).await?)];
                let report = verifier.verify(&leader, stream, ledger).await?;
                ensure!(report.is_clean(), "the audit of {stream} found:\n{report}");
            }
        }
        Ok(())
    }

    /// Reads the stream back from every node and compares it with the ledger. The fault at `cut` may have lost at most
    /// `allowed`, and nothing else may be wrong. If messages can be lost, publishing must have stopped at the fault.
    /// Returns how many acknowledged messages were lost.
    ///
    /// # Errors
    /// If more was lost, or anything else is wrong. The error includes the audit's report.
    pub async fn judge(
        &mut self,
        verifier: Verifier,
        stream: &str,
        ledger: &Ledger,
        allowed: Loss,
        cut: Moment,
    ) -> anyhow::Result<u64> {
        self.wait_replicas(stream).await?;
        let last = self.stream_info(stream).await?.state.last_sequence;
        // A leader that lost its quorum may still hold uncommitted messages whose publishers have given up. One more
        // publish commits them before the audit reads.
        let context = self.jetstream().await?;
        self.until(Duration::from_secs(15), "a last message is acknowledged", async |_: &mut Cluster| {
            context.publish(format!("{stream}.last"), Bytes::new()).await?.await?;
            Ok(())
        })
        .await?;
        self.wait_replicas(stream).await?;
        let lost: Vec<_> = ledger
            .entries()
            .into_iter()
            .filter(|entry| matches!(entry.outcome, Outcome::Acked { seq, .. } if seq > last))
            .collect();
        let report = self.report(verifier, stream, ledger).await?;
        let beyond = lost.len() as u64;
        ensure!(report.lost == beyond, "{stream}: {beyond} acknowledged beyond {last}: not a suffix\n{report}");
        let findings: &[Invariant] =
            if lost.is_empty() { &[] } else { &[Invariant::Lost, Invariant::WentBack, Invariant::WrongCount] };
        ensure!(report.counts.keys().all(|found| findings.contains(found)), "{stream}:\n{report}");
        let age = lost.iter().map(|entry| cut.since(entry.sent_at)).max().unwrap_or_default();
        let bound = match allowed {
            Loss::Nothing => Duration::ZERO,
            Loss::LastInterval => SYNC_INTERVAL + SLACK,
            Loss::Suffix => Duration::MAX,
        };
        ensure!(
            lost.is_empty() || (allowed != Loss::Nothing && age <= bound),
            "{stream}: {beyond} of {} lost, the oldest {age:.1?} before the fault; allowed is {allowed:?}\n{report}",
            report.confirmed
        );
        Ok(beyond)
    }
}
