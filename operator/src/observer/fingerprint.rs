//! Fingerprints: hashes of all that the nodes report about a stream or a consumer (ADR 61).
//!
//! While an object and its fingerprint stay the same, so do its plan and its status. Reports are hashed whole, so that
//! a new field counts without being listed here. Only values that move on an idle cluster are left out.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;

use serde::Serialize;

use headwater_crds::ReplicaRole;
use headwater_plan::consumer::is_lagging;
use headwater_plan::observed::QUORUM_ACK_AGE_MAX_MS;
use headwater_plan::wire::GroupReport;
use headwater_plan::{NodeAnswer, Now, observed};

use super::{Details, Observation, Observer};
use crate::clock::now;

/// Names a stream, or one of its consumers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) account: String,
    pub(crate) stream: String,
    pub(crate) consumer: Option<String>,
}

/// The hashes of one poll.
#[derive(Debug)]
pub(super) struct Hashes {
    /// Of what concerns every stream: the nodes, and the catalog, whose indexes move with each change to any entry.
    cluster: u64,
    /// By the hash of the account and the name.
    streams: HashMap<u64, StreamHashes>,
}

#[derive(Debug, Default)]
struct StreamHashes {
    replicas: DefaultHasher,
    /// Of what decides which replica leads.
    roles: DefaultHasher,
    /// The term and the place in the poll of the newest claim to lead.
    leader: Option<(u64, usize)>,
}

/// Feeds JSON to a hasher.
struct Sink<'a>(&'a mut DefaultHasher);

impl io::Write for Sink<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn feed(hasher: &mut DefaultHasher, value: &impl Serialize) {
    // Reports were read from JSON, and the sink takes everything.
    let _ = serde_json::to_writer(Sink(hasher), value);
}

fn name_hash(account: &str, stream: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    (account, stream).hash(&mut hasher);
    hasher.finish()
}

fn feed_replica(hasher: &mut DefaultHasher, group: &GroupReport, details: &Details) {
    let is_late = group.quorum_acked_ms.map(|ms| ms > QUORUM_ACK_AGE_MAX_MS);
    let timeless = GroupReport { quorum_acked_ms: None, ..group.clone() };
    feed(hasher, &(timeless, is_late, details.replicas.get(&group.group), details.replays.get(&group.group)));
}

impl Hashes {
    fn of(answers: &[NodeAnswer], details: &[Details]) -> Self {
        let (mut cluster, mut streams) = (DefaultHasher::new(), HashMap::<u64, StreamHashes>::new());
        for (place, (answer, details)) in answers.iter().zip(details).enumerate() {
            (&answer.name, &answer.url, &answer.pod, answer.report.as_ref().err()).hash(&mut cluster);
            let Ok(report) = &answer.report else { continue };
            (&report.cluster_id, &report.node, report.node_id, &report.boot_id, report.format_level).hash(&mut cluster);
            let resources = details.resources.map(|it| (it.memory.warning(&report.node), it.store_capacity_bytes));
            (report.space.map(|space| space.is_low), resources).hash(&mut cluster);
            for group in &report.groups {
                if group.stream.is_empty() {
                    feed_replica(&mut cluster, group, details);
                    continue;
                }
                let stream = streams.entry(name_hash(&group.account, &group.stream)).or_default();
                place.hash(&mut stream.replicas);
                feed_replica(&mut stream.replicas, group, details);
                feed(&mut stream.roles, &(&report.node, group.role, group.term, group.knows_promise()));
                if group.role == ReplicaRole::Leader {
                    stream.leader = stream.leader.max(Some((group.term, place)));
                }
            }
        }
        Self { cluster: cluster.finish(), streams }
    }

    fn stream(&self, address: &Address) -> Option<&StreamHashes> {
        self.streams.get(&name_hash(&address.account, &address.stream))
    }

    /// `None` if no node reports a replica.
    fn of_stream(&self, address: &Address) -> Option<u64> {
        let mut hasher = self.stream(address)?.replicas.clone();
        self.cluster.hash(&mut hasher);
        Some(hasher.finish())
    }
}

impl Observation {
    /// `None` if the poll is no ground for skipping a reconcile.
    fn hashes(&self, now: Now) -> Option<&Hashes> {
        let is_recent = |answer: &NodeAnswer| now.since_ms(answer.at) <= observed::ANSWER_AGE_MAX_MS;
        (self.outage.is_none() && self.answers.iter().all(is_recent))
            .then(|| self.hashes.get_or_init(|| Hashes::of(&self.answers, &self.details)))
    }
}

impl Observer {
    /// `None` if the nodes do not report the stream or the consumer.
    pub(crate) async fn fingerprint(&self, observation: &Observation, address: &Address) -> Option<u64> {
        let hashes = observation.hashes(now())?;
        let Some(consumer) = &address.consumer else { return hashes.of_stream(address) };
        let stream = hashes.stream(address)?;
        let leader = &observation.answers[stream.leader?.1];
        let key = (address.account.clone(), address.stream.clone(), consumer.clone());
        self.listed_consumer(observation, &leader.url, &key, |report| {
            let mut hasher = stream.roles.clone();
            feed(&mut hasher, &(report, is_lagging(report, now())));
            hasher.finish()
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use headwater_plan::wire::{DetailedReport, FullReport};
    use serde_json::{Value, json};

    use super::*;

    fn group(id: u64, stream: &str) -> Value {
        let durability = json!({"sync_mode": "always", "allow_async_flush": true});
        json!({
            "group": id, "stream": stream, "account": "A", "role": "Leader", "term": 1, "phase": "Recovered",
            "watermarks": {
                "purged": 0, "persisted": 5, "stored": 5, "applied": 5, "committed": 5, "accepted": 5, "synced": 5,
                "written": 5,
            },
            "effective": durability, "desired": durability, "promise": durability, "generation": 1,
            "quorum_acked_ms": 20, "contents": {"messages": 1, "bytes": 9, "consumers": 0}, "replay": {"bytes": 0},
        })
    }

    /// The fingerprint of the stream `S`, with one value of its node's report replaced.
    fn fingerprint_with(pointer: &str, value: Value) -> Option<u64> {
        let memory = json!({"used_bytes": 1, "limit_bytes": 1 << 30, "pressure": "normal", "rejections": 0});
        let mut report = json!({
            "cluster_id": "c", "node": "n1", "node_id": "1", "boot_id": "b",
            "groups": [group(0, ""), group(1, "S"), group(2, "OTHER")],
            "space": {"free_bytes": 900, "min_free_bytes": 100, "is_low": false},
            "resources": {"memory": memory, "store_capacity_bytes": 1000},
        });
        *report.pointer_mut(pointer).unwrap() = value;
        let FullReport { detailed: DetailedReport { report, details, resources }, replays, .. } =
            serde_json::from_value(report).unwrap();
        let answer = NodeAnswer { name: "n1".into(), url: "u".into(), pod: None, at: now(), report: Ok(report) };
        let address = Address { account: "A".into(), stream: "S".into(), consumer: None };
        Hashes::of(&[answer], &[Details { replicas: details, replays, resources, paused: None }]).of_stream(&address)
    }

    #[test]
    fn a_fingerprint_changes_with_all_that_a_status_shows_and_not_with_time_or_other_streams() {
        let idle = fingerprint_with("/node", json!("n1")).unwrap();
        for (pointer, value) in [
            ("/groups/1/quorum_acked_ms", json!(900)),
            ("/groups/2/watermarks/committed", json!(6)),
            ("/space/free_bytes", json!(800)),
            ("/resources/memory/used_bytes", json!(2)),
        ] {
            assert_eq!(fingerprint_with(pointer, value), Some(idle), "{pointer}");
        }
        for (pointer, value) in [
            ("/groups/0/watermarks/applied", json!(6)),
            ("/groups/1/watermarks/persisted", json!(4)),
            ("/groups/1/quorum_acked_ms", json!(QUORUM_ACK_AGE_MAX_MS + 1)),
            ("/groups/1/phase", json!("Failed")),
            ("/groups/1/contents/consumers", json!(1)),
            ("/groups/1/replay/bytes", json!(1)),
            ("/boot_id", json!("next")),
            ("/space/is_low", json!(true)),
            ("/resources/memory/pressure", json!("high")),
            ("/resources/store_capacity_bytes", json!(2000)),
        ] {
            assert_ne!(fingerprint_with(pointer, value).unwrap(), idle, "{pointer}");
        }
        assert_eq!(fingerprint_with("/groups/1/account", json!("B")), None);
    }
}
