//! Limits, conditional writes and purges while leaders die.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use async_nats::jetstream::stream::DiscardPolicy;
use async_nats::{Client, HeaderMap, Request};
use futures::future::join_all;
use headwater_audit::{Ledger, Verifier};
use headwater_cluster_tests::{Cluster, DIRECT_VIEWS, Load, LoadOptions, api};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::{RECOVERED, run, sleep};

/// The `max_msgs` of the stream that fills up.
const FULL: i64 = 600;
/// How many of the messages acknowledged so far each purge keeps.
const LEFT: u64 = 30;

/// Kills the leader, and waits until it is back.
async fn kill_leader(cluster: &mut Cluster, stream: &str) -> anyhow::Result<()> {
    let leader = cluster.leader_of(stream).await?;
    cluster.kill9(leader)?;
    sleep(1000).await;
    cluster.restart(leader)?;
    cluster.wait_recovered(leader, RECOVERED).await?;
    Ok(())
}

/// Runs a compare-and-swap loop: reads the last sequence, and publishes it as the payload on the condition that it is
/// still the last. Returns the expected sequence of each successful write, by its acknowledged sequence.
fn compare_and_swap(client: Client, stop: Arc<AtomicBool>) -> JoinHandle<BTreeMap<u64, u64>> {
    tokio::spawn(async move {
        let mut acknowledged = BTreeMap::new();
        while !stop.load(Ordering::Relaxed) {
            let Ok(last) = api(&client, "STREAM.MSG.GET.TURN", &json!({ "last_by_subj": "TURN.k" })).await else {
                continue;
            };
            let after = match last["error"]["code"].as_u64() {
                None => last["message"]["seq"].as_u64().unwrap_or(0),
                Some(404) => 0,
                Some(_) => continue,
            };
            let mut headers = HeaderMap::new();
            headers.insert("Nats-Expected-Last-Subject-Sequence", after.to_string().as_str());
            let request = Request::new().headers(headers).payload(after.to_string().into());
            let Ok(answer) = client.send_request("TURN.k", request.timeout(Some(Duration::from_secs(1)))).await else {
                continue;
            };
            let answer: Value = serde_json::from_slice(&answer.payload).unwrap_or_default();
            if let Some(seq) = answer["seq"].as_u64().filter(|_| answer["error"].is_null()) {
                acknowledged.insert(seq, after);
            }
        }
        acknowledged
    })
}

/// The leaders of three streams are killed in turn. A full stream accepts no extra message and drops no acknowledged
/// one. Each successful conditional write directly follows the sequence it expected. A purge removes exactly the
/// messages below its boundary.
#[test]
fn limits_conditional_writes_and_purges_hold_through_failovers() {
    run(async |cluster| {
        let mut full = Cluster::stream_config("FULL", 3);
        (full.max_messages, full.discard) = (FULL, DiscardPolicy::New);
        cluster.create_stream(full).await?;
        cluster.create_stream(Cluster::stream_config("TURN", 3)).await?;
        cluster.create_stream(Cluster::stream_config("PURGED", 3)).await?;
        let (filled, purged) = (Ledger::named("FULL"), Ledger::named("PURGED"));
        let fill = Load::start(cluster, "FULL", &filled, LoadOptions::on("FULL").rate(60.0)).await?;
        let load = Load::start(cluster, "PURGED", &purged, LoadOptions::on("PURGED").rate(100.0)).await?;
        let (stop, mut writers) = (Arc::new(AtomicBool::new(false)), Vec::new());
        for i in 0..3 {
            writers.push(compare_and_swap(cluster.client(i).await?, Arc::clone(&stop)));
        }

        let (client, mut first) = (cluster.any_client().await?, 1);
        for stream in ["FULL", "TURN", "PURGED", "FULL"] {
            sleep(800).await;
            kill_leader(cluster, stream).await?;
            first = purged.highest_confirmed().saturating_sub(LEFT).max(1);
            let to = json!({ "seq": first });
            // The answer may be lost with a leader. The purge is idempotent, so it is retried.
            let done = cluster.until(RECOVERED, "the purge is acknowledged", async |_: &mut Cluster| {
                let answer = api(&client, "STREAM.PURGE.PURGED", &to).await?;
                ensure!(answer["success"] == true, "{answer}");
                Ok(())
            });
            done.await?;
        }
        stop.store(true, Ordering::Relaxed);
        let acknowledged: Vec<_> = join_all(writers).await.into_iter().collect::<Result<_, _>>()?;
        let filled_by = fill.finish().await?;
        load.finish().await?;
        for stream in ["FULL", "TURN", "PURGED"] {
            cluster.wait_replicas(stream).await?;
        }

        ensure!(filled_by.iter().all(|run| run.refused > 0), "the full stream refused nothing: {filled_by:?}");
        let state = cluster.stream_info("FULL").await?.state;
        ensure!(state.messages == FULL as u64 && state.first_sequence == 1, "the full stream: {state:?}");
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "FULL", &filled).await?;

        let turns = cluster.jetstream().await?.get_stream("TURN").await?;
        let last = cluster.stream_info("TURN").await?.state.last_sequence;
        for seq in 1..=last {
            let expected = String::from_utf8(turns.get_raw_message(seq).await?.payload.to_vec())?;
            ensure!(expected == (seq - 1).to_string(), "message {seq} expected to follow {expected}");
        }
        let won: usize = acknowledged.iter().map(BTreeMap::len).sum();
        for (seq, after) in acknowledged.iter().flatten() {
            ensure!(*seq <= last && *after == seq - 1, "acknowledged at {seq} of {last}, after {after}");
        }
        ensure!(won > 100 && won as u64 <= last, "{won} of {last} writes were acknowledged");

        let state = cluster.stream_info("PURGED").await?.state;
        ensure!(state.first_sequence == first, "purged to {first}: {state:?}");
        let verifier = Verifier::new().ways(&DIRECT_VIEWS).removed(1..=first - 1);
        cluster.audit_with(verifier, "PURGED", &purged).await.context("what a purge left")?;
        Ok(())
    });
}
