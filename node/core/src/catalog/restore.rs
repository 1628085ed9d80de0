//! Restoring a stream. Block files contain their stream's id, so a restore reserves an id, writes the files, and only
//! then creates the stream.
//!
//! A crash between the steps leaves a reservation and perhaps staged files. The node abandons the reservation when it
//! runs again, and deletes the files only once [`Catalog::is_abandoned`] rules out a late commit.

use serde::{Deserialize, Serialize};

use super::{Catalog, CatalogRefusal, CatalogResponse, NodeState, Replica, StreamKey};
use crate::ids::{GroupId, LogIndex, RaftNodeId, StreamId, Timestamp};

/// A step of a restore.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreCommand {
    /// Reserves the entry's index as a stream id, and a group. The name stays free.
    Reserve {
        /// The node that stages the files.
        replica: Replica,
    },
    /// Turns a reservation into a stream whose only replica is the staged one.
    Commit {
        /// The reservation.
        id: StreamId,
        /// Account and name.
        key: StreamKey,
        /// Subject filters.
        subjects: Vec<String>,
        /// The full configuration.
        config: serde_json::Value,
        /// The creation time in the staged image.
        created: Timestamp,
    },
    /// Ends a reservation, so that no delayed commit can refer to files that are deleted.
    Abandon {
        /// The reservation.
        id: StreamId,
    },
}

#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(super) struct Reservation {
    replica: Replica,
    group: GroupId,
}

impl Catalog {
    /// The ids that are reserved for restores on a node.
    pub fn restores_on(&self, node: RaftNodeId) -> impl Iterator<Item = StreamId> {
        self.restores.iter().filter(move |(_, reserved)| reserved.replica.raft_id == node).map(|(id, _)| *id)
    }

    /// Whether files staged under this id will never be used. The id is the log index of its reservation, so a catalog
    /// that has not applied that index says false. True is final, so a catalog that is behind can be trusted.
    pub fn is_abandoned(&self, id: StreamId) -> bool {
        self.applied.get() >= id.get() && !self.restores.contains_key(&id) && self.stream(id).is_none()
    }

    /// Checks that a name and its subjects are free.
    pub fn check_vacant(&self, key: &StreamKey, subjects: &[String]) -> Result<(), CatalogRefusal> {
        match self.stream_by_name(key) {
            Some(_) => Err(CatalogRefusal::StreamExists),
            None => self.check_subjects(key, subjects),
        }
    }

    pub(super) fn restore(&mut self, index: LogIndex, step: RestoreCommand) -> Result<CatalogResponse, CatalogRefusal> {
        match step {
            RestoreCommand::Reserve { replica } => {
                self.check_replicas(std::slice::from_ref(&replica), &[])?;
                // A store that is gone cannot abandon its reservations.
                self.restores.retain(|_, Reservation { replica, .. }| {
                    let node = self.nodes.get(&replica.node);
                    node.is_some_and(|node| {
                        node.id().member_id() == replica.raft_id && node.state != NodeState::Removed
                    })
                });
                let (id, group) = (StreamId::new(index.get()), self.next_group());
                self.restores.insert(id, Reservation { replica, group });
                Ok(CatalogResponse::Created { id, group })
            }
            RestoreCommand::Commit { id, .. } if self.stream(id).is_some() => Ok(CatalogResponse::Existing { id }),
            RestoreCommand::Commit { id, key, subjects, config, created } => {
                let Reservation { replica, group } =
                    self.restores.get(&id).cloned().ok_or(CatalogRefusal::StreamNotFound)?;
                self.check_vacant(&key, &subjects)?;
                // Passing the reservation's index gives the stream the reserved id. The reserved group is put back
                // below.
                self.create_stream(LogIndex::new(id.get()), key, subjects, config, vec![replica], None)?;
                self.restores.remove(&id);
                if let Some(stream) = self.streams.get_mut(&id) {
                    (stream.group, stream.created) = (group, created);
                }
                Ok(CatalogResponse::Created { id, group })
            }
            RestoreCommand::Abandon { id } => {
                self.restores.remove(&id);
                Ok(CatalogResponse::Done)
            }
        }
    }
}
