//! Every job fails, by NAK or by timeout. A second stream must capture at least one advisory for each.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::ensure;
use async_nats::jetstream::stream::{RetentionPolicy, Stream};
use futures::future::LocalBoxFuture;
use serde::Deserialize;

use super::workers::{self, Delivery, Kind};
use super::workload::{Application, Outcome, Setup, Shared, Workload};

const MAX_DELIVER: i64 = 2;

#[derive(Debug, Deserialize)]
struct Advisory {
    stream_seq: u64,
    deliveries: i64,
}

struct DeadLetters {
    advisories: Stream,
    deliveries: Arc<Shared<usize>>,
}

pub(super) async fn start(setup: &mut Setup<'_>) -> anyhow::Result<Workload> {
    let stream = setup.stream("POISON", |config| config.retention = RetentionPolicy::WorkQueue).await?;
    let subjects = vec![format!("$JS.EVENT.ADVISORY.CONSUMER.MAX_DELIVERIES.{stream}.>")];
    let advisories = setup.stream("DEAD", |config| config.subjects = subjects).await?;
    let advisories = setup.cluster.jetstream().await?.get_stream(advisories).await?;
    let deliveries = Arc::<Shared<usize>>::default();
    let application = DeadLetters { advisories, deliveries: Arc::clone(&deliveries) };
    let fail = move |delivery: Delivery| {
        *deliveries.lock() += 1;
        if delivery.job % 2 == 1 {
            tokio::spawn(delivery.acknowledge("-NAK"));
        }
    };
    workers::start(setup, &stream, "workers", Kind::Pull { max_deliver: MAX_DELIVER }, fail).await?;
    setup.publish(stream, Arc::default(), application, workers::job).await
}

impl Application for DeadLetters {
    fn check<'a>(&'a self, outcome: &'a Outcome) -> LocalBoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async move {
            let consumer = outcome.stream.consumer_info("workers").await?;
            ensure!(consumer.num_pending == 0 && consumer.num_ack_pending == 0, "jobs are outstanding: {consumer:?}");
            let mut missing: BTreeSet<_> = outcome.promised().map(|job| outcome.acks[job].seq).collect();
            for seq in 1..=self.advisories.get_info().await?.state.last_sequence {
                let advisory: Advisory = serde_json::from_slice(&self.advisories.get_raw_message(seq).await?.payload)?;
                ensure!(advisory.deliveries == MAX_DELIVER, "{advisory:?}");
                missing.remove(&advisory.stream_seq);
            }
            ensure!(missing.is_empty(), "no advisory for the sequences {missing:?}");
            // An advisory has only the sequence, so the job must still be there to be read.
            let state = &outcome.stream.cached_info().state;
            ensure!(state.messages == state.last_sequence, "failed jobs were removed: {state:?}");
            Ok(())
        })
    }

    fn consumed(&self) -> Option<usize> {
        Some(*self.deliveries.lock())
    }
}
