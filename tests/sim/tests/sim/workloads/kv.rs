//! Clients of a key-value bucket in sync mode `always`, whose history must be linearizable. In half of the runs
//! the bucket has `headwater.linearizable_reads`, and that includes its direct gets.
//!
//! No request waits for an earlier one, so a node that hangs keeps getting its share. Requests are denser after a
//! change that can leave a node with an outdated or volatile state.

mod bucket;
mod judge;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};
use headwater_core::ids::Term;
use headwater_protocol::api::linearizable_reads;
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_sim::{random, sleep_ms};
use tokio::time::timeout;

use self::bucket::{Bucket, NAME, PREFIX};
use self::judge::{Answer, Operation, Request, is_complete, judge};
use super::{Check, Workload};
use crate::stream::{Changes, MODES, Stream, config};
use crate::world::{HEAL_MS, World};

const TICK_MS: u64 = 20;
/// The mean number of ticks between requests, normally and after a change.
const TICKS_CALM: u64 = 15;
const TICKS_ALERT: u64 = 4;
const ALERT_MS: u64 = 1000;
/// The events in the journal that count as a change, besides those of the stream's terms and leaders.
const CHANGES: [&str; 4] = ["step-down", "disk-hung", "disk-slow", "clock-jump"];
/// The number of keys in use. The oldest is retired regularly, so that creates and "not found" occur throughout.
const KEYS: usize = 3;
const NEW_KEY_EVERY_MS: u64 = 4000;

pub(super) const WORKLOAD: Workload = Workload {
    name: "kv",
    start: |world| Box::pin(start(world)),
    effects: &[
        "kv-put",
        "kv-created",
        "kv-updated",
        "kv-appended",
        "kv-conflict",
        "kv-leader-read",
        "kv-direct-get",
        "kv-linearizable-get",
        "kv-not-found",
        "kv-deposed-leader-asked",
        "kv-unanswered-write-stored",
    ],
};

async fn start(world: Arc<World>) -> Result<Check> {
    let mut config = StreamConfig {
        name: NAME.into(),
        subjects: vec![format!("{PREFIX}>")],
        num_replicas: super::random_replicas(&world).min(3),
        max_msgs_per_subject: random::pick(&[1, 5, -1, -1]),
        allow_direct: true,
        ..config(random::pick(&[MODES[0], MODES[0], MODES[1]]))
    };
    if random::one_in(2) {
        config.metadata.insert(linearizable_reads::KEY.into(), linearizable_reads::ON.into());
    }
    let stream = Stream::create_by_api(&world, &config).await?;
    stream.allow(Changes { replicas: true, ..Changes::default() });
    let clients = Arc::new(Clients { bucket: Bucket::new(stream), world, alert_until_ms: AtomicU64::new(0) });
    let load = tokio::spawn(Arc::clone(&clients).run());
    Ok(Box::pin(async move {
        load.abort();
        timeout(Duration::from_millis(HEAL_MS), clients.finish()).await.context("the bucket does not answer")?
    }))
}

struct Clients {
    world: Arc<World>,
    bucket: Bucket,
    alert_until_ms: AtomicU64,
}

impl Clients {
    async fn run(self: Arc<Self>) {
        let observe = || (self.leaders(), CHANGES.map(|kind| self.world.journal.count_of(kind)));
        let mut before = observe();
        loop {
            sleep_ms(TICK_MS).await;
            let now = observe();
            if now != before {
                self.alert_until_ms.store(self.world.now_ms() + ALERT_MS, Ordering::Relaxed);
            }
            // A new leader's first write is the first that its predecessor can miss.
            for (host, _) in now.0.iter().filter(|leader| !before.0.contains(leader)) {
                self.spawn(*host, self.random_key(), Request::Put);
            }
            before = now;
            if random::one_in(if self.is_alert() { TICKS_ALERT } else { TICKS_CALM }) {
                let key = self.random_key();
                let request = self.random_request(key);
                // Sometimes two clients race with the same request.
                (0..random::pick(&[1, 1, 1, 1, 2])).for_each(|_| self.spawn(self.world.random_host(), key, request));
            }
        }
    }

    /// The hosts that believe that they lead, with their terms.
    fn leaders(&self) -> Vec<(usize, Option<Term>)> {
        let leaders = self.bucket.stream.replicas().filter(|(_, replica)| replica.leads());
        leaders.map(|(host, replica)| (host, replica.raft().map(|raft| raft.role_state().term))).collect()
    }

    fn is_alert(&self) -> bool {
        self.world.now_ms() < self.alert_until_ms.load(Ordering::Relaxed)
    }

    fn random_key(&self) -> usize {
        (self.world.now_ms() / NEW_KEY_EVERY_MS) as usize + random::index(KEYS)
    }

    fn random_request(&self, key: usize) -> Request {
        let history = self.bucket.history.lock();
        let newest = |is_relevant: &dyn Fn(&Operation) -> bool| {
            let answers = history.iter().filter(|operation| is_relevant(operation)).filter_map(|op| op.completed);
            answers.map(|(_, answer)| answer.seq()).max().unwrap_or(0)
        };
        match random::below(12) {
            0..2 => Request::Put,
            2 => Request::Update(0),
            3..6 => Request::Update(newest(&|op| op.key == key && !matches!(op.request, Request::Append(_)))),
            6..8 => Request::Append(newest(&|_| true)),
            8..10 => Request::LeaderRead,
            _ => self.bucket.direct_get,
        }
    }

    fn spawn(self: &Arc<Self>, host: usize, key: usize, request: Request) {
        let this = Arc::clone(self);
        tokio::spawn(async move {
            let Some(answer) = this.bucket.send(host, key, request).await else { return };
            this.world.journal.count(effect(request, answer), 1);
            if matches!(answer, Answer::Stored(_)) {
                this.read_back(host, key);
            }
            // What one replica has shown, no other may miss.
            if request == Request::LinearizableGet && matches!(answer, Answer::Found(_)) && random::one_in(3) {
                this.spawn(this.world.random_host(), key, request);
            }
        });
    }

    /// Follows a write that `host` has just acknowledged with the reads that are most likely to miss it.
    fn read_back(self: &Arc<Self>, host: usize, key: usize) {
        let leader = self.bucket.stream.leader().ok();
        let is_linearizable = self.bucket.direct_get == Request::LinearizableGet;
        if is_linearizable {
            self.spawn(self.world.random_host(), key, Request::LinearizableGet);
        }
        for (deposed, _) in self.leaders().into_iter().filter(|(other, _)| Some(*other) != leader) {
            self.world.journal.count("kv-deposed-leader-asked", 1);
            self.spawn(deposed, key, Request::LeaderRead);
            self.spawn(deposed, key, Request::Append(0));
            if is_linearizable {
                self.spawn(deposed, key, Request::LinearizableGet);
            }
        }
        match random::below(if self.is_alert() { 2 } else { 4 }) {
            0 => self.spawn(host, key, self.bucket.direct_get),
            1 => self.spawn(self.world.random_host(), key, Request::LeaderRead),
            _ => {}
        }
    }

    /// Reads every key and the whole stream, and judges the history.
    async fn finish(&self) -> Result<()> {
        let keys = self.bucket.history.lock().iter().map(|operation| operation.key + 1).max().unwrap_or(0);
        futures::future::join_all((0..keys).map(async |key| {
            while let None | Some(Answer::Rejected) =
                self.bucket.send(self.world.random_host(), key, Request::LeaderRead).await
            {
                sleep_ms(250).await;
            }
        }))
        .await;
        let keeps_all = self.bucket.stream.config().max_msgs_per_subject < 0;
        let log = loop {
            if let Some((scan, log)) = self.bucket.scan().await?
                && (!keeps_all || is_complete(&self.bucket.history.lock(), &scan, &log)?)
            {
                break log;
            }
            sleep_ms(250).await;
        };
        let history = self.bucket.history.lock();
        judge(&history, &log)?;
        let unanswered = log.iter().filter(|version| history[version.value].completed.is_none());
        self.world.journal.count("kv-unanswered-write-stored", unanswered.count());
        Ok(())
    }
}

/// How the journal counts an answer.
fn effect(request: Request, answer: Answer) -> &'static str {
    match (request, answer) {
        (_, Answer::Rejected) => "kv-rejected",
        (_, Answer::Conflict(_)) => "kv-conflict",
        (_, Answer::NotFound) => "kv-not-found",
        (Request::Put, _) => "kv-put",
        (Request::Update(0), _) => "kv-created",
        (Request::Update(_), _) => "kv-updated",
        (Request::Append(_), _) => "kv-appended",
        (Request::LeaderRead, _) => "kv-leader-read",
        (Request::DirectGet, _) => "kv-direct-get",
        (Request::LinearizableGet, _) => "kv-linearizable-get",
    }
}
