//! A mirror of one origin, and a stream with that origin and another as its sources. Both are read all the time.

mod judge;

use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use headwater_sim::{random, sleep_ms};
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use self::judge::{Feed, Seen, Share, payload};
use super::{Check, Workload, durable};
use crate::stream::Stream;
use crate::world::{HEAL_MS, World};

const ORIGINS: [&str; 2] = ["LEFT", "RIGHT"];
/// A fetch that a fault left without an answer ends after 15 s, and the copy retries about once a second.
const CATCH_UP_MS: u64 = 20_000;

pub(super) const WORKLOAD: Workload = Workload {
    name: "copies",
    start: |world| Box::pin(start(world)),
    effects: &["mirrored", "sourced", "origin-drained"],
};

async fn start(world: Arc<World>) -> Result<Check> {
    let retentions = ORIGINS.map(|_| random::pick(&["limits", "limits", "interest", "workqueue"]));
    // A work queue gives each subject to one copy.
    let shares = if retentions[0] == "workqueue" || random::one_in(4) {
        [Share::Thirds, Share::Others]
    } else {
        [Share::All; 2]
    };
    world.journal.event("origins", format_args!("{retentions:?}, {shares:?}"));
    let mut origins = Vec::new();
    for (name, retention) in ORIGINS.into_iter().zip(retentions) {
        let fields = json!({"subjects": [format!("{name}.*")], "retention": retention});
        origins.push(durable::create(&world, name, fields).await?);
    }
    let (mirrored, left, right) =
        (Feed::new(ORIGINS[0], shares[0]), Feed::new(ORIGINS[0], shares[1]), Feed::new(ORIGINS[1], Share::All));
    // Without a duplicate window, the ids of the messages cannot hide a repeat.
    let mirror = json!({"mirror": source(&mirrored), "allow_direct": true, "duplicate_window": 0});
    let merged = json!({"sources": [source(&left), source(&right)], "allow_direct": true, "duplicate_window": 0});
    let readers = [
        Reader { stream: durable::create(&world, "MIRROR", mirror).await?, seen: Seen::mirror(mirrored) },
        Reader { stream: durable::create(&world, "MERGED", merged).await?, seen: Seen::sourced(vec![left, right]) },
    ];
    // An interest stream drops messages until the copies have their consumers.
    for ((origin, retention), copies) in origins.iter().zip(retentions).zip([2, 1]) {
        if retention == "interest" {
            durable::until_state(origin, "consumer_count", copies, CATCH_UP_MS).await?;
        }
    }
    let load = CancellationToken::new();
    let publishers =
        Vec::from_iter(origins.iter().map(|origin| tokio::spawn(publish(Arc::clone(origin), load.clone()))));
    let readers = readers.map(|reader| tokio::spawn(reader.run(load.clone())));
    Ok(Box::pin(async move {
        load.cancel();
        let is_stopped = || publishers.iter().all(JoinHandle::is_finished);
        world.until(HEAL_MS, "the origins take the last messages", is_stopped).await?;
        let (counts, deadline) = (futures::future::try_join_all(publishers).await?, world.now_ms() + CATCH_UP_MS);
        for reader in readers {
            reader.await?.catch_up(&Vec::from_iter(ORIGINS.into_iter().zip(counts.iter().copied())), deadline).await?;
        }
        for (origin, _) in origins.iter().zip(retentions).filter(|(_, retention)| *retention != "limits") {
            durable::until_state(origin, "messages", 0, CATCH_UP_MS).await?;
            world.journal.count("origin-drained", 1);
        }
        Ok(())
    }))
}

fn source(feed: &Feed) -> Value {
    match feed.share {
        Share::All => json!({"name": feed.origin}),
        share => json!({"name": feed.origin, "filter_subject": format!("{}.{share:?}", feed.origin)}),
    }
}

/// Stores one message after the other, so that each payload can name its sequence. Returns their number.
async fn publish(origin: Arc<Stream>, load: CancellationToken) -> u64 {
    let mut count = 0;
    while !load.is_cancelled() {
        count += 1;
        let subject = format!("{}.{:?}", origin.name, Share::of(count));
        let seq = durable::store(&origin, &subject, &payload(&origin.name, count)).await;
        if seq != count {
            origin.world.journal.check(Err(anyhow!("{} stored its message {count} at {seq}", origin.name)));
        }
        sleep_ms(random::below(random::pick(&[5, 1200]))).await;
    }
    count
}

struct Reader {
    stream: Arc<Stream>,
    seen: Seen,
}

impl Reader {
    async fn run(mut self, load: CancellationToken) -> Self {
        while load.run_until_cancelled(sleep_ms(random::below(1500))).await.is_some() {
            let verdict = self.read(random::index(8)).await;
            self.stream.world.journal.check(verdict);
        }
        self
    }

    /// Reads the last `known` messages again, and those that follow them.
    async fn read(&mut self, known: usize) -> Result<()> {
        let first = self.seen.start_of_last(known);
        let found = durable::read(&self.stream, first).await;
        let added = self.seen.check(first, &found).with_context(|| self.stream.name.clone())?;
        self.stream.world.journal.count(if self.seen.is_mirror { "mirrored" } else { "sourced" }, added);
        Ok(())
    }

    /// Waits until the copy has its share of the origins' messages, and then reads all of it again.
    async fn catch_up(mut self, counts: &[(&str, u64)], deadline_ms: u64) -> Result<()> {
        let world = Arc::clone(&self.stream.world);
        while let Some(missing) = self.seen.missing(counts) {
            if world.now_ms() >= deadline_ms {
                let subject = format!("STREAM.INFO.{}", self.stream.name);
                let info = self.stream.client.api_until_done(&subject, &Value::Null).await?;
                let progress = &info[if self.seen.is_mirror { "mirror" } else { "sources" }];
                bail!("after {CATCH_UP_MS} ms, {} lacks {missing}: {progress}", self.stream.name);
            }
            world.run_for(200).await?;
            self.read(0).await?;
        }
        let (mut first, mut left) = (1, self.seen.len());
        while left > 0 {
            let found = durable::read(&self.stream, first).await;
            self.seen.check(first, &found).with_context(|| self.stream.name.clone())?;
            (first, left) = (found.last().map_or(first, |last| last.seq + 1), left.saturating_sub(found.len()));
            ensure!(
                left == 0 || world.now_ms() < deadline_ms + CATCH_UP_MS,
                "{} is unreadable at {first}",
                self.stream.name
            );
            world.run_for(50).await?;
        }
        durable::until_state(&self.stream, "messages", self.seen.len() as u64, CATCH_UP_MS).await
    }
}
