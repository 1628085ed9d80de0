//! Decides where the copy of a letter goes, or why it cannot be sent.
//!
//! A copy is published only to a subject that its stream listens on. Otherwise a stored subject such as one of the
//! JetStream API, which a subject transform can produce, would be a request in the user's name.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use headwater_protocol::api::error::STREAM_NOT_FOUND;
use headwater_protocol::copy::Message;
use headwater_protocol::mapping::Mapping;
use headwater_protocol::subject;
use headwater_remote::Connection;
use serde_json::{Value, json};

use super::args::RedriveArgs;
use super::interest::Interest;
use super::letter::Letter;
use super::redirect::Redirect;
use super::retry::retry;

pub(super) enum Route {
    /// The copy, and the stream that must store it.
    To(Message, String),
    /// Why the letter stays in the target.
    Blocked(String),
}

pub(super) struct Routes<'a> {
    args: &'a RedriveArgs,
    connection: Arc<Connection>,
    redirect: Option<Redirect>,
    max_payload: usize,
    /// The configuration of each stream that was looked up, or null if it does not exist.
    configs: BTreeMap<String, Value>,
    /// For those of them that have interest retention.
    interests: BTreeMap<String, Interest>,
    /// The last subject on which no stream listened, so that a literal `--to` is looked up once.
    unheard: Option<Vec<u8>>,
}

impl<'a> Routes<'a> {
    pub(super) fn new(
        args: &'a RedriveArgs,
        connection: &Arc<Connection>,
        redirect: Option<Redirect>,
        max_payload: usize,
    ) -> Self {
        Self {
            args,
            connection: Arc::clone(connection),
            redirect,
            max_payload,
            configs: BTreeMap::new(),
            interests: BTreeMap::new(),
            unheard: None,
        }
    }

    pub(super) async fn route(&mut self, letter: &Letter) -> anyhow::Result<Route> {
        if letter.is_damaged {
            return Ok(Route::Blocked("it is damaged: its content was unreadable in its stream".to_owned()));
        }
        let (subject, stream) = match &self.redirect {
            None => (letter.message.subject.to_vec(), letter.stream.clone()),
            Some(redirect) => {
                let Some(subject) = redirect.apply(&letter.message.subject, letter.message.seq) else {
                    return Ok(Route::Blocked("--to does not map its subject to a valid one".to_owned()));
                };
                let Some(stream) = self.listener(&subject).await? else {
                    let why = format!("--to: no stream listens on {}", String::from_utf8_lossy(&subject));
                    self.unheard = Some(subject);
                    return Ok(Route::Blocked(why));
                };
                (subject, stream)
            }
        };
        self.look_up(&stream).await?;
        Ok(match self.copy(letter, subject, &stream) {
            Ok(copy) => Route::To(copy, stream),
            Err(why) => Route::Blocked(why.to_string()),
        })
    }

    /// The stream that stores what is published to `subject`.
    async fn listener(&self, subject: &[u8]) -> anyhow::Result<Option<String>> {
        if let Some((name, _)) = self.configs.iter().find(|(_, config)| listens(config, subject)) {
            return Ok(Some(name.clone()));
        }
        if self.unheard.as_deref() == Some(subject) {
            return Ok(None);
        }
        let subject = String::from_utf8_lossy(subject);
        let body = json!({"subject": subject}).to_string();
        let ask = async || self.connection.request::<Value>("STREAM.NAMES", body.clone()).await;
        let names = retry(self.args.retry_for, ask).await.context("cannot find the stream for --to")?;
        Ok(names["streams"][0].as_str().map(str::to_owned))
    }

    async fn look_up(&mut self, stream: &str) -> anyhow::Result<()> {
        if !self.configs.contains_key(stream) {
            let config = match retry(self.args.retry_for, async || self.connection.stream_info(stream).await).await {
                Err(error) if error.is(&STREAM_NOT_FOUND) => Value::Null,
                info => info.with_context(|| format!("stream {stream}"))?.config,
            };
            if config["retention"] == "interest" {
                let interest = Box::pin(Interest::read(&self.connection, stream, self.args.retry_for)).await;
                let interest = interest.with_context(|| format!("cannot list the consumers of stream {stream}"))?;
                self.interests.insert(stream.to_owned(), interest);
            }
            self.configs.insert(stream.to_owned(), config);
        }
        Ok(())
    }

    fn copy(&self, letter: &Letter, subject: Vec<u8>, stream: &str) -> anyhow::Result<Message> {
        let (config, target) = (&self.configs[stream], self.args.target.as_str());
        let shown = String::from_utf8_lossy(&subject).into_owned();
        ensure!(!config.is_null(), "stream {stream} does not exist; name a subject with --to");
        ensure!(stream != target, "stream {stream} is the one that holds the letter");
        // A read replaces the bytes that are not UTF-8, so the subject may not be the stored one.
        ensure!(
            subject::is_valid(&subject) && !shown.contains(char::REPLACEMENT_CHARACTER),
            "{shown} is not a valid UTF-8 subject; name one with --to"
        );
        ensure!(listens(config, &subject), "stream {stream} does not listen on {shown}; name a subject with --to");
        if self.redirect.is_none() && transform(config, &subject).is_some() {
            bail!("the subject transform of stream {stream} would change {shown} again; name a subject with --to");
        }
        ensure!(config["no_ack"] != true, "stream {stream} does not acknowledge publishes (no_ack)");
        ensure!(config["allow_msg_counter"] != true, "stream {stream} holds counters, which would count it twice");
        ensure!(
            self.interests.get(stream).is_none_or(|interest| interest.wants(stored_as(config, &subject).as_deref())),
            "stream {stream} would drop it: it has interest retention, and no consumer's filter matches {shown}"
        );
        let headers = letter.headers_of_copy(target, stream, &subject, config["allow_msg_ttl"] == true);
        let payload = letter.message.payload.clone();
        let size = (headers.len() + payload.len()) as u64;
        let max_msg_size = config["max_msg_size"].as_u64().filter(|max| *max > 0).unwrap_or(u64::MAX);
        for (name, max) in [("max_payload", self.max_payload as u64), ("max_msg_size", max_msg_size)] {
            ensure!(size <= max, "with the headers that redrive adds it has {size} bytes, and {name} is {max}");
        }
        Ok(Message { subject: subject.into(), headers: headers.into(), payload, ..Message::default() })
    }
}

fn listens(config: &Value, subject: &[u8]) -> bool {
    let mut filters = config["subjects"].as_array().into_iter().flatten().filter_map(Value::as_str);
    filters.any(|filter| subject::matches(filter.as_bytes(), subject))
}

/// The source and destination of the stream's transform, if it applies. An empty source matches every subject.
fn transform<'a>(config: &'a Value, subject: &[u8]) -> Option<(&'a str, &'a str)> {
    let transform = &config["subject_transform"];
    let source = transform["src"].as_str().filter(|source| !source.is_empty()).unwrap_or(">");
    let dest = transform["dest"].as_str().filter(|dest| !dest.is_empty())?;
    subject::matches(source.as_bytes(), subject).then_some((source, dest))
}

/// The subject under which the stream stores a copy. `None` if it cannot be predicted.
fn stored_as(config: &Value, subject: &[u8]) -> Option<Vec<u8>> {
    let Some((source, dest)) = transform(config, subject) else { return Some(subject.to_vec()) };
    if dest.to_ascii_lowercase().contains("random") {
        return None;
    }
    Mapping::new(source, dest).ok()?.apply(subject, 0).ok().flatten()
}
