//! Reads a stream on both sides, compares every message, and removes from the copy what the source no longer has.

use std::ops::Range;

use anyhow::{bail, ensure};
use futures::{Stream, StreamExt, TryStreamExt};
use headwater_core::stream::is_dead_letter;
use headwater_protocol::api::dead_letters::header::POSITION;
use headwater_protocol::api::error::{self, NO_MESSAGE_FOUND};
use headwater_protocol::copy::Message;
use headwater_protocol::count::counted;
use headwater_remote::Error;
use ring::digest;
use serde_json::{Value, json};

use super::Migration;
use super::interest::Unclaimed;
use super::plan::Plan;
use super::report::Stage;
use super::side::{REQUESTS_AT_ONCE, Side};

const START_AGAIN: &str = "delete the copy to start again";

/// The outcome of reading both sides.
struct Tally {
    digest: digest::Context,
    equal: u64,
    /// Messages whose TTL ended on the target first.
    expired: u64,
    later_times: u64,
    /// The sequence and time of the copy's last message so far.
    previous: (u64, u64),
    replaced_subjects: u64,
    /// The first sequence and the count of the messages with a TTL that the copy takes for dead letters.
    ignored_ttls: Option<(u64, u64)>,
    /// Sequences that only the copy has.
    surplus: Vec<Range<u64>>,
}

impl Tally {
    fn new() -> Self {
        let digest = digest::Context::new(&digest::SHA256);
        Self {
            digest,
            equal: 0,
            expired: 0,
            later_times: 0,
            previous: (0, 0),
            replaced_subjects: 0,
            ignored_ttls: None,
            surplus: Vec::new(),
        }
    }

    /// Times never decrease in a Headwater stream, so a time that decreased at the source is raised to the one before.
    fn is_time_kept(&self, source: &Message, copy: &Message) -> bool {
        let (previous_seq, previous_ns) = self.previous;
        let expected = source.time_ns.max(previous_ns);
        // After a gap, the message that raised it may have been removed.
        copy.time_ns == expected || (copy.time_ns > expected && copy.seq > previous_seq + 1)
    }

    fn add_pair(&mut self, source: &Message, copy: &Message) -> anyhow::Result<()> {
        let parts = [&copy.subject, &copy.headers, &copy.payload];
        let is_equal = [&source.subject, &source.headers, &source.payload] == parts;
        ensure!(is_equal, "message {} differs between the source and the copy; {START_AGAIN}", copy.seq);
        ensure!(
            self.is_time_kept(source, copy),
            "message {} has another timestamp in the copy; {START_AGAIN}",
            copy.seq
        );
        self.previous = (copy.seq, copy.time_ns);
        self.digest.update(&copy.seq.to_le_bytes());
        for part in parts {
            self.digest.update(&(part.len() as u64).to_le_bytes());
            self.digest.update(part);
        }
        self.equal += 1;
        self.later_times += u64::from(source.time_ns < copy.time_ns);
        self.replaced_subjects += u64::from(String::from_utf8_lossy(&copy.subject).contains('\u{fffd}'));
        if is_dead_letter(&copy.headers) && has_ttl(copy) {
            self.ignored_ttls.get_or_insert((copy.seq, 0)).1 += 1;
        }
        Ok(())
    }

    fn add_surplus(&mut self, &Message { seq, time_ns, .. }: &Message) {
        self.previous = (seq, time_ns);
        match self.surplus.last_mut() {
            Some(run) if run.end == seq => run.end += 1,
            _ => self.surplus.push(seq..seq + 1),
        }
    }
}

impl Migration {
    pub(super) async fn compare(&self, plan: &mut Plan) -> anyhow::Result<()> {
        let (name, before) = (plan.name().to_owned(), plan.source.state);
        let tally = self.read_both(plan).await?;
        // The leader's count proves that the read missed nothing, before anything is removed because of it.
        let (now, read) = (self.check_not_written(plan).await?.state.messages, tally.equal + tally.expired);
        ensure!(
            (now..=before.messages).contains(&read),
            "the source counts {}, but returned {read}",
            counted(now, "message")
        );

        let removals =
            futures::stream::iter(tally.surplus.iter().cloned().flatten()).map(|seq| self.remove(&name, seq));
        removals.buffer_unordered(REQUESTS_AT_ONCE).try_collect::<()>().await?;
        plan.report.removed += tally.surplus.iter().map(|run| run.end - run.start).sum::<u64>();
        let copy = self.target.info(&name).await?.state;
        let has_all = copy.messages == tally.equal || (plan.config.allow_msg_ttl && copy.messages < tally.equal);
        ensure!(
            has_all && copy.last_seq == before.last_seq,
            "the copy has {} up to sequence {}, and the source {} up to {}",
            counted(copy.messages, "message"),
            copy.last_seq,
            tally.equal,
            before.last_seq
        );

        let notes = [
            (tally.later_times, "timestamps were earlier than the one before, and were raised to it"),
            (tally.replaced_subjects, "subjects contain U+FFFD, which replaces bytes that are not UTF-8"),
        ];
        let report = &mut plan.report;
        report
            .notes
            .extend(notes.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}")));
        if let Some((first, count)) = tally.ignored_ttls.filter(|_| plan.config.allow_msg_ttl) {
            report.notes.push(format!(
                "Nats-TTL has no effect in the copy for {} with the header {POSITION}, starting at sequence {first}; \
                 any that a client published expire only at the source, so delete those after the cut-over",
                counted(count, "message")
            ));
        }
        report.digest = Some(tally.digest.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect());
        (report.messages, report.stage) = (tally.equal, Stage::Verified);
        Ok(())
    }

    async fn read_both(&self, plan: &mut Plan) -> anyhow::Result<Tally> {
        let (name, state) = (plan.name().to_owned(), plan.source.state);
        let bar = self.progress.stream(&name, state.messages);
        let [mut sources, mut copies] =
            [&self.source, &self.target].map(|side| Box::pin(messages(side, &name, state.last_seq)));
        let (mut tally, mut unclaimed) = (Tally::new(), Unclaimed::default());
        let (mut source, mut copy) = tokio::try_join!(sources.try_next(), copies.try_next())?;
        loop {
            match (&source, &copy) {
                (Some(original), Some(copied)) if original.seq == copied.seq => {
                    tally.add_pair(original, copied)?;
                    unclaimed.observe(plan, original)?;
                    bar.inc(1);
                    (source, copy) = tokio::try_join!(sources.try_next(), copies.try_next())?;
                }
                (_, Some(copied)) if source.as_ref().is_none_or(|original| copied.seq < original.seq) => {
                    tally.add_surplus(copied);
                    copy = copies.try_next().await?;
                }
                (Some(original), _) => {
                    self.check_removed(plan, original).await?;
                    tally.expired += 1;
                    source = sources.try_next().await?;
                }
                (None, _) => break,
            }
        }
        plan.report.notes.extend(unclaimed.note());
        Ok(tally)
    }

    /// A message may be missing from the copy only if its TTL ends at the source too.
    async fn check_removed(&self, plan: &Plan, message: &Message) -> anyhow::Result<()> {
        let missing = format!("message {} is missing from the copy", message.seq);
        if !plan.config.allow_msg_ttl || !has_ttl(message) {
            self.check_not_written(plan).await?;
            bail!("{missing}; {START_AGAIN}");
        }
        let (api, body) = (format!("STREAM.MSG.GET.{}", plan.name()), json!({"seq": message.seq}).to_string());
        let is_gone = async || match self.source.connection.request::<Value>(&api, body.clone()).await {
            Ok(_) => Err(Error::Unavailable(format!("{missing}, and has not expired at the source"))),
            Err(error) if error.is(&NO_MESSAGE_FOUND) => Ok(()),
            Err(error) => Err(error),
        };
        self.source.retry(is_gone).await
    }

    /// The message may be gone already. The count that follows catches any other failure under the same codes.
    async fn remove(&self, stream: &str, seq: u64) -> anyhow::Result<()> {
        let body = json!({"seq": seq, "no_erase": true}).to_string();
        let gone = [NO_MESSAGE_FOUND, error::sequence_not_found(seq), error::stream_msg_delete_failed("")];
        self.target.attempt(&format!("STREAM.MSG.DELETE.{stream}"), body.as_bytes(), &gone).await.map(drop)
    }
}

fn has_ttl(message: &Message) -> bool {
    String::from_utf8_lossy(&message.headers).contains("\nNats-TTL:")
}

/// A stream's messages up to sequence `last`.
fn messages(side: &Side, stream: &str, last: u64) -> impl Stream<Item = anyhow::Result<Message>> {
    let batches = futures::stream::try_unfold((side.reader(stream), 0), move |(mut reader, after)| async move {
        if after >= last {
            return anyhow::Ok(None);
        }
        let batch = side.next_batch(&mut reader, after).await?;
        let wanted = batch.messages.into_iter().filter(move |message| message.seq <= last);
        Ok(Some((futures::stream::iter(wanted.map(Ok)), (reader, batch.through))))
    });
    batches.try_flatten()
}
