//! The SDK's KV watchers, one on each node, see revisions in order and end with the bucket's state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use async_nats::jetstream;
use async_nats::jetstream::kv::{Entry, Operation, Store};
use futures::StreamExt as _;
use futures::future::LocalBoxFuture;

use super::workload::{Application, Outcome, Publish, Setup, Shared, Workload};

#[derive(Default)]
struct View {
    entries: BTreeMap<String, Entry>,
    revisions: Vec<u64>,
}

struct Bucket {
    store: Store,
    views: Vec<Arc<Shared<View>>>,
}

/// Half of the writes go to a few hot keys. The other keys are written once, so no later write hides a missed one.
fn write(number: usize) -> (String, Operation, String) {
    let key = if number % 2 == 1 { format!("hot.{}", number % 5) } else { format!("cold.{number}") };
    match number % 7 {
        3 => (key, Operation::Delete, String::new()),
        6 => (key, Operation::Purge, String::new()),
        _ => (key, Operation::Put, number.to_string()),
    }
}

fn bucket_of(stream: &str) -> &str {
    stream.trim_start_matches("KV_")
}

/// What the SDK would send. Its own calls set no message id, so they cannot be retried safely.
fn message(stream: &str, number: usize) -> Publish {
    let (key, operation, payload) = write(number);
    let headers = match operation {
        Operation::Put => Vec::new(),
        Operation::Delete => vec![("KV-Operation", "DEL".into())],
        Operation::Purge => vec![("KV-Operation", "PURGE".into()), ("Nats-Rollup", "sub".into())],
    };
    Publish { subject: format!("$KV.{}.{key}", bucket_of(stream)), headers, payload }
}

pub(super) async fn start(setup: &mut Setup<'_>) -> anyhow::Result<Workload> {
    let stream = setup
        .stream("KV_bucket", |config| {
            config.subjects = vec![format!("$KV.{}.>", bucket_of(&config.name))];
            config.max_messages_per_subject = 2;
            config.allow_rollup = true;
        })
        .await?;
    let mut views = Vec::new();
    for client in &setup.clients {
        let store = jetstream::new(client.clone()).get_key_value(bucket_of(&stream)).await?;
        let mut watch = Box::pin(store.watch_with_history(">")).await?;
        let view = Arc::<Shared<View>>::default();
        views.push(Arc::clone(&view));
        tokio::spawn(async move {
            while let Some(entry) = watch.next().await {
                // After an error, such as a missed heartbeat, the SDK recreates its consumer.
                let Ok(entry) = entry else { continue };
                let mut view = view.lock();
                view.revisions.push(entry.revision);
                view.entries.insert(entry.key.clone(), entry);
            }
        });
    }
    let store = setup.cluster.jetstream().await?.get_key_value(bucket_of(&stream)).await?;
    setup.publish(stream, Arc::default(), Bucket { store, views }, message).await
}

fn check_entry(entry: Option<&Entry>, number: usize, outcome: &Outcome) -> anyhow::Result<()> {
    let ((key, operation, value), revision) = (write(number), outcome.acks[number].seq);
    let matches = entry.is_some_and(|e| (e.revision, e.operation) == (revision, operation) && e.value == value);
    ensure!(matches, "{key} must be {operation:?} {value:?} at revision {revision}, but is {entry:?}");
    Ok(())
}

impl Application for Bucket {
    fn check<'a>(&'a self, outcome: &'a Outcome) -> LocalBoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async move {
            let last_writes: BTreeMap<_, _> = outcome.promised().map(|number| (write(number).0, number)).collect();
            // A loss reuses revisions, and a watcher that has seen them skips the new writes.
            let views = if outcome.is_lossless() { &self.views[..] } else { &[] };
            for (node, view) in (1..).zip(views) {
                let view = view.lock();
                ensure!(view.revisions.is_sorted_by(|a, b| a < b), "the watcher on n{node} saw {:?}", view.revisions);
                for (key, &number) in &last_writes {
                    check_entry(view.entries.get(key), number, outcome)
                        .with_context(|| format!("watcher on n{node}"))?;
                }
                ensure!(view.entries.len() == last_writes.len(), "the watcher on n{node} saw unknown keys");
            }
            for (key, &number) in &last_writes {
                check_entry(self.store.entry(key).await?.as_ref(), number, outcome).context("bucket")?;
            }
            Ok(())
        })
    }

    fn leader_died(&self, _at: Instant) -> anyhow::Result<()> {
        ensure!(
            self.views.iter().all(|view| !view.lock().entries.is_empty()),
            "a watcher saw nothing before the fault"
        );
        Ok(())
    }
}
