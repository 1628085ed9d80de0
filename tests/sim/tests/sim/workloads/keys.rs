//! Parallel workers on a consumer that orders its messages by key, while an administrator keeps updating it.

mod judge;

use std::sync::Arc;

use anyhow::{Context as _, Result};
use headwater_sim::{random, sleep_ms};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use self::judge::{Arrival, Order};
use super::{Check, Workload, durable};
use crate::client::Client;
use crate::stream::{Delivery, Pull, Stream};
use crate::world::{HEAL_MS, Phase, World};

const NAME: &str = "KEYS";
const CONSUMER: &str = "workers";
const WORKERS: usize = 4;
const ACK_WAIT_MS: u64 = 1000;

pub(super) const WORKLOAD: Workload = Workload {
    name: "keys",
    start: |world| Box::pin(start(world)),
    effects: &[
        "key-held",
        "key-held-across-crash",
        "key-overtaken",
        "key-redelivered",
        "key-confirmed",
        "key-consumer-updated",
        "key-sequences-compared",
    ],
};

struct Keys {
    stream: Arc<Stream>,
    order: Mutex<Order>,
    /// The number of keys. A message's key is the second token of its subject.
    keys: u64,
    /// The number of subjects of each key.
    subjects: u64,
}

async fn start(world: Arc<World>) -> Result<Check> {
    let retention = random::pick(&["limits", "interest", "workqueue"]);
    let fields = json!({"subjects": [format!("{NAME}.>")], "retention": retention});
    let stream = durable::create(&world, NAME, fields).await?;
    let (keys, subjects) = (random::pick(&[2, 4, 8]), random::pick(&[1, 3]));
    let this = Arc::new(Keys { stream, order: Mutex::default(), keys, subjects });
    this.stream.put_consumer(&this.random_config()).await?;
    let (work, load) = (CancellationToken::new(), CancellationToken::new());
    for _ in 0..WORKERS {
        tokio::spawn(work.clone().run_until_cancelled_owned(Arc::clone(&this).work()));
    }
    if !random::one_in(4) {
        tokio::spawn(load.clone().run_until_cancelled_owned(Arc::clone(&this).update()));
    }
    let producer = tokio::spawn(Arc::clone(&this).produce(load.clone()));
    Ok(Box::pin(async move {
        let _workers = work.drop_guard();
        load.cancel();
        world.until(HEAL_MS, "the stream takes the last messages", || producer.is_finished()).await?;
        let published = producer.await?;
        this.stream.until_consumed(CONSUMER, HEAL_MS).await?;
        if retention != "limits" {
            durable::until_state(&this.stream, "messages", 0, HEAL_MS).await?;
        }
        this.order.lock().check_consumed(published)
    }))
}

impl Keys {
    /// Every configuration divides the subjects into the same keys. No subject has a fourth token.
    fn random_config(&self) -> Value {
        let whole_subject = if self.subjects == 1 { "subject" } else { "2" };
        let order_key = random::pick(&["2", "1,2", "2,4", whole_subject]);
        let lookahead = random::pick(&["1", "2", "5", "20", ""]);
        let max_ack_pending: u64 = random::pick(&[2, 1000, 1000]);
        json!({
            "durable_name": CONSUMER, "ack_policy": "explicit", "ack_wait": ACK_WAIT_MS * 1_000_000,
            "max_ack_pending": max_ack_pending,
            "metadata": {"headwater.order_key": order_key, "headwater.order_lookahead": lookahead},
        })
    }

    async fn update(self: Arc<Self>) {
        let subject = format!("CONSUMER.CREATE.{NAME}.{CONSUMER}");
        loop {
            sleep_ms(random::below(4000)).await;
            let mut config = self.random_config();
            // A client that knows nothing of the keys must leave them unchanged.
            if random::one_in(3) {
                config["metadata"] = json!({"owner": "another tool"});
            }
            let request = json!({"stream_name": NAME, "config": config});
            let answer = self.stream.client.any().await.api(&subject, &request).await;
            let is_done = answer.is_some_and(|answer| answer["error"].is_null());
            self.stream.world.journal.count("key-consumer-updated", usize::from(is_done));
        }
    }

    /// Returns the number of messages, all of which were acknowledged.
    async fn produce(self: Arc<Self>, load: CancellationToken) -> u64 {
        let mut count = 0;
        while !load.is_cancelled() {
            let mut burst = Vec::new();
            for _ in 0..random::pick(&[1, 3, 8]) {
                count += 1;
                burst.push(self.publish(count));
            }
            futures::future::join_all(burst).await;
            sleep_ms(random::below(1200)).await;
        }
        count
    }

    async fn publish(&self, number: u64) {
        // The first key is the busiest.
        let key = random::below(self.keys).min(random::below(self.keys));
        let subject = format!("{NAME}.{key}.{}", random::below(self.subjects));
        let seq = durable::store(&self.stream, &subject, &number.to_string()).await;
        let journal = &self.stream.world.journal;
        journal.check(self.order.lock().acknowledged(seq, key, number, journal.count_of("down")));
    }

    async fn work(self: Arc<Self>) {
        let client = Client::new(&self.stream.world);
        loop {
            let connection = client.any().await;
            let pulled_at = self.order.lock().tick();
            let mut pull = Pull::send(connection, &self.stream, CONSUMER, random::pick(&[1, 3, 10]));
            while let Some(delivery) = pull.next().await {
                self.stream.world.journal.check(self.record(&delivery, pulled_at));
                tokio::spawn(Arc::clone(&self).handle(delivery));
                // The worker leaves while deliveries may be on their way to it.
                if random::one_in(20) {
                    break;
                }
            }
            drop(pull);
            sleep_ms(random::below(200)).await;
        }
    }

    fn record(&self, delivery: &Delivery, pulled_at: u64) -> Result<()> {
        let journal = &self.stream.world.journal;
        let arrival = Arrival {
            seq: delivery.seq,
            key: delivery.message.subject.split('.').nth(1).context("a subject has no key")?.parse()?,
            number: delivery.text().parse()?,
            consumer_seq: self.stream.was_always_replicated().then_some(delivery.consumer_seq),
            pulled_at,
            crashes: journal.count_of("down"),
        };
        journal.count("key-redelivered", usize::from(delivery.deliveries > 1));
        for effect in self.order.lock().delivered(&arrival)? {
            journal.count(effect, 1);
        }
        Ok(())
    }

    async fn handle(self: Arc<Self>, delivery: Delivery) {
        // The end of the run does not wait for `ack_wait` again and again.
        let is_reliable = *self.stream.world.phase.lock() == Phase::Healing;
        let is_slow = !is_reliable && random::one_in(8);
        sleep_ms(random::below(if is_slow { 3 * ACK_WAIT_MS } else { 60 })).await;
        let verb = match random::below(16) {
            0 if !is_reliable => return,
            1 => return delivery.tell("-NAK"),
            2 => return delivery.tell(r#"-NAK {"delay":300000000}"#),
            3 | 4 => "+TERM",
            _ => "+ACK",
        };
        self.order.lock().settling(delivery.seq);
        if random::one_in(3) {
            delivery.tell(verb);
        } else if delivery.confirm(verb).await {
            self.order.lock().confirmed(delivery.seq);
            self.stream.world.journal.count("key-confirmed", 1);
        }
    }
}
