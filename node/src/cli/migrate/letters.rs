//! Finds the dead letters that the source holds back. They can be the only copies of their messages, and are not migrated.

use std::collections::BTreeMap;

use anyhow::bail;
use headwater_core::archive::{self, ArchiveError, Item, s2};
use headwater_core::stream::StreamState;
use headwater_protocol::api::held_letters::{REQUEST, Response};
use headwater_protocol::count::counted;
use headwater_remote::Error;

use super::Migration;
use super::plan::Plan;

/// The error for a field that a request does not have.
const INVALID_JSON: u16 = 10_025;

/// The number of letters for each target.
type Held = BTreeMap<String, u64>;

impl Migration {
    /// Reports the stream's held letters, as blockers if this is the cut-over.
    pub(super) async fn survey_letters(&self, plan: &mut Plan, is_cut_over: bool) -> anyhow::Result<()> {
        let (blocks, findings) = match self.held_letters(plan.name()).await? {
            Ok(held) => (is_cut_over, describe(&held)),
            // Without such a consumer, only one that was deleted or changed can have left letters.
            Err(why) => (is_cut_over && plan.makes_letters(), vec![unknown(&why)]),
        };
        let list = if blocks { &mut plan.report.blockers } else { &mut plan.report.notes };
        list.extend(findings);
        Ok(())
    }

    /// Fails if a message has expired into a letter since the survey, and that has not reached its target.
    pub(super) async fn check_no_letters(&self, plan: &Plan) -> anyhow::Result<()> {
        if !plan.makes_letters() {
            return Ok(());
        }
        match self.held_letters(plan.name()).await? {
            Ok(held) if held.is_empty() => Ok(()),
            Ok(held) => bail!("{}", describe(&held).join("; ")),
            Err(why) => bail!("{}", unknown(&why)),
        }
    }

    /// The inner error says why the source will not tell.
    async fn held_letters(&self, stream: &str) -> anyhow::Result<Result<Held, Error>> {
        if !self.source.retry(async || self.source.is_headwater().await).await? {
            return Ok(Ok(Held::new()));
        }
        let (connection, api) = (&self.source.connection, format!("STREAM.INFO.{stream}"));
        let attempt = async || match connection.request::<Response>(&api, REQUEST).await {
            Err(Error::Api(error)) if error.err_code == INVALID_JSON => {
                match Box::pin(self.letters_in_snapshot(stream)).await {
                    Err(error) if error.is_transient() => Err(error),
                    outcome => Ok(outcome),
                }
            }
            outcome => outcome.map(|response| Ok(response.dead_letters_held)),
        };
        self.source.retry(attempt).await
    }

    /// Release 0.2.0 shows held letters to a client only in a backup. That has Headwater's own format if there are any,
    /// and then starts with the stream's state.
    async fn letters_in_snapshot(&self, stream: &str) -> Result<Held, Error> {
        let _one_at_a_time = self.snapshot.lock().await;
        let (mut chunks, mut items) = (s2::Decoder::default(), archive::Decoder::new(u64::MAX));
        let mut read = |chunk: &[u8]| -> Result<Option<Held>, ArchiveError> {
            items.push(&chunks.decode(chunk)?);
            let Some(Item::Image(image)) = items.pop()? else { return Ok(None) };
            let state = StreamState::from_image(&image)?;
            let queues = state.consumers().letters().queues().filter(|(_, queue)| queue.messages() > 0);
            Ok(Some(queues.map(|(target, queue)| (target.to_owned(), queue.messages())).collect()))
        };
        let reading = self.source.connection.read_snapshot(stream, false, |chunk| match read(chunk) {
            Err(ArchiveError::Foreign) => Some(Ok(Held::new())),
            outcome => outcome.map_err(|why| Error::Invalid(why.to_string())).transpose(),
        });
        reading.await
    }
}

fn describe(held: &Held) -> Vec<String> {
    let sentence = |(target, count): (&String, &u64)| {
        format!(
            "it holds {} for stream {target}, which a cut-over would lose; create or fix {target} at the source, and \
             wait until it has stored them",
            counted(*count, "dead letter")
        )
    };
    held.iter().map(sentence).collect()
}

fn unknown(why: &Error) -> String {
    format!("the source does not show whether it holds dead letters, which a cut-over would lose: {why}")
}
