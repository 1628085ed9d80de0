//! No answer of an R1 stream shows what a power cut could still undo.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use async_nats::{Client, HeaderMap, Subscriber};
use futures::{FutureExt as _, StreamExt as _};
use headwater_cluster_tests::Cluster;
use serde_json::json;

use super::{call, next, send};
use crate::{RECOVERED, one_node, run_on, sleep};

async fn publish(client: &Client, expected_seq: &str) -> anyhow::Result<Subscriber> {
    let (inbox, mut headers) = (client.new_inbox(), HeaderMap::new());
    let answer = client.subscribe(inbox.clone()).await?;
    headers.insert("Nats-Expected-Last-Subject-Sequence", expected_seq);
    client.publish_with_reply_and_headers("S.key", inbox, headers, "x".into()).await?;
    Ok(answer)
}

/// Makes fsync hang, sends a change, and waits until that is applied.
async fn apply_unsynced(
    cluster: &mut Cluster,
    change: impl Future<Output = anyhow::Result<Subscriber>>,
) -> anyhow::Result<Subscriber> {
    let applied = async |cluster: &Cluster| {
        anyhow::Ok(cluster.recovery(0).await?.stream("S").context("it is open")?.watermarks.applied)
    };
    cluster.set_faults(0, "sync streams/ hang")?;
    let (before, answer) = (applied(cluster).await?, change.await?);
    let is_applied = async |cluster: &mut Cluster| {
        ensure!(applied(cluster).await? > before);
        Ok(())
    };
    cluster.until(RECOVERED, "the change is applied", is_applied).await?;
    Ok(answer)
}

/// Checks that none of the requests is answered while fsync hangs, and that each answer then contains its text.
async fn check_held(cluster: &Cluster, mut asked: Vec<(Subscriber, &str)>) -> anyhow::Result<()> {
    sleep(200).await;
    for (answer, text) in &mut asked {
        ensure!(answer.next().now_or_never().is_none(), "{text:?} was answered before the fsync");
    }
    cluster.no_faults(0)?;
    for (mut answer, text) in asked {
        let answer = tokio::time::timeout(Duration::from_secs(10), answer.next()).await?.context("an answer")?;
        let answer = format!("{:?} {}", answer.status, String::from_utf8_lossy(&answer.payload));
        ensure!(answer.contains(text), "{answer} lacks {text:?}");
    }
    Ok(())
}

#[test]
fn rejections_removals_and_consumers_wait_for_the_fsync() {
    run_on(one_node(), async |cluster| {
        cluster.create_stream(Cluster::stream_config("S", 1)).await?;
        let client = cluster.any_client().await?;
        let api = async |subject: &str, body: &str| send(&client, &format!("$JS.API.{subject}"), body).await;
        next(&mut publish(&client, "0").await?).await?;

        let stored = apply_unsynced(cluster, publish(&client, "1")).await?;
        check_held(cluster, vec![(stored, r#""seq":2"#), (publish(&client, "1").await?, "wrong last sequence")])
            .await?;

        let purged = apply_unsynced(cluster, api("STREAM.PURGE.S", "")).await?;
        let asked = vec![
            (purged, r#""purged":2"#),
            (publish(&client, "2").await?, "wrong last sequence"),
            (api("STREAM.INFO.S", "").await?, r#""messages":0"#),
            (api("STREAM.MSG.GET.S", r#"{"seq":1}"#).await?, "no message found"),
            (api("DIRECT.GET.S", r#"{"seq":1}"#).await?, "404"),
        ];
        check_held(cluster, asked).await?;

        let create = json!({"stream_name": "S", "config": {"durable_name": "C", "ack_policy": "explicit"}});
        call(&client, "CONSUMER.CREATE.S.C", create).await?;
        let deleted = apply_unsynced(cluster, api("CONSUMER.DELETE.S.C", "")).await?;
        let asked = vec![
            (deleted, r#""success":true"#),
            (api("CONSUMER.INFO.S.C", "").await?, "consumer not found"),
            (api("CONSUMER.NAMES.S", "").await?, r#""total":0"#),
        ];
        check_held(cluster, asked).await
    });
}
