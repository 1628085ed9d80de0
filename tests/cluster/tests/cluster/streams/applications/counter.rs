//! A counter adds each acknowledged increment exactly once.

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use futures::future::LocalBoxFuture;
use serde_json::Value;

use super::workload::{Application, Outcome, Publish, Setup, Workload};

struct Counter;

fn increment(number: usize) -> i64 {
    (number as i64 + 1) * if number % 3 == 2 { -1 } else { 1 }
}

pub(super) async fn start(setup: &mut Setup<'_>) -> anyhow::Result<Workload> {
    let stream = setup
        .stream("COUNTER", |config| {
            config.allow_message_counter = true;
            config.max_messages_per_subject = 1;
        })
        .await?;
    let message = |stream: &str, number| Publish {
        subject: format!("{stream}.total"),
        headers: vec![("Nats-Incr", format!("{:+}", increment(number)))],
        payload: String::new(),
    };
    setup.publish(stream, Arc::default(), Counter, message).await
}

impl Application for Counter {
    fn check<'a>(&'a self, outcome: &'a Outcome) -> LocalBoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async move {
            let last = outcome.stream.get_raw_message(outcome.stream.cached_info().state.last_sequence).await?;
            let stored: Value = serde_json::from_slice(&last.payload)?;
            let mut total: i64 = stored["val"].as_str().context("no value is stored")?.parse()?;
            ensure!(outcome.acks.iter().any(|ack| ack.val.is_some()), "no acknowledgement has a value");
            for number in outcome.promised().rev() {
                // The acknowledgement of a duplicate has no value.
                if let Some(value) = &outcome.acks[number].val {
                    ensure!(
                        value.parse() == Ok(total),
                        "increment {number} gave {value}, but {stored} implies {total}"
                    );
                }
                total -= increment(number);
            }
            ensure!(!outcome.is_lossless() || total == 0, "{stored} is off by {total}");
            Ok(())
        })
    }
}
