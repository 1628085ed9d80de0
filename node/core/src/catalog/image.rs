//! The catalog's checkpoint image, which is versioned JSON.

use std::io;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::Catalog;
use crate::memory::CATALOG_COPIES;

const VERSION: u32 = 1;

/// Bytes that are not a catalog image. The node must not lead, and must not treat them as an empty catalog.
#[derive(Debug, Error)]
pub enum MalformedImage {
    /// The JSON is invalid, or has the wrong structure.
    #[error("malformed catalog image")]
    Json(#[from] serde_json::Error),
    /// From a newer version of this program.
    #[error("catalog image has version {found}, this program knows {VERSION}")]
    Version {
        /// The image's version.
        found: u32,
    },
    /// Two streams have the same name, a map key does not match its entry, or a counter is implausibly large.
    #[error("catalog image contradicts itself")]
    Contradiction,
}

#[derive(Serialize)]
struct Outgoing<'a> {
    version: u32,
    catalog: &'a Catalog,
}

#[derive(Deserialize)]
struct Incoming {
    version: u32,
    catalog: serde_json::Value,
}

/// Counts the bytes written to it.
struct Counter(usize);

impl io::Write for Counter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_json(out: impl io::Write, value: &impl Serialize) {
    serde_json::to_writer(out, value).expect("keys are strings and numbers, so this always serializes");
}

pub(super) fn json_len(value: &impl Serialize) -> usize {
    let mut counter = Counter(0);
    write_json(&mut counter, value);
    counter.0
}

impl Catalog {
    /// The [headroom](crate::memory::Headroom) that the copies of its large configurations need.
    #[doc(hidden)]
    pub fn copy_bytes(&self) -> u64 {
        CATALOG_COPIES * self.streams.excess_bytes()
    }

    /// Encodes the whole catalog for [`Self::from_image`]. Equal catalogs have equal images.
    pub fn image(&self) -> Vec<u8> {
        let outgoing = Outgoing { version: VERSION, catalog: self };
        // A buffer that grows is held twice for a moment.
        let mut image = Vec::with_capacity(json_len(&outgoing));
        write_json(&mut image, &outgoing);
        image
    }

    /// Captures the state without copying the streams, so that another thread can encode its [`Self::image`].
    pub fn deferred_image(&self) -> impl FnOnce() -> Vec<u8> + Send + use<> {
        let captured = Self {
            cluster_id: self.cluster_id.clone(),
            nodes: self.nodes.clone(),
            streams: self.streams.clone(),
            removals: self.removals.clone(),
            fence: self.fence.clone(),
            topologies: self.topologies.clone(),
            restores: self.restores.clone(),
            first_voters: self.first_voters.clone(),
            emptied: self.emptied.clone(),
            // Derived, and not part of the image.
            names: Default::default(),
            index: Default::default(),
            ..*self
        };
        move || captured.image()
    }

    /// Reads an image.
    pub fn from_image(image: &[u8]) -> Result<Self, MalformedImage> {
        let Incoming { version, catalog } = serde_json::from_slice(image)?;
        if version != VERSION {
            return Err(MalformedImage::Version { found: version });
        }
        let mut catalog: Self = serde_json::from_value(catalog)?;
        catalog.rebuild_indexes();
        let ids_agree = catalog.streams.iter().all(|(id, stream)| *id == stream.id);
        let names_agree = catalog.nodes.iter().all(|(name, node)| *name == node.name);
        // These counters will be incremented, so they must be far from overflowing.
        let generations = catalog.streams.values().all(|stream| stream.generation.is_countable());
        let counts = [catalog.applied.get(), catalog.groups_given, catalog.fence.number.get()];
        if !generations || counts.iter().any(|count| *count > u64::MAX / 2) {
            return Err(MalformedImage::Contradiction);
        }
        if !ids_agree || !names_agree || catalog.names.len() != catalog.streams.len() {
            return Err(MalformedImage::Contradiction);
        }
        Ok(catalog)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{
        Addresses, CatalogCommand, CatalogEntry, CatalogResponse, FenceNumber, NodeName, NodeState, Owner, Replica,
        StreamKey,
    };
    use crate::format_level::FormatLevel;
    use crate::ids::{Generation, GroupId, LogIndex, RaftNodeId, StreamId, Timestamp};

    const PAGE: &str = include_str!("../../../../docs/formats/catalogue.md");

    fn assert_documented(json: Vec<u8>) {
        let json = String::from_utf8(json).unwrap();
        assert!(PAGE.lines().any(|line| line == json), "{json}");
    }

    fn replica() -> Replica {
        Replica { node: NodeName::new("n1"), raft_id: RaftNodeId::new(77) }
    }

    fn register() -> CatalogCommand {
        CatalogCommand::RegisterNode {
            name: NodeName::new("n1"),
            incarnation: RaftNodeId::new(77),
            addresses: Addresses {
                client: "10.0.0.1:4222".into(),
                cluster: "10.0.0.1:6222".into(),
                http: "10.0.0.1:8222".into(),
            },
            boot_epoch: 9,
            last_boot_epoch: Some(8),
            tags: ["ssd".to_owned()].into(),
            zone: Some("a".into()),
        }
    }

    fn create(name: &str, subject: &str) -> CatalogCommand {
        CatalogCommand::CreateStream {
            key: StreamKey::new("$G", name),
            subjects: vec![subject.into()],
            config: serde_json::json!({ "name": name }),
            replicas: vec![replica()],
            owner: Some(Owner { namespace: "default".into(), name: "orders".into(), uid: None }),
        }
    }

    #[test]
    fn entries_are_as_documented() {
        let (id, number) = (StreamId::new(4), FenceNumber::new(2));
        let commands = [
            CatalogCommand::InitCluster { cluster_id: "c-1".into() },
            register(),
            CatalogCommand::SetNodeState { name: NodeName::new("n1"), state: NodeState::Draining },
            create("ORDERS", "orders.>"),
            CatalogCommand::UpdateStream {
                id,
                subjects: vec!["orders.>".into()],
                config: serde_json::json!({ "name": "ORDERS" }),
                expected_generation: Some(Generation::new(1)),
                owner: None,
            },
            CatalogCommand::ResizeStream { id, from: GroupId::new(1), replicas: vec![replica()] },
            CatalogCommand::MembersLeft { id, raft_ids: [RaftNodeId::new(900)].into() },
            CatalogCommand::LeaveGroup { id, from: GroupId::new(1), to: RaftNodeId::new(902) },
            CatalogCommand::PlaceStream { id, replicas: vec![replica()] },
            CatalogCommand::RejoinReplica {
                id,
                node: NodeName::new("n1"),
                from: RaftNodeId::new(77),
                to: RaftNodeId::new(900),
            },
            CatalogCommand::MemberVotes { id, raft_id: RaftNodeId::new(900) },
            CatalogCommand::RegroupStream {
                id,
                from: GroupId::new(1),
                source: RaftNodeId::new(77),
                replicas: vec![Replica { node: NodeName::new("n1"), raft_id: RaftNodeId::new(901) }],
            },
            CatalogCommand::LoseNodes { incarnations: [RaftNodeId::new(78)].into() },
            CatalogCommand::RaiseFormatLevel { to: FormatLevel::new(2), ready: [RaftNodeId::new(77)].into() },
            CatalogCommand::RemoveStream { id, expected_owner: None },
            CatalogCommand::ConfirmRemoval { id, node: NodeName::new("n1") },
            CatalogCommand::AcquireFence { holder: "operator".into(), ttl_ns: 5_000 },
            CatalogCommand::RenewFence { number, ttl_ns: 5_000 },
            CatalogCommand::ReleaseFence { number },
        ];
        for command in commands {
            let fence = matches!(command, CatalogCommand::UpdateStream { .. }).then_some(number);
            let entry = CatalogEntry::new(Timestamp::new(1_000), fence, command);
            assert_eq!(CatalogEntry::decode(&entry.encode()).unwrap(), entry);
            assert_documented(entry.encode());
        }
    }

    #[test]
    fn the_image_is_as_documented() {
        let mut catalog = Catalog::default();
        let commands = [
            CatalogCommand::InitCluster { cluster_id: "c-1".into() },
            register(),
            create("ORDERS", "orders.>"),
            create("OLD", "old"),
            CatalogCommand::RemoveStream { id: StreamId::new(4), expected_owner: None },
            CatalogCommand::AcquireFence { holder: "operator".into(), ttl_ns: 5_000 },
        ];
        for (index, command) in (1..).zip(commands) {
            let entry = CatalogEntry::new(Timestamp::new(1_000), None, command);
            let response = catalog.apply(LogIndex::new(index), &entry);
            assert!(!matches!(response, CatalogResponse::Refused(_)), "{response:?}");
        }
        assert_eq!(Catalog::from_image(&catalog.image()).unwrap(), catalog);
        assert_documented(catalog.image());
    }

    #[test]
    fn the_image_is_encoded_into_a_buffer_of_its_size() {
        let image = Catalog::default().image();
        assert_eq!(image.capacity(), image.len());
    }

    #[test]
    fn large_configurations_need_headroom_until_they_shrink_or_go() {
        let (mut catalog, id) = (Catalog::default(), StreamId::new(3));
        let update = |bytes: usize| CatalogCommand::UpdateStream {
            id,
            subjects: vec!["orders.>".into()],
            config: serde_json::json!({ "name": "ORDERS", "description": "x".repeat(bytes) }),
            expected_generation: None,
            owner: None,
        };
        let steps = [
            (CatalogCommand::InitCluster { cluster_id: "c-1".into() }, 0..1),
            (register(), 0..1),
            (create("ORDERS", "orders.>"), 0..1),
            (update(100_000), 280_000..300_000),
            (update(1_000), 0..1),
            (update(50_000), 130_000..150_000),
            (CatalogCommand::RemoveStream { id, expected_owner: None }, 0..1),
        ];
        for (index, (command, expected)) in (1..).zip(steps) {
            catalog.apply(LogIndex::new(index), &CatalogEntry::new(Timestamp::new(1_000), None, command));
            assert!(expected.contains(&catalog.copy_bytes()), "entry {index}: {}", catalog.copy_bytes());
            assert_eq!(Catalog::from_image(&catalog.image()).unwrap().copy_bytes(), catalog.copy_bytes());
        }
    }

    /// A counter near the maximum would overflow when it is next incremented.
    #[test]
    fn counters_that_could_overflow_are_refused() {
        let read = |change: &dyn Fn(&mut Catalog)| {
            let mut catalog = Catalog::default();
            change(&mut catalog);
            Catalog::from_image(&catalog.image()).is_ok()
        };
        for (count, is_read) in [(u64::MAX / 2, true), (u64::MAX / 2 + 1, false)] {
            assert_eq!(read(&|catalog| catalog.groups_given = count), is_read);
            assert_eq!(read(&|catalog| catalog.applied = LogIndex::new(count)), is_read);
            assert_eq!(read(&|catalog| catalog.fence.number = FenceNumber::new(count)), is_read);
        }
    }
}
