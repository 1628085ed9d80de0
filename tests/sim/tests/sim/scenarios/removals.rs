//! Crashes during removals.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::ensure;
use headwater_core::ids::StreamSeq;
use headwater_core::stream::{Command, DeleteMessage, Purge};
use serde_json::Value;
use tokio::time::timeout;

use super::*;
use crate::client::TIMEOUT_MS;
use crate::disk::{Effect, Op, Rule};
use crate::stream::{ALWAYS, INTERVAL, NO_WAIT, set_max_age};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Removal {
    All,
    Keep,
    UpTo,
    Subject,
    /// Deletes the last message, which carries the last sequence.
    Delete,
    Limit,
    SubjectLimit,
    Age,
}

impl Removal {
    /// What it leaves of messages 1 to `last`.
    fn leaves(self, last: u64) -> Vec<u64> {
        let stays = |seq: &u64| match self {
            Self::All | Self::Age => false,
            Self::Keep => seq + 2 > last,
            Self::UpTo => seq + 7 > last,
            Self::Subject => seq % 3 != 1,
            Self::Delete => *seq < last,
            Self::Limit => seq + 5 > last,
            Self::SubjectLimit => seq + 3 > last,
        };
        (1..=last).filter(stays).collect()
    }

    /// Returns whether the client got a success.
    async fn request(self, stream: &Arc<Stream>, last: u64) -> bool {
        let all = Purge::default();
        let command = match self {
            Self::All => Command::Purge(all),
            Self::Keep => Command::Purge(Purge { keep: Some(2), ..all }),
            Self::UpTo => Command::Purge(Purge { seq: Some(StreamSeq::new(last - 6)), ..all }),
            Self::Subject => Command::Purge(Purge { filter: Some(format!("{}.a.*", stream.name)), ..all }),
            Self::Delete => Command::DeleteMessage(DeleteMessage { seq: StreamSeq::new(last), erase: false }),
            Self::Limit | Self::SubjectLimit | Self::Age => {
                let mut config = stream.config();
                match self {
                    Self::Limit => config.max_msgs = 5,
                    Self::SubjectLimit => config.max_msgs_per_subject = 1,
                    _ => set_max_age(&mut config, 100),
                }
                // The client sees the effect in the stream's info.
                let (connection, left) = (stream.client.any().await, self.leaves(last).len() as u64);
                let mut info = connection.api(&format!("STREAM.UPDATE.{}", stream.name), &json!(config)).await;
                while let Some(messages) = info.and_then(|info| info["state"]["messages"].as_u64()) {
                    if messages <= left {
                        return true;
                    }
                    headwater_sim::sleep_ms(20).await;
                    info = connection.api(&format!("STREAM.INFO.{}", stream.name), &Value::Null).await;
                }
                return false;
            }
        };
        stream.remove(command).await
    }
}

/// An idle stream with messages 1 to `last`, on three subjects in turn.
async fn filled(world: &Arc<World>, mode: Mode, last: u64) -> Result<Arc<Stream>> {
    let stream = Stream::create(world, config(mode), world.hosts()).await?;
    world.until_healthy(RECOVERED_MS).await?;
    let subjects: Vec<_> = ["a.0", "b.0", "c.0"].into_iter().cycle().take(last as usize).collect();
    for batch in subjects.chunks(30) {
        futures::future::try_join_all(batch.iter().map(|subject| stream.publish_now(subject, 0))).await?;
    }
    Ok(stream)
}

fn content(stream: &Stream) -> (Vec<u64>, u64) {
    let ledger = &stream.audit.lock().ledger;
    (ledger.live().iter().copied().collect(), ledger.last_seq())
}

/// An R1 node dies at each disk operation from a removal to the end of a clean stop. An acknowledged removal stays in
/// effect and keeps the last sequence. Any other one happens entirely or not at all.
#[test]
fn a_removal_is_atomic_at_whichever_disk_operation_the_node_dies() {
    use Removal::*;
    const LAST: u64 = 12;
    let removals = [All, Keep, UpTo, Subject, Delete, Limit, SubjectLimit, Age];
    // The sample has every removal, and every mode under both crashes.
    for case in sample(5, pairs(pairs(removals, [ALWAYS, INTERVAL, NO_WAIT]), [Crash::Kill, Crash::Power])) {
        let has_survived = AtomicBool::new(false);
        each(
            1,
            (0..60).take_while(|_| !has_survived.load(Ordering::Relaxed)).map(|after| (case, after)),
            async |world, (((removal, mode), how), after)| {
                let stream = filled(world, mode, LAST).await?;
                world.set_rule(0, Some(Rule(Op::Any, "streams", Effect::KillAfter(after))));
                let request = timeout(Duration::from_millis(TIMEOUT_MS), removal.request(&stream, LAST));
                let is_acknowledged = request.await == Ok(true);
                ensure!(is_acknowledged || world.node(0).is_none(), "a running node did not acknowledge it");
                has_survived.store(world.stop(0).await?, Ordering::Relaxed);
                ensure!(after > 3 || !has_survived.load(Ordering::Relaxed), "too few operations were tried");
                crash_and_restart(world, 0, how).await?;
                world.until(RECOVERED_MS, "the stream is idle", || stream.is_idle()).await?;
                let (live, last) = content(&stream);
                // Limits and expiry follow the sync mode, so they do not make the messages before them durable.
                let may_lose = can_lose(mode, how)
                    && (!is_acknowledged || matches!((removal, how), (Limit | SubjectLimit, _) | (Age, Crash::Power)));
                ensure!(last == LAST || may_lose, "the last sequence is {last}");
                ensure!(
                    live == removal.leaves(last) || (!is_acknowledged && live.len() as u64 == last),
                    "{live:?} remain"
                );
                Ok(())
            },
        );
        assert!(has_survived.load(Ordering::Relaxed), "{case:?} never finished");
    }
}
