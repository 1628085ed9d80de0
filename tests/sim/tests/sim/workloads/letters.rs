//! Jobs that workers terminate or ignore, or that a limit removes, on their way to a dead-letter stream that may take
//! them only late. Both streams have sync mode `always`, so no fault may lose or repeat a letter.

mod judge;

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use headwater_sim::{random, sleep_ms};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use self::judge::{Arrival, Job, Jobs, Rules, SOURCE};
use super::{Check, Workload, durable};
use crate::client::{Client, Message};
use crate::stream::{Changes, Delivery, Pull, Stream};
use crate::world::{HEAL_MS, Phase, World};

const TARGET: &str = "DEAD";
const FROM_KEY: &str = "headwater.dead_letters_from";
/// A source retries about once a second, so a letter that it repeats arrives within this time.
const REPEATED_MS: u64 = 3000;

pub(super) const WORKLOAD: Workload = Workload {
    name: "letters",
    start: |world| Box::pin(start(world)),
    effects: &[
        "letter-max-deliver",
        "letter-terminated",
        "letter-with-detail",
        "letter-evicted",
        "letter-expired",
        "letter-max-msgs",
        "letter-max-bytes",
        "letter-max-msgs-per-subject",
        "letter-never-delivered",
        "letter-ruled-out",
        "letters-held",
        "letters-stopped-publish",
    ],
};

/// How the target begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    Open,
    Missing,
    Full,
    /// It does not list the source.
    Unwilling,
}

struct Letters {
    source: Arc<Stream>,
    target: Target,
    rules: Rules,
    jobs: Mutex<Jobs>,
}

async fn start(world: Arc<World>) -> Result<Check> {
    let retention = random::pick(&["limits", "limits", "interest", "workqueue", "workqueue"]);
    let fields = source_fields(retention);
    let target = random::pick(&[Target::Open, Target::Missing, Target::Missing, Target::Full, Target::Unwilling]);
    world.journal.event("letters", format_args!("{fields}, {target:?}"));
    let source = durable::create(&world, SOURCE, fields).await?;
    let rules = Rules {
        source: source.config(),
        consumers: if retention == "workqueue" { ["a", "b"] } else { ["a", "ab"] },
        max_deliver: random::pick(&[1, 2, 3]),
        ack_wait_ms: random::pick(&[400, 1500]),
        skew_ms: world.settings.skew_ms,
    };
    let this = Arc::new(Letters { source, target, jobs: Mutex::new(Jobs::new(rules.clone())), rules });
    this.create_consumers(retention).await?;
    if target != Target::Missing {
        this.create_target().await?;
    }
    let (work, load) = (CancellationToken::new(), CancellationToken::new());
    let [first, second] = this.rules.consumers;
    for consumer in [first, first, second] {
        tokio::spawn(work.clone().run_until_cancelled_owned(Arc::clone(&this).work(consumer)));
    }
    tokio::spawn(load.clone().run_until_cancelled_owned(Arc::clone(&this).produce()));
    tokio::spawn(load.clone().run_until_cancelled_owned(Arc::clone(&this).open_late()));
    Ok(Box::pin(async move {
        let _workers = work.drop_guard();
        load.cancel();
        this.finish(retention).await
    }))
}

/// The source has up to two limits, each of which a burst of jobs or an ignored job reaches.
fn source_fields(retention: &str) -> Value {
    let mut fields = json!({"subjects": [format!("{SOURCE}.>")], "retention": retention, "duplicate_window": 0});
    for _ in 0..random::pick(&[0, 1, 1, 2]) {
        match random::below(5) {
            0 => fields["max_msgs"] = json!(5),
            1 => fields["max_bytes"] = json!(1200),
            2 => fields["max_age"] = json!(1_000_000_000),
            3 => fields["max_msgs_per_subject"] = json!(1),
            _ => fields["allow_msg_ttl"] = json!(true),
        }
    }
    let max_held_bytes = random::pick(&["1024", "4096", "8388608"]);
    fields["metadata"] =
        json!({"headwater.sync_mode": "always", "headwater.dead_letter_max_held_bytes": max_held_bytes});
    fields
}

impl Letters {
    /// A consumer's name lists the second tokens of the subjects that it filters on.
    async fn create_consumers(&self, retention: &str) -> Result<()> {
        for name in self.rules.consumers {
            let filters = Vec::from_iter(name.chars().map(|token| format!("{SOURCE}.{token}.*")));
            let mut config = json!({
                "durable_name": name, "filter_subjects": filters, "ack_policy": "explicit",
                "ack_wait": self.rules.ack_wait_ms * 1_000_000, "max_deliver": self.rules.max_deliver,
                "metadata": {"headwater.dead_letter_stream": TARGET},
            });
            // A job can then die while it waits for its key.
            if random::one_in(4) {
                config["metadata"]["headwater.order_key"] = json!("subject");
            }
            self.source.put_consumer(&config).await?;
        }
        // This one acknowledges nothing, and must cause no letter.
        if retention == "limits" {
            self.source.put_consumer(&json!({"durable_name": "idle", "ack_policy": "explicit"})).await?;
        }
        Ok(())
    }

    async fn create_target(&self) -> Result<()> {
        let world = &self.source.world;
        // No duplicate window outlasts a fault.
        let mut fields = json!({"subjects": [TARGET], "duplicate_window": 100_000_000});
        fields["metadata"] = json!({"headwater.sync_mode": "always"});
        if self.target != Target::Unwilling {
            fields["metadata"][FROM_KEY] = json!(SOURCE);
        }
        if self.target == Target::Full {
            (fields["max_msgs"], fields["discard"]) = (json!(2), json!("new"));
        }
        // The nemesis may already have damaged a store that it is going to replace.
        if self.target == Target::Missing {
            fields["num_replicas"] = json!(world.settings.hosts.min(3));
        }
        let target = durable::create(world, TARGET, fields).await?;
        // A resize repeats the whole configuration and can take effect late. It could then fill the target again, and
        // the lower limit would remove letters.
        if matches!(self.target, Target::Full | Target::Unwilling) {
            target.allow(Changes::default());
        }
        Ok(())
    }

    /// Makes the target take every letter. It may be repeated.
    async fn open(&self) -> Result<()> {
        let world = &self.source.world;
        let is_closed = self.target != Target::Open;
        world.journal.count("letters-held", usize::from(is_closed && self.source.held_bytes() > 0));
        let Some(target) = world.stream_named(TARGET) else { return self.create_target().await };
        if !matches!(self.target, Target::Full | Target::Unwilling) {
            return Ok(());
        }
        let mut config = target.config();
        config.max_msgs = -1;
        config.metadata.insert(FROM_KEY.into(), SOURCE.into());
        let subject = format!("STREAM.UPDATE.{TARGET}");
        target.client.api_until_done(&subject, &json!(config)).await.map(drop)
    }

    /// Mostly opens the target during the faults. If that fails, [`Self::finish`] does it.
    async fn open_late(self: Arc<Self>) {
        sleep_ms(2000 + random::below(random::pick(&[4000, 10_000, 60_000]))).await;
        let outcome = self.open().await;
        self.source.world.journal.event("target-opened", format_args!("{outcome:?}"));
    }

    async fn produce(self: Arc<Self>) {
        loop {
            let mut burst = Vec::new();
            for _ in 0..random::pick(&[1, 2, 8]) {
                burst.push(self.submit());
            }
            futures::future::join_all(burst).await;
            sleep_ms(random::below(1200)).await;
        }
    }

    /// Publishes a job once, because an age limit caps the duplicate window. Returns whether that was acknowledged.
    async fn submit(&self) -> bool {
        let (connection, journal) = (self.source.client.any().await, &self.source.world.journal);
        let subject = format!("{SOURCE}.{}.{}", random::pick(&["a", "b"]), random::below(3));
        let mut headers = Vec::new();
        if random::one_in(2) {
            headers.push(("Trace", format!("{:x}", random::next())));
            headers.push(("Nats-Msg-Id", format!("{:x}", random::next())));
        }
        if self.rules.source.allow_msg_ttl && !random::one_in(3) {
            headers.push(("Nats-TTL", "1s".to_owned()));
        }
        // As a job that was sent back from a dead-letter stream may have.
        if random::one_in(8) {
            headers.push(("Headwater-Dead-Letter-Reason", "earlier".to_owned()));
        }
        let job = Job { subject, headers, padding: random::pick(&[0, 40, 300]), sent_at_ms: journal.now_ms() };
        let number = self.jobs.lock().add(job.clone());
        let headers = Vec::from_iter(job.headers.iter().map(|(name, value)| (*name, value.as_str())));
        let payload = job.payload(number);
        let answer = connection.request(&job.subject, &headers, payload.as_bytes()).await;
        let Some(ack) = answer.as_ref().and_then(Message::json) else { return false };
        let is_stopped = ack["error"]["description"].as_str().is_some_and(|why| why.contains("held dead letters"));
        journal.count("letters-stopped-publish", usize::from(is_stopped));
        let Some(seq) = answer.as_ref().and_then(Message::acked_seq) else { return false };
        journal.check(self.jobs.lock().stored(number, seq));
        true
    }

    async fn work(self: Arc<Self>, consumer: &'static str) {
        let client = Client::new(&self.source.world);
        loop {
            let mut pull = Pull::send(client.any().await, &self.source, consumer, random::pick(&[1, 3, 10]));
            while let Some(delivery) = pull.next().await {
                tokio::spawn(Arc::clone(&self).handle(consumer, delivery));
            }
            // During a long pause, limits remove jobs that were never delivered.
            sleep_ms(random::below(if self.is_healing() || !random::one_in(6) { 200 } else { 3000 })).await;
        }
    }

    fn is_healing(&self) -> bool {
        *self.source.world.phase.lock() == Phase::Healing
    }

    async fn handle(self: Arc<Self>, consumer: &'static str, delivery: Delivery) {
        let (journal, deliveries) = (&self.source.world.journal, delivery.deliveries);
        let arrival = Arrival { consumer, seq: delivery.seq, deliveries, stored_ns: delivery.stored_ns };
        let number = self.jobs.lock().delivered(&delivery.text(), &arrival);
        let number = match number {
            Ok(number) => number,
            Err(violation) => return journal.check(Err(violation)),
        };
        // A slow worker answers after the job has died.
        let is_slow = !self.is_healing() && random::one_in(10);
        sleep_ms(random::below(if is_slow { 4000 } else { 40 })).await;
        // Every fifth job fails each time, unless a worker terminates it.
        match random::below(if number.is_multiple_of(5) { 4 } else { 12 }) {
            0 | 1 => {}
            2 => {
                self.jobs.lock().naked(number, consumer);
                delivery.tell("-NAK");
            }
            3 | 4 => {
                let detail = (!random::one_in(3)).then(|| format!("delivery {deliveries} failed"));
                let verb = detail.as_ref().map_or_else(|| "+TERM".to_owned(), |detail| format!("+TERM {detail}"));
                self.jobs.lock().terminating(number, consumer, detail);
                delivery.tell(&verb);
            }
            _ => self.acknowledge(number, consumer, &delivery).await,
        }
    }

    async fn acknowledge(&self, number: usize, consumer: &'static str, delivery: &Delivery) {
        self.jobs.lock().acking(number, consumer);
        if !delivery.confirm("+ACK").await {
            return;
        }
        self.jobs.lock().confirmed(number, consumer, self.source.world.now_ms());
        // An ack gets a reply even if a limit was faster. It was not if the leader still has the job afterwards.
        let (subject, request) = (format!("STREAM.MSG.GET.{SOURCE}"), json!({"seq": delivery.seq}));
        let answer = self.source.client.any().await.api(&subject, &request).await;
        if answer.is_some_and(|answer| answer["message"]["seq"] == delivery.seq) {
            self.jobs.lock().outlived_ack(number, consumer);
        }
    }

    async fn finish(&self, retention: &str) -> Result<()> {
        let world = &self.source.world;
        let deadline = world.now_ms() + HEAL_MS;
        while let Err(error) = self.open().await {
            ensure!(world.now_ms() < deadline, "the target does not open: {error:#}");
            world.run_for(500).await?;
        }
        while !self.submit().await {
            ensure!(world.now_ms() < deadline, "the source takes no job, although its target is open");
            world.run_for(250).await?;
        }
        // A publish that timed out can be stored at any later time, so only the jobs that are known by now are due.
        let due = self.jobs.lock().stored_jobs();
        // With an order, each job that the workers ignore holds up its key for all of its deliveries.
        for consumer in self.rules.consumers {
            self.source.until_consumed(consumer, 3 * HEAL_MS).await?;
        }
        world.until(HEAL_MS, "no letter is held", || self.source.held_bytes() == 0).await?;
        if retention != "limits" {
            durable::until_state(&self.source, "messages", 0, HEAL_MS).await?;
        }
        world.run_for(REPEATED_MS).await?;
        let target = world.stream_named(TARGET).context("the target is missing")?;
        let letters = target.read_all().await?;
        let effects = self.jobs.lock().check_letters(&letters, &due, self.source.was_always_replicated())?;
        for effect in effects {
            world.journal.count(effect, 1);
        }
        Ok(())
    }
}
