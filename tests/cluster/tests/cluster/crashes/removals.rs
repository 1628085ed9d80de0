//! The node of an R1 stream dies at each disk operation of a removal in turn.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use async_nats::jetstream::stream::{Config, State};
use futures::future::{join_all, try_join_all};
use headwater_cluster_tests::{Cluster, Durable, Mode, api};
use serde_json::{Value, json};

use crate::{RECOVERED, is_long, one_node, run_on};

/// Messages stored before the removal, on three subjects in turn.
const STORED: u64 = 12;
/// Every removal, with the clean stop after it, takes fewer disk operations than this.
const OPERATIONS_MAX: u64 = 60;

/// The ways to remove messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Removal {
    All,
    Keep,
    UpTo,
    Subject,
    /// Deletes the last message, which carries the last sequence.
    Delete,
    Limit,
    Age,
}

impl Removal {
    const EVERY: [Removal; 7] =
        [Removal::All, Removal::Keep, Removal::UpTo, Removal::Subject, Removal::Delete, Removal::Limit, Removal::Age];

    /// How many messages it leaves, and the first of them.
    fn leaves(self) -> (u64, u64) {
        match self {
            Removal::All | Removal::Age => (0, STORED + 1),
            Removal::Keep => (2, STORED - 1),
            Removal::UpTo => (7, 6),
            Removal::Subject => (8, 2),
            Removal::Delete => (STORED - 1, 1),
            Removal::Limit => (5, 8),
        }
    }

    /// The API verb and body of the request that causes the removal.
    fn ask(self, stream: &Config) -> (&'static str, Value) {
        let settings = |next: Config| ("UPDATE", json!(next));
        match self {
            Removal::All => ("PURGE", json!({})),
            Removal::Keep => ("PURGE", json!({"keep": 2})),
            Removal::UpTo => ("PURGE", json!({"seq": 6})),
            Removal::Subject => ("PURGE", json!({"filter": format!("{}.0", stream.name)})),
            Removal::Delete => ("MSG.DELETE", json!({"seq": STORED, "no_erase": true})),
            Removal::Limit => settings(Config { max_messages: 5, ..stream.clone() }),
            Removal::Age => {
                let age = Duration::from_millis(100);
                settings(Config { max_age: age, duplicate_window: age, ..stream.clone() })
            }
        }
    }
}

/// A stream's message count, first sequence and last sequence.
fn counts(state: &State) -> (u64, u64, u64) {
    (state.messages, state.first_sequence, state.last_sequence)
}

/// Whether `after` is allowed although it is not the removal's full result. If the removal was not acknowledged, all
/// messages may remain or, in `noWait`, a prefix of them, and a new limit may have been applied to those. Acknowledging
/// a limit does not make the messages durable, so `noWait` may lose a suffix even then.
fn is_allowed(removal: Removal, mode: Mode, acknowledged: bool, after: (u64, u64, u64)) -> bool {
    if acknowledged && (removal, mode) != (Removal::Limit, Mode::NoWait) {
        return false;
    }
    let last_seqs = if mode == Mode::NoWait { 0..=STORED } else { STORED..=STORED };
    last_seqs.into_iter().any(|last| {
        let most = match removal {
            Removal::Limit => removal.leaves().0,
            Removal::Age => 0,
            _ => last,
        };
        let left = if acknowledged { last.min(most) } else { last };
        [left, last.min(most)].into_iter().any(|left| after == (left, last.min(1) + last - left, last))
    })
}

/// Runs one removal on a new stream, and kills the node at its `nth` disk operation. Returns true if the node stopped
/// cleanly, having done fewer operations than that.
async fn kill_at(cluster: &mut Cluster, removal: Removal, mode: Mode, nth: u64) -> anyhow::Result<bool> {
    let name = format!("{removal:?}{nth}");
    cluster.create_stream(Cluster::durable_config(&name, Durable { mode, async_flush: true, replicas: 1 })).await?;
    let context = cluster.jetstream().await?;
    let sent = (0..STORED).map(|n| context.publish(format!("{name}.{}", n % 3), format!("{n}").into()));
    try_join_all(try_join_all(sent).await?.into_iter().map(IntoFuture::into_future)).await?;
    let config = cluster.stream_info(&name).await?.config;
    let client = cluster.client(0).await?;
    cluster.set_faults(0, &format!("any streams/ kill {nth}\n"))?;
    let (request, body) = removal.ask(&config);
    let subject = format!("STREAM.{request}.{name}");
    let answer = cluster.unless_ended(0, api(&client, &subject, &body)).await;
    let mut acknowledged = answer.is_some_and(|answer| answer.is_ok_and(|answer| answer["error"].is_null()));
    if removal == Removal::Age && acknowledged {
        // Expiry counts as acknowledged once a client has seen it.
        let expired = async {
            let info = format!("STREAM.INFO.{name}");
            while !api(&client, &info, &json!({})).await.is_ok_and(|info| info["state"]["messages"] == 0) {
                crate::sleep(20).await;
            }
        };
        acknowledged = cluster.unless_ended(0, expired).await.is_some();
    }
    let stopped = cluster.stop(0).is_ok();
    cluster.no_faults(0)?;
    cluster.restart(0)?;
    cluster.wait_recovered(0, RECOVERED).await?;
    let (left, first) = removal.leaves();
    let removed = (left, first, STORED);
    let what = format!("{removal:?}, operation {nth}, {}, acknowledged {acknowledged}", mode.name());
    let after = cluster
        .until(RECOVERED, &format!("{what}: it is {removed:?}, or as it was"), async |cluster: &mut Cluster| {
            let info = cluster.stream_info(&name).await?;
            let after = counts(&info.state);
            // Expired messages are removed a moment after the restart.
            let ages = !info.config.max_age.is_zero() && after.0 > 0;
            let holds = after == removed || (!ages && is_allowed(removal, mode, acknowledged, after));
            ensure!(holds, "it is {after:?}");
            Ok(after)
        })
        .await?;
    let context = cluster.jetstream().await?;
    let ack = context.publish(format!("{name}.0"), "again".into()).await?.await?;
    ensure!(ack.sequence == after.2 + 1, "{what}: {after:?}, then sequence {}", ack.sequence);
    context.delete_stream(&name).await?;
    Ok(stopped)
}

/// The node dies at each disk operation from a removal to the end of a clean stop. An acknowledged removal stays in
/// effect, any other happens entirely or not at all, and the last sequence never moves backwards. In `noWait`, a kill
/// before the removal is acknowledged may also lose the newest messages, which were not yet written.
///
/// The short form tries each operation of a full purge in some mode. The long form and the simulator try every
/// combination.
#[test]
fn a_removal_is_atomic_at_whichever_disk_operation_the_node_dies() {
    // One node for each mode, run concurrently, because most of the time is spent waiting for restarts.
    run_on(one_node(), async |first| {
        let (mut second, mut third) = (one_node().await?, one_node().await?);
        let step = if is_long() { 1 } else { Mode::ALL.len() };
        let swept = Mode::ALL.into_iter().zip([first, &mut second, &mut third]).enumerate();
        let swept = join_all(swept.map(|(turn, (mode, cluster))| async move {
            for removal in Removal::EVERY.into_iter().filter(|removal| is_long() || *removal == Removal::All) {
                let mut operations = (1 + turn as u64 % step as u64..OPERATIONS_MAX).step_by(step);
                loop {
                    let nth = operations.next().with_context(|| format!("{removal:?}: too many operations"))?;
                    let done = kill_at(cluster, removal, mode, nth).await;
                    if done.with_context(|| format!("the log ends:\n{}", cluster.nodes()[0].log_tail()))? {
                        ensure!(nth > 3, "{removal:?}: only {nth} operations were tried");
                        break;
                    }
                }
            }
            anyhow::Ok(())
        }));
        swept.await.into_iter().collect()
    });
}
