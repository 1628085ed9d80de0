//! Counts the unacknowledged messages that a consumer's filters no longer match, if the source cannot be asked for that.
//!
//! The backups of nats-server 2.15 and Headwater 0.2.0 list each consumer's pending messages before the first message.

use std::collections::BTreeMap;

use futures::{StreamExt, TryStreamExt};
use headwater_nats_archive::{self as archive, Entry, Limits, Reader, s2};
use headwater_protocol::api::error::NO_MESSAGE_FOUND;
use headwater_protocol::subject;
use headwater_remote::Error;
use serde_json::json;

use super::Migration;
use super::consumers::Consumer;
use super::side::REQUESTS_AT_ONCE;

/// The consumers of a backup, by name.
type Saved = BTreeMap<String, archive::Consumer>;

impl Migration {
    /// Sets each `num_unmatched` that is unknown, as far as the source's backup tells it.
    pub(super) async fn find_unmatched(&self, stream: &str, consumers: &mut [Consumer]) {
        if consumers.iter().any(|consumer| consumer.num_unmatched.is_none())
            && let Err(why) = Box::pin(self.count_unmatched(stream, consumers)).await
        {
            self.progress.say(&format!("stream {stream}: cannot list its unacknowledged messages: {why:#}"));
        }
    }

    async fn count_unmatched(&self, stream: &str, consumers: &mut [Consumer]) -> anyhow::Result<()> {
        let saved = self.source.retry(async || Box::pin(self.consumers_in_snapshot(stream)).await).await?;
        let api = format!("STREAM.MSG.GET.{stream}");
        for consumer in consumers.iter_mut().filter(|consumer| consumer.num_unmatched.is_none()) {
            // The backup comes from the stream's leader, whose replica of the consumer may be behind or missing.
            let is_current = |own: &&archive::Consumer| {
                own.delivered.consumer_seq == consumer.delivered.consumer_seq
                    && own.pending.len() as u64 == consumer.num_ack_pending
            };
            let Some(own) = saved.get(&consumer.name).filter(is_current) else { continue };
            let seqs = own.pending.iter().map(|pending| pending.seq);
            let subjects = futures::stream::iter(seqs).map(|seq| self.subject_of(&api, seq));
            let subjects: Vec<Option<String>> = subjects.buffer_unordered(REQUESTS_AT_ONCE).try_collect().await?;
            let unmatched = subjects.iter().flatten().filter(|stored| {
                !consumer.filters().any(|filter| subject::matches(filter.as_bytes(), stored.as_bytes()))
            });
            let count = unmatched.count() as u64;
            consumer.num_unmatched = Some(count);
        }
        Ok(())
    }

    /// `None` if the message has been removed.
    async fn subject_of(&self, api: &str, seq: u64) -> anyhow::Result<Option<String>> {
        let found = self.source.attempt(api, json!({"seq": seq}).to_string().as_bytes(), &[NO_MESSAGE_FOUND]).await?;
        Ok(found.map(|found| found["message"]["subject"].as_str().unwrap_or_default().to_owned()))
    }

    /// Empty if the backup has another format.
    async fn consumers_in_snapshot(&self, stream: &str) -> Result<Saved, Error> {
        let _one_at_a_time = self.snapshot.lock().await;
        let mut blocks = s2::Decoder::default();
        let mut entries = Reader::new(Limits { json_bytes: 1 << 30, message_bytes: 1 << 30 });
        let (mut saved, mut expected) = (Saved::new(), 0);
        let mut read = |chunk: &[u8]| -> Result<Option<Saved>, archive::Error> {
            blocks.push(chunk);
            loop {
                let block = blocks.pop()?;
                if block.is_empty() {
                    return Ok(None);
                }
                entries.push(&block);
                while let Some(entry) = entries.pop()? {
                    match entry {
                        Entry::State(state) => expected = state.consumer_count,
                        Entry::Consumer(consumer) => {
                            saved.insert(consumer.name.clone(), consumer);
                        }
                        Entry::Message(_) => expected = 0,
                    }
                    if saved.len() as u64 >= expected {
                        return Ok(Some(std::mem::take(&mut saved)));
                    }
                }
            }
        };
        let reading = self.source.connection.read_snapshot(stream, true, |chunk| match read(chunk) {
            Err(archive::Error::Tar | archive::Error::Unknown) => Some(Ok(Saved::new())),
            outcome => outcome.map_err(|why| Error::Invalid(why.to_string())).transpose(),
        });
        reading.await
    }
}
