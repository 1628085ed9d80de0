//! Publishers that never retry: they pipeline plain messages or send atomic batches, often across a step-down.

mod judge;

use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, ensure};
use futures::future::join_all;
use headwater_sim::{random, sleep_ms};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use self::judge::{Burst, Outcome, Sent, payload};
use super::calm::Calm;
use super::{Check, Workload, durable};
use crate::client::{Client, Connection, Message, TIMEOUT_MS};
use crate::stream::Stream;
use crate::world::World;

const NAME: &str = "BATCHES";
/// The longest pause within a burst. Bursts then last about as long as a transfer.
const PAUSE_MS: u64 = 60;
/// With such pauses, a batch is often open when a fault strikes.
const SLOW_PAUSE_MS: u64 = 1000;
/// A healthy stream can be read within this time.
const READ_MS: u64 = 10_000;

pub(super) const WORKLOAD: Workload = Workload {
    name: "batches",
    start: |world| Box::pin(start(world)),
    effects: &["pipelined-stored", "batch-stored", "batch-incomplete", "burst-in-doubt", "transfer-unnoticed"],
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Pipelined,
    Atomic,
    /// An atomic batch that skips a number, so that its commit must fail.
    Gapped,
    /// An atomic batch that is never committed.
    Abandoned,
}

struct Publishers {
    stream: Arc<Stream>,
    sent: Mutex<Sent>,
}

async fn start(world: Arc<World>) -> Result<Check> {
    let fields = json!({"subjects": [NAME], "allow_atomic": true, "allow_direct": true});
    let stream = durable::create(&world, NAME, fields).await?;
    let (publishers, load) = (Arc::new(Publishers { stream, sent: Mutex::default() }), CancellationToken::new());
    publishers.cross_transfer(&Calm::before_faults(&publishers.stream).await?).await?;
    for _ in 0..2 {
        tokio::spawn(load.clone().run_until_cancelled_owned(Arc::clone(&publishers).run()));
    }
    Ok(Box::pin(async move {
        load.cancel();
        publishers.cross_transfer(&Calm::after_faults(&publishers.stream).await?).await?;
        publishers.judge().await
    }))
}

/// What the answer to a publish or a commit says about it.
fn outcome(answer: Option<Message>) -> Outcome {
    let Some(answer) = answer else { return Outcome::Unknown };
    let Some(ack) = answer.json() else { return Outcome::Rejected(answer.headers.trim().into()) };
    match ack["error"]["description"].as_str() {
        Some(error) if error.contains("the outcome is unknown") => Outcome::Unknown,
        Some(error) => Outcome::Rejected(error.into()),
        None => Outcome::Stored(ack["seq"].as_u64().expect("an acknowledgement has a sequence")),
    }
}

async fn step_down(client: &Client) {
    sleep_ms(random::below(PAUSE_MS)).await;
    client.any().await.api(&format!("STREAM.LEADER.STEPDOWN.{NAME}"), &Value::Null).await;
}

impl Publishers {
    async fn run(self: Arc<Self>) {
        use Kind::{Abandoned, Atomic, Gapped, Pipelined};
        loop {
            sleep_ms(random::below(1500)).await;
            let connection = self.stream.client.any().await;
            let kind = random::pick(&[Pipelined, Pipelined, Pipelined, Atomic, Atomic, Atomic, Gapped, Abandoned]);
            let disturb = async {
                if random::one_in(10) {
                    step_down(&self.stream.client).await;
                }
                let end = durable::state(&self.stream, "last_seq").await;
                self.sent.lock().ends.extend(end);
            };
            tokio::join!(
                self.send(&connection, kind, random::pick(&[0, 0, PAUSE_MS, PAUSE_MS, SLOW_PAUSE_MS])),
                disturb
            );
        }
    }

    /// Sends a burst, and waits for its answers. Returns its number.
    async fn send(&self, connection: &Connection, kind: Kind, pause_ms: u64) -> usize {
        let len = 2 + random::index(6);
        let burst = self.sent.lock().begin(kind != Kind::Pipelined, len);
        let (id, has_end_marker) = (burst.to_string(), kind != Kind::Pipelined && random::one_in(3));
        let (count, mut answers) = (len + usize::from(has_end_marker), Vec::new());
        for nth in 0..count {
            let (mut inbox, is_last) = (connection.inbox(), nth + 1 == count);
            let number = (nth + 1 + usize::from(is_last && kind == Kind::Gapped)).to_string();
            let commit = ("Nats-Batch-Commit", if has_end_marker { "eob" } else { "1" });
            let headers = [("Nats-Batch-Id", id.as_str()), ("Nats-Batch-Sequence", &number), commit];
            let (headers, is_answered) = match kind {
                Kind::Pipelined => (&headers[..0], true),
                Kind::Atomic | Kind::Gapped if is_last => (&headers[..], true),
                _ => (&headers[..2], false),
            };
            let reply = is_answered.then_some(inbox.subject.as_str());
            connection.publish(NAME, reply, headers, payload(burst, nth).as_bytes());
            if is_answered {
                answers.push(tokio::spawn(async move { outcome(inbox.next(TIMEOUT_MS).await) }));
            }
            if pause_ms > 0 {
                sleep_ms(random::below(pause_ms)).await;
            }
        }
        let mut outcomes = Vec::from_iter(join_all(answers).await.into_iter().map(|outcome| outcome.expect("it ends")));
        let journal = &self.stream.world.journal;
        for outcome in &outcomes {
            match outcome {
                Outcome::Stored(_) if kind == Kind::Pipelined => journal.count("pipelined-stored", 1),
                Outcome::Stored(_) if kind == Kind::Gapped => {
                    journal.check(Err(anyhow!("burst {burst} is acknowledged, although it skips a number")));
                }
                Outcome::Stored(_) => journal.count("batch-stored", 1),
                Outcome::Rejected(why) if kind == Kind::Atomic && why.contains("incomplete") => {
                    journal.count("batch-incomplete", 1);
                }
                Outcome::Rejected(_) => {}
                Outcome::Unknown => journal.count("burst-in-doubt", 1),
            }
        }
        if matches!(kind, Kind::Gapped | Kind::Abandoned) {
            outcomes = vec![Outcome::Rejected("it was never complete".into())];
        }
        self.sent.lock().bursts[burst].outcomes = outcomes;
        burst
    }

    /// Sends both kinds of burst through every node while the leader steps down. None of them may fail.
    async fn cross_transfer(&self, calm: &Calm) -> Result<()> {
        // An older connection may lead to a node that has lost power, and not have been reset yet.
        let (stream, client, mut connections) = (&self.stream, Client::new(&self.stream.world), Vec::new());
        for host in stream.world.hosts() {
            connections.extend(client.to(host).await);
        }
        let leader = stream.leader().ok();
        let bursts = connections
            .iter()
            .flat_map(|connection| [Kind::Pipelined, Kind::Atomic].map(|kind| self.send(connection, kind, PAUSE_MS)));
        let (bursts, ()) = tokio::join!(join_all(bursts), step_down(&client));
        if calm.lasts() {
            for burst in bursts {
                let Burst { outcomes, .. } = &self.sent.lock().bursts[burst];
                let is_stored = outcomes.iter().all(|outcome| matches!(outcome, Outcome::Stored(_)));
                ensure!(is_stored, "nothing failed, but burst {burst} got {outcomes:?} during a step-down");
            }
            stream.world.journal.count("transfer-unnoticed", usize::from(stream.leader().ok() != leader));
        }
        Ok(())
    }

    async fn judge(&self) -> Result<()> {
        let (stream, world) = (&self.stream, &self.stream.world);
        let info = stream.client.api_until_done(&format!("STREAM.INFO.{NAME}"), &Value::Null).await?;
        let last_seq = info["state"]["last_seq"].as_u64().context("the info has no last sequence")?;
        let (mut stored, deadline) = (Vec::<durable::Stored>::new(), world.now_ms() + READ_MS);
        let mut read = 0;
        // Messages in doubt may still arrive, so this ends where the stream ended at one moment.
        while read < last_seq {
            ensure!(world.now_ms() < deadline, "only {read} of {last_seq} messages can be read");
            stored.extend(durable::read(stream, read + 1).await.into_iter().filter(|message| message.seq <= last_seq));
            read = stored.last().map_or(0, |last| last.seq);
            world.run_for(50).await?;
        }
        self.sent.lock().check(&stored)
    }
}
