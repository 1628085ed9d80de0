//! Schedules, delete markers, `first_seq` and republishing through crashes.

use std::collections::HashSet;
use std::time::{Duration, Instant, SystemTime};

use anyhow::ensure;
use async_nats::HeaderMap;
use async_nats::jetstream::stream::{Config, Republish};
use headwater_cluster_tests::Cluster;

use crate::{RECOVERED, run, sleep};

const FIRST: u64 = 1 << 40;
const JOBS: u64 = 40;
/// Name, replicas and async flush.
const STREAMS: [(&str, usize, bool); 3] = [("ONE", 1, false), ("SYNC", 3, false), ("ASYNC", 3, true)];

/// Each job stores three messages: its schedule, the scheduled message, and the marker that replaces that.
#[test]
fn schedules_and_markers_are_stored_exactly_once_through_crashes() {
    run(async |cluster| {
        cluster
            .create_stream(Config { subjects: vec!["copy.>".into()], ..Cluster::stream_config("COPIES", 3) })
            .await?;
        for (name, replicas, is_async) in STREAMS {
            let config = Config {
                subjects: vec![format!("{name}.>")],
                first_sequence: Some(FIRST),
                allow_message_schedules: true,
                subject_delete_marker_ttl: Some(Duration::from_secs(3_600)),
                max_messages_per_subject: 1,
                republish: Some(Republish { source: ">".into(), destination: "copy.>".into(), headers_only: true }),
                metadata: [("headwater.allow_async_flush".to_owned(), is_async.to_string())].into(),
                ..Cluster::stream_config(name, replicas)
            };
            cluster.create_stream(config).await?;
        }
        let jetstream = cluster.jetstream().await?;
        for job in 0..JOBS {
            let at = humantime::format_rfc3339_nanos(SystemTime::now() + Duration::from_millis(job * 80));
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
        let copies = jetstream.get_stream("COPIES").await?;
        let mut seen = HashSet::new();
        for seq in 1..=copies.cached_info().state.last_sequence {
            let copy = copies.get_raw_message(seq).await?;
            let original = copy.headers.get("Nats-Sequence").map(ToString::to_string);
            ensure!(seen.insert((copy.subject.to_string(), original)), "republished twice: {copy:?}");
        }
        ensure!(seen.len() as u64 >= JOBS, "only {} messages were republished", seen.len());
        Ok(())
    });
}
