//! Publishes the copies of letters in order, and deletes each letter whose copy is acknowledged.

use std::sync::Arc;

use anyhow::{Context as _, anyhow};
use futures::future::join_all;
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::copy::Message;
use headwater_remote::{Connection, Error, PubAck, Publisher};
use serde::de::IgnoredAny;
use serde_json::json;

use super::args::RedriveArgs;
use super::letter::Letter;
use super::output::Output;
use super::retry::retry;
use super::routes::{Route, Routes};

type Outcome = Result<PubAck, Error>;

pub(super) struct Sender<'a> {
    args: &'a RedriveArgs,
    connection: Arc<Connection>,
    publisher: Publisher,
    routes: Routes<'a>,
    /// The letters in the next round. It doubles from 1, so that a missing permission stops the run at one letter.
    window: usize,
}

impl<'a> Sender<'a> {
    pub(super) fn new(args: &'a RedriveArgs, connection: &Arc<Connection>, routes: Routes<'a>) -> Self {
        Self { args, connection: Arc::clone(connection), publisher: Publisher::new(connection), routes, window: 1 }
    }

    /// Stops after the first round in which a publish or a delete fails.
    pub(super) async fn send(&mut self, mut letters: &[Letter], output: &mut Output<'_>) -> anyhow::Result<()> {
        while !letters.is_empty() {
            let (round, rest) = letters.split_at(self.window.min(letters.len()));
            Box::pin(self.round(round, output)).await?;
            letters = rest;
        }
        Ok(())
    }

    async fn round(&mut self, letters: &[Letter], output: &mut Output<'_>) -> anyhow::Result<()> {
        let mut routes = Vec::new();
        for letter in letters {
            routes.push(Box::pin(self.routes.route(letter)).await?);
        }
        let mut outcomes = self.publish(&routes).await.into_iter();
        let (mut sent, mut failure) = (Vec::new(), None);
        for (letter, route) in letters.iter().zip(&routes) {
            let stream = match route {
                Route::To(_, stream) => stream,
                Route::Blocked(why) => {
                    output.not_sent(letter, why);
                    continue;
                }
            };
            let why = match outcomes.next().expect("each copy has an outcome") {
                Ok(ack) if ack.stream == *stream => {
                    output.sent(letter, &ack);
                    sent.push(letter.message.seq);
                    continue;
                }
                Ok(ack) => format!("the acknowledgment came from stream {}", ack.stream),
                Err(error) => error.to_string(),
            };
            output.failed(letter, &why);
            let seq = letter.message.seq;
            failure.get_or_insert_with(|| anyhow!("stopped at letter {seq}, for stream {stream}: {why}"));
        }
        if !sent.is_empty() {
            self.window = (self.window * 2).min(usize::from(self.args.in_flight));
        }
        if !self.args.keep {
            let deletes = join_all(sent.iter().map(|seq| self.delete(*seq))).await;
            output.count_deleted(deletes.iter().filter(|delete| delete.is_ok()).count());
            deletes.into_iter().collect::<anyhow::Result<()>>()?;
        }
        failure.map_or(Ok(()), Err)
    }

    /// The outcome of each copy. One whose outcome is unknown is sent again, which its message id makes safe.
    async fn publish(&mut self, routes: &[Route]) -> Vec<Outcome> {
        let unsent = || Err(Error::Unavailable("not sent".to_owned()));
        let mut copies: Vec<(&Message, Outcome)> = Vec::new();
        for route in routes {
            if let Route::To(copy, _) = route {
                copies.push((copy, unsent()));
            }
        }
        let is_open = |outcome: &Outcome| outcome.as_ref().is_err_and(Error::is_transient);
        let (timeout, publisher) = (self.args.retry_for, &mut self.publisher);
        let attempt = async || {
            let open: Vec<&Message> = copies.iter().filter(|(_, last)| is_open(last)).map(|(copy, _)| *copy).collect();
            let outcomes = if open.is_empty() { Vec::new() } else { publisher.publish(&open).await };
            for ((_, last), outcome) in copies.iter_mut().filter(|(_, last)| is_open(last)).zip(outcomes) {
                *last = outcome;
            }
            // After a rejection nothing is sent again, because it would overtake the rejected letter.
            let errors = copies.iter().filter_map(|(_, last)| last.as_ref().err());
            errors.min_by_key(|error| error.is_transient()).cloned().map_or(Ok(()), Err)
        };
        let _is_in_the_outcomes: Result<(), Error> = retry(timeout, attempt).await;
        copies.into_iter().map(|(_, outcome)| outcome).collect()
    }

    async fn delete(&self, seq: u64) -> anyhow::Result<()> {
        let target = &self.args.target;
        // Erasing would rewrite a block file for each letter, although the message lives on in its stream.
        let (api, body) = (format!("STREAM.MSG.DELETE.{target}"), json!({"seq": seq, "no_erase": true}).to_string());
        let ask = async || self.connection.request::<IgnoredAny>(&api, body.clone()).await;
        match retry(self.args.retry_for, ask).await {
            Err(Error::Api(error)) if is_already_deleted(&error, seq) => Ok(()),
            outcome => outcome
                .map(|_| ())
                .with_context(|| format!("letter {seq} was sent, but cannot be deleted from stream {target}")),
        }
    }
}

fn is_already_deleted(found: &ApiError, seq: u64) -> bool {
    *found == error::sequence_not_found(seq) || *found == error::stream_msg_delete_failed("no message found")
}
