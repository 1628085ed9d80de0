//! A work queue whose workers ack, nak, terminate and report progress, often several times in one write.

mod judge;

use std::sync::Arc;

use anyhow::Result;
use headwater_core::ids::Term;
use headwater_sim::{random, sleep_ms};
use parking_lot::Mutex;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use self::judge::{Delivery, Jobs, NAK_DELAY_MS, Verb};
use super::calm::Calm;
use super::{Check, Workload, durable};
use crate::client::{Client, Connection, Message, TIMEOUT_MS};
use crate::stream::Stream;
use crate::world::{HEAL_MS, World};

const NAME: &str = "QUEUE";
const WORKERS: usize = 3;
const PULL_EXPIRES_MS: u64 = 1500;
const SHORT_ACK_WAIT_MS: u64 = 1500;
/// So long that its end cannot pass for the effect of a nak.
const LONG_ACK_WAIT_MS: u64 = 8000;
/// From this delivery on, a worker acks the job.
const LAST_DELIVERY: u64 = 4;
/// The number of jobs that are published after the faults, whose redeliveries are timed.
const TIMED_JOBS: usize = 16;

pub(super) const WORKLOAD: Workload = Workload {
    name: "queue",
    start: |world| Box::pin(start(world)),
    effects: &["job-queued", "job-confirmed", "job-redelivered", "redelivery-timed", "nak-after-progress-timed"],
};

struct Queue {
    stream: Arc<Stream>,
    jobs: Mutex<Jobs>,
    /// The connections of the workers.
    client: Mutex<Arc<Client>>,
    /// The period in which redeliveries are timed, and the term of its leader.
    calm: Mutex<Option<(Calm, Option<Term>)>>,
}

async fn start(world: Arc<World>) -> Result<Check> {
    let stream = durable::create(&world, NAME, json!({"subjects": [NAME], "retention": "workqueue"})).await?;
    let ack_wait_ms = random::pick(&[SHORT_ACK_WAIT_MS, LONG_ACK_WAIT_MS]);
    let config = json!({"durable_name": "workers", "ack_policy": "explicit", "ack_wait": ack_wait_ms * 1_000_000});
    let request = json!({"stream_name": NAME, "config": config});
    stream.client.api_until_done(&format!("CONSUMER.CREATE.{NAME}.workers"), &request).await?;
    let (jobs, client) = (Mutex::new(Jobs::new(ack_wait_ms)), Mutex::new(Client::new(&world)));
    let queue = Arc::new(Queue { stream, jobs, client, calm: Mutex::default() });
    let (work, load) = (CancellationToken::new(), CancellationToken::new());
    for _ in 0..WORKERS {
        tokio::spawn(work.clone().run_until_cancelled_owned(Arc::clone(&queue).work()));
    }
    tokio::spawn(load.clone().run_until_cancelled_owned(Arc::clone(&queue).produce()));
    Ok(Box::pin(async move {
        let _workers = work.drop_guard();
        load.cancel();
        // An older connection may lead to a node that has lost power, and not have been reset yet.
        *queue.client.lock() = Client::new(&world);
        let calm = Calm::after_faults(&queue.stream).await?;
        *queue.calm.lock() = Some((calm, queue.term()));
        let timed = Arc::clone(&queue);
        let timed = tokio::spawn(async move { timed.submit(TIMED_JOBS).await });
        world.until(HEAL_MS, "the queue takes jobs", || timed.is_finished()).await?;
        durable::until_state(&queue.stream, "messages", 0, HEAL_MS).await?;
        queue.jobs.lock().check_drained()
    }))
}

impl Queue {
    fn term(&self) -> Option<Term> {
        self.stream.replicas().filter_map(|(_, replica)| Some(replica.raft()?.role_state().term)).max()
    }

    /// A change of the leader ends the calm too, because a delivery that it interrupts waits for `ack_wait`.
    fn is_calm(&self) -> bool {
        self.calm.lock().as_ref().is_some_and(|(calm, term)| calm.lasts() && *term == self.term())
    }

    async fn produce(self: Arc<Self>) {
        loop {
            sleep_ms(random::below(1500)).await;
            self.submit(random::pick(&[1, 1, 4])).await;
        }
    }

    async fn submit(&self, count: usize) {
        let submit = |_| async {
            let (job, journal) = (self.jobs.lock().add(self.is_calm()), &self.stream.world.journal);
            let seq = durable::store(&self.stream, NAME, &job.to_string()).await;
            journal.check(self.jobs.lock().acknowledged(job, seq));
            journal.count("job-queued", 1);
        };
        futures::future::join_all((0..count).map(submit)).await;
    }

    async fn work(self: Arc<Self>) {
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{NAME}.workers");
        loop {
            let client = Arc::clone(&self.client.lock());
            let (connection, batch) = (client.any().await, random::pick(&[1, 3, 10]));
            let (mut inbox, pulled_at_ms) = (connection.subscribe(), self.stream.world.now_ms());
            let pull = json!({"batch": batch, "expires": PULL_EXPIRES_MS * 1_000_000}).to_string();
            connection.publish(&subject, Some(&inbox.subject), &[], pull.as_bytes());
            for _ in 0..batch {
                let message = inbox.next(PULL_EXPIRES_MS + TIMEOUT_MS).await;
                let Some(message) = message.filter(|message| message.reply.is_some()) else {
                    sleep_ms(200).await;
                    break;
                };
                tokio::spawn(Arc::clone(&self).handle(Arc::clone(&connection), message, pulled_at_ms));
            }
        }
    }

    async fn handle(self: Arc<Self>, connection: Arc<Connection>, message: Message, pulled_at_ms: u64) {
        let (seq, deliveries) = message.delivery().expect("a delivery has an ack subject");
        let (world, subject) = (&self.stream.world, message.reply.expect("it is a delivery"));
        let job = String::from_utf8_lossy(&message.payload).parse().expect("a job is a number");
        let delivery = Delivery { job, seq, pulled_at_ms, at_ms: world.now_ms(), is_calm: self.is_calm() };
        world.journal.count("job-redelivered", usize::from(deliveries > 1));
        let verdict = self.jobs.lock().delivered(&delivery);
        world.journal.check(verdict.map(|timed| {
            let Some(verbs) = timed else { return };
            world.journal.count("redelivery-timed", 1);
            world.journal.count("nak-after-progress-timed", usize::from(verbs.ends_with(&[Verb::Progress, Verb::Nak])));
        }));
        // By then, the leader has everything that the job's previous worker wrote.
        sleep_ms(30).await;
        let verbs = self.choose_verbs(deliveries);
        self.jobs.lock().answered(job, &verbs, world.now_ms());
        let (mut inbox, wants_reply) = (connection.inbox(), !random::one_in(4));
        for verb in &verbs {
            let reply = (wants_reply && verb.settles()).then_some(inbox.subject.as_str());
            connection.publish(&subject, reply, &[], text(*verb).as_bytes());
        }
        if inbox.next(TIMEOUT_MS).await.is_some_and(|answer| answer.status().is_none()) {
            self.jobs.lock().confirmed(job, world.now_ms());
            world.journal.count("job-confirmed", 1);
        }
    }

    fn choose_verbs(&self, deliveries: u64) -> Vec<Verb> {
        use Verb::{Ack, DelayedNak, Nak, Progress, Term};
        loop {
            let verbs = match random::below(8) {
                _ if deliveries >= LAST_DELIVERY => vec![Ack],
                0..3 => vec![Ack],
                // What some frameworks send for a handler that fails.
                3 => vec![Progress, random::pick(&[Nak, DelayedNak])],
                _ => (0..random::pick(&[0, 1, 1, 1, 2, 2, 2, 3]))
                    .map(|_| random::pick(&[Ack, Term, Nak, Nak, DelayedNak, DelayedNak, Progress, Progress]))
                    .collect(),
            };
            // The end of the run does not wait for a long `ack_wait` again and again.
            let due = self.jobs.lock().due_after(&verbs);
            if self.calm.lock().is_none() || due.is_none_or(|due| *due.end() < LONG_ACK_WAIT_MS) {
                return verbs;
            }
        }
    }
}

fn text(verb: Verb) -> String {
    match verb {
        Verb::Ack => "+ACK".into(),
        Verb::Term => "+TERM".into(),
        Verb::Progress => "+WPI".into(),
        Verb::Nak => "-NAK".into(),
        Verb::DelayedNak => format!("-NAK {}", json!({"delay": NAK_DELAY_MS * 1_000_000})),
    }
}
