//! Each TTL leaves one delete marker and each schedule fires once, also if it falls due while there is no leader.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use async_nats::jetstream::message::StreamMessage;
use futures::future::LocalBoxFuture;

use super::workload::{Application, Outcome, Publish, Setup, Shared, Workload};

/// Longer than any run.
const MARKER_TTL: Duration = Duration::from_secs(24 * 3600);
/// Rounded down to a whole second on the clock.
const SCHEDULE_DELAY: Duration = Duration::from_secs(2);

struct Ttls;

/// When each schedule is due, in Unix seconds.
struct Schedules(Arc<Shared<Vec<i64>>>);

fn expires(number: usize) -> bool {
    number % 4 != 3
}

pub(super) async fn ttls(setup: &mut Setup<'_>) -> anyhow::Result<Workload> {
    let stream = setup
        .stream("TTL", |config| {
            config.allow_message_ttl = true;
            config.allow_rollup = true;
            config.subject_delete_marker_ttl = Some(MARKER_TTL);
            // With more history, a message's TTL would be raised to the marker's.
            config.max_messages_per_subject = 1;
        })
        .await?;
    let message = |stream: &str, number: usize| Publish {
        subject: format!("{stream}.{number}"),
        headers: vec![("Nats-TTL", if expires(number) { "1s" } else { "24h" }.into())],
        payload: number.to_string(),
    };
    setup.publish(stream, Arc::default(), Ttls, message).await
}

pub(super) async fn schedules(setup: &mut Setup<'_>) -> anyhow::Result<Workload> {
    let stream = setup
        .stream("SCHEDULE", |config| {
            config.allow_message_schedules = true;
            config.allow_rollup = true;
        })
        .await?;
    let started = Instant::now();
    let created = setup.cluster.stream_info(&stream).await?.created;
    let deadlines = Arc::<Shared<Vec<i64>>>::default();
    let application = Schedules(Arc::clone(&deadlines));
    let message = move |stream: &str, number: usize| {
        let due = created + started.elapsed() + SCHEDULE_DELAY;
        deadlines.lock().push(due.unix_timestamp());
        let at = format!("@at {}T{:02}:{:02}:{:02}Z", due.date(), due.hour(), due.minute(), due.second());
        Publish {
            subject: format!("{stream}.schedule.{number}"),
            headers: vec![("Nats-Schedule", at), ("Nats-Schedule-Target", format!("{stream}.{number}"))],
            payload: number.to_string(),
        }
    };
    setup.publish(stream, Arc::default(), application, message).await
}

async fn last_message(outcome: &Outcome, number: usize) -> anyhow::Result<StreamMessage> {
    let subject = format!("{}.{number}", outcome.stream.cached_info().config.name);
    outcome.stream.get_last_raw_message_by_subject(&subject).await.context(subject)
}

/// Checks that the server added exactly `fired` messages, each in place of a published one.
fn check_counts(outcome: &Outcome, fired: usize) -> anyhow::Result<()> {
    let (state, published) = (&outcome.stream.cached_info().state, outcome.acks.len() as u64);
    let exact = (state.messages, state.last_sequence) == (published, published + fired as u64);
    ensure!(exact || !outcome.is_lossless(), "{published} published and {fired} timers, but {state:?}");
    Ok(())
}

impl Application for Ttls {
    fn check<'a>(&'a self, outcome: &'a Outcome) -> LocalBoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async move {
            for number in outcome.promised().rev() {
                let message = last_message(outcome, number).await?;
                let reason = message.headers.get("Nats-Marker-Reason").map(|reason| reason.as_str());
                if expires(number) {
                    ensure!(reason == Some("MaxAge") && message.payload.is_empty(), "message {number} left no marker");
                } else {
                    ensure!(message.sequence == outcome.acks[number].seq, "message {number} expired early");
                }
            }
            check_counts(outcome, outcome.promised().filter(|&number| expires(number)).count())
        })
    }
}

impl Application for Schedules {
    fn check<'a>(&'a self, outcome: &'a Outcome) -> LocalBoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async move {
            for number in outcome.promised().rev() {
                let (message, payload) = (last_message(outcome, number).await?, number.to_string());
                ensure!(message.payload == payload, "schedule {number} sent {:?}", message.payload);
                ensure!(message.time.unix_timestamp() >= self.0.lock()[number], "schedule {number} fired early");
            }
            check_counts(outcome, outcome.acks.len())
        })
    }
}
