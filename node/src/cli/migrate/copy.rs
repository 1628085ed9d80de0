//! Copies a stream's messages up to the source's current last sequence.

use anyhow::{Context, ensure};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use headwater_protocol::copy::Batch;
use headwater_remote::Landmark;
use serde_json::json;

use super::Migration;
use super::plan::Plan;
use super::report::Stage;
use super::split::split;

const BATCH_BYTES: usize = 1 << 20;
/// Batches that are read while the target stores an earlier one.
const READ_AHEAD: usize = 4;
/// The bytes of a batch that fit into the subject, in base64 and within a control line of 4 KiB.
const OVERFLOW_BYTES_MAX: usize = 2700;

impl Migration {
    pub(super) async fn copy(&self, plan: &mut Plan) -> anyhow::Result<()> {
        let name = plan.name().to_owned();
        let verb = if plan.report.stage == Stage::Planned { "CREATE" } else { "UPDATE" };
        if plan.report.stage != Stage::Planned {
            Box::pin(self.delete_letter_senders(&name)).await?;
        }
        self.target.call(&format!("STREAM.{verb}.{name}"), &plan.import_config()).await?;
        plan.report.stage = Stage::Copying;
        let max_payload = self.target.retry(async || self.target.connection.server().await).await?.max_payload;
        let (copy, source) = (self.target.info(&name).await?.state, self.source.info(&name).await?);
        let mut incarnation = source.incarnation();
        self.check_not_recreated(plan, incarnation).await?;
        let (through, last) = (source.state.last_seq, Landmark::end_of(&source));
        let source = source.state;
        if copy.messages > 0 && copy.first_seq < source.first_seq {
            let purged = self.target.call(&format!("STREAM.PURGE.{name}"), &json!({"seq": source.first_seq})).await?;
            plan.report.removed += purged["purged"].as_u64().unwrap_or(0);
        }

        let start = copy.last_seq.max(source.first_seq.saturating_sub(1));
        let bar = self.progress.stream(&name, source.last_seq.saturating_sub(start));
        let (sender, mut batches) = tokio::sync::mpsc::channel(READ_AHEAD);
        let (mut reader, stream) = (self.source.reader(&name), name.clone());
        let read = async move {
            let mut after = copy.last_seq;
            while after < source.last_seq {
                let batch = self.source.next_batch(&mut reader, after).await?;
                if batch.incarnation != incarnation {
                    let is_same = self.is_same_stream(&stream, [incarnation, batch.incarnation], through, last).await?;
                    ensure!(is_same, "the source's stream was recreated");
                    incarnation = batch.incarnation;
                }
                after = batch.through;
                // A copy that becomes a mirror will meet its origin's incarnation on the target.
                for part in split(Batch { incarnation: 0, ..batch }, BATCH_BYTES.min(max_payload)) {
                    sender.send(part).await?;
                }
            }
            reader.close().await;
            anyhow::Ok(())
        };
        let write = async {
            while let Some(batch) = batches.recv().await {
                let stored = self.import(&name, &batch, max_payload).await;
                stored.with_context(|| format!("sequences {} to {}", batch.after + 1, batch.through))?;
                plan.report.copied += batch.messages.len() as u64;
                bar.set_position(batch.through.saturating_sub(start));
            }
            anyhow::Ok(())
        };
        tokio::try_join!(read, write)?;
        plan.report.stage = Stage::Copied;
        Ok(())
    }

    /// A batch with one message of `max_payload` bytes exceeds that limit, so its first bytes travel in the subject.
    async fn import(&self, stream: &str, batch: &Batch, max_payload: usize) -> anyhow::Result<()> {
        let bytes = batch.encode();
        let (overflow, body) = bytes.split_at(bytes.len().saturating_sub(max_payload));
        ensure!(
            overflow.len() <= OVERFLOW_BYTES_MAX,
            "a message is too large for the target: raise its --max-payload from {max_payload} to at least {}",
            bytes.len()
        );
        let api = match overflow {
            [] => format!("STREAM.IMPORT.{stream}"),
            _ => format!("STREAM.IMPORT.{stream}.{}", BASE64_URL_SAFE_NO_PAD.encode(overflow)),
        };
        self.target.attempt(&api, body, &[]).await.map(drop)
    }
}
