//! Schedules, delete markers, `first_seq` and republishing through crashes.

use std::time::{Duration, Instant, SystemTime};

use anyhow::ensure;
use async_nats::HeaderMap;
use async_nats::jetstream::stream::{Config, Republish};
use futures::StreamExt;
use headwater_cluster_tests::Cluster;
use tokio::time::timeout;

use crate::{RECOVERED, run, sleep};

const FIRST: u64 = 1 << 40;
const JOBS: u64 = 40;
/// Name, replicas and async flush.
const STREAMS: [(&str, usize, bool); 3] = [("ONE", 1, false), ("SYNC", 3, false), ("ASYNC", 3, true)];

/// Each job stores three messages: its schedule, the scheduled message, and the marker that replaces that.
#[test]
fn schedules_and_markers_are_stored_exactly_once_through_crashes() {
    run(async |cluster| {
        for (name, replicas, is_async) in STREAMS {
            let config = Config {
                subjects: vec![format!("{name}.>")],
                first_sequence: Some(FIRST),
                allow_message_schedules: true,
                subject_delete_marker_ttl: Some(Duration::from_secs(3_600)),
                max_messages_per_subject: 1,
                metadata: [("headwater.allow_async_flush".to_owned(), is_async.to_string())].into(),
                ..Cluster::stream_config(name, replicas)
            };
            cluster.create_stream(config).await?;
        }
        let jetstream = cluster.jetstream().await?;
        for job in 0..JOBS {
            #[expect(clippy::disallowed_methods, reason = "a client schedules by the wall clock")]
            let at = humantime::format_rfc3339_nanos(SystemTime::now() + Duration::from_millis(job * 120));
            for (name, ..) in STREAMS {
                let mut headers = HeaderMap::new();
                headers.insert("Nats-Schedule", format!("@at {at}"));
                headers.insert("Nats-Schedule-Target", format!("{name}.out.{job}"));
                headers.insert("Nats-Schedule-TTL", "1s");
                jetstream.publish_with_headers(format!("{name}.job.{job}"), headers, "x".into()).await?.await?;
            }
        }
        let leader = cluster.leader_of("ASYNC").await?;
        cluster.kill9(leader)?;
        cluster.leader_of("ASYNC").await?;
        cluster.restart(leader)?;
        cluster.kill_all()?;
        cluster.start_all().await?;
        cluster.wait_all_recovered(RECOVERED).await?;

        let deadline = Instant::now() + Duration::from_secs(30);
        let (jetstream, last) = (cluster.jetstream().await?, FIRST + 3 * JOBS - 1);
        for (name, ..) in STREAMS {
            while cluster.stream_info(name).await?.state.last_sequence < last {
                ensure!(Instant::now() < deadline, "{name} lacks scheduled messages or markers");
                sleep(100).await;
            }
            cluster.wait_replicas(name).await?;
            let stream = jetstream.get_stream(name).await?;
            for job in 0..JOBS {
                let message = stream.get_last_raw_message_by_subject(&format!("{name}.out.{job}")).await?;
                ensure!(message.headers.get("Nats-Marker-Reason").is_some(), "{message:?}");
            }
            let state = cluster.stream_info(name).await?.state;
            ensure!((state.messages, state.last_sequence) == (JOBS, last), "{name}: {state:?}");
        }
        Ok(())
    });
}

#[test]
fn a_message_is_republished_once_and_only_after_a_quorum_has_it() {
    run(async |cluster| {
        let republish = Some(Republish { source: "in".into(), destination: "out".into(), headers_only: false });
        cluster
            .create_stream(Config { subjects: vec!["in".into()], republish, ..Cluster::stream_config("S", 3) })
            .await?;
        cluster.wait_replicas("S").await?;
        let leader = cluster.leader_of("S").await?;
        let followers = [(leader + 1) % 3, (leader + 2) % 3];
        let client = cluster.client(leader).await?;
        let mut copies = client.subscribe("out").await?;
        for payload in ["before the replay", "after the replay"] {
            client.request("in", payload.into()).await?;
            let copy = timeout(RECOVERED, copies.next()).await?;
            ensure!(copy.as_ref().is_some_and(|copy| copy.payload == payload), "{copy:?}");
            cluster.kill9(followers[0])?;
            cluster.restart(followers[0])?;
            cluster.wait_recovered(followers[0], RECOVERED).await?;
        }
        for follower in followers {
            cluster.kill9(follower)?;
        }
        client.publish("in", "without a quorum".into()).await?;
        let copy = timeout(Duration::from_millis(500), copies.next()).await;
        ensure!(copy.is_err(), "{copy:?}");
        Ok(())
    });
}
