//! Work-queue and interest streams lose no unacknowledged job, never redeliver a confirmed one, and end empty.

use std::sync::Arc;
use std::time::Instant;

use anyhow::ensure;
use async_nats::jetstream::stream::RetentionPolicy;
use futures::future::LocalBoxFuture;

use super::job_ledger::JobLedger;
use super::workers::{self, Delivery, Kind};
use super::workload::{Application, Outcome, Publisher, Setup, Shared, Workload};

/// One job in so many stays unacknowledged through all faults.
const HELD: usize = 50;
/// One job in so many is acknowledged only when it is redelivered.
const RETRIED: usize = 5;

/// One ledger for each consumer.
struct Queue(Vec<Arc<Shared<JobLedger>>>);

pub(super) async fn work_queue(setup: &mut Setup<'_>) -> anyhow::Result<Workload> {
    let stream = setup.stream("WORK", |config| config.retention = RetentionPolicy::WorkQueue).await?;
    start(setup, stream, &[Kind::Pull { max_deliver: -1 }]).await
}

/// The two groups hold back different jobs, so each depends on messages that the other has acknowledged.
pub(super) async fn interest(setup: &mut Setup<'_>) -> anyhow::Result<Workload> {
    let stream = setup.stream("INTEREST", |config| config.retention = RetentionPolicy::Interest).await?;
    start(setup, stream, &[Kind::PushGroup; 2]).await
}

async fn start(setup: &mut Setup<'_>, stream: String, consumers: &[Kind]) -> anyhow::Result<Workload> {
    let publisher = Arc::<Shared<Publisher>>::default();
    let ledgers: Vec<Arc<Shared<JobLedger>>> = consumers.iter().map(|_| Arc::default()).collect();
    for (consumer, &kind) in consumers.iter().enumerate() {
        let (ledger, publisher) = (Arc::clone(&ledgers[consumer]), Arc::clone(&publisher));
        let handle = move |delivery: Delivery| {
            let job = delivery.job;
            let is_first = ledger.lock().deliver(delivery.worker, job) == 1;
            if (job % HELD == consumer + 1 && !publisher.lock().stopped) || (job % RETRIED == consumer && is_first) {
                return;
            }
            ledger.lock().finish(job);
            let (ledger, publisher) = (Arc::clone(&ledger), Arc::clone(&publisher));
            tokio::spawn(async move {
                if delivery.acknowledge("+ACK").await {
                    ledger.lock().confirm(job, publisher.lock().acks.len() + 1);
                }
            });
        };
        workers::start(setup, &stream, &format!("workers{consumer}"), kind, handle).await?;
    }
    setup.publish(stream, publisher, Queue(ledgers), workers::job).await
}

impl Application for Queue {
    fn check<'a>(&'a self, outcome: &'a Outcome) -> LocalBoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async move {
            self.0.iter().try_for_each(|ledger| ledger.lock().check(outcome.promised()))?;
            let (state, jobs) = (&outcome.stream.cached_info().state, outcome.acks.len() as u64);
            ensure!(state.messages == 0, "acknowledged jobs remain: {state:?}");
            ensure!(!outcome.is_lossless() || state.last_sequence == jobs, "{jobs} jobs, but {state:?}");
            Ok(())
        })
    }

    fn consumed(&self) -> Option<usize> {
        self.0.iter().map(|ledger| ledger.lock().confirmed()).min()
    }

    fn leader_died(&self, at: Instant) -> anyhow::Result<()> {
        for ledger in &self.0 {
            let mut ledger = ledger.lock();
            ensure!(ledger.unfinished() > 0, "no job was unacknowledged at the fault");
            ledger.leader_died(at);
        }
        Ok(())
    }
}
