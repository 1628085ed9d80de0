//! The two ways in which a stream orders its entries, by Raft or locally, and the state that each of them needs.

use std::collections::VecDeque;

use headwater_core::durability::Durability;
use headwater_core::frame::FrameKind;
use headwater_core::ids::{LogIndex, StreamSeq, Term};
use headwater_core::rejoin::Resumption;
use headwater_core::replica::ack_gate::Need;
use headwater_core::replica::lifecycle::Candidacy;
use headwater_core::stream::{StorageKind, StreamState, StreamView};
use headwater_raft::SnapshotHead;
use headwater_storage::blocks::StreamStore;

use super::marks::Marks;
use crate::ReplicaSpec;
use crate::files::snapshot::SnapshotMark;

/// The term of an R1 stream's entries, unless it has been in a group and reached a later one.
pub(crate) const LOCAL_TERM: Term = Term::new(1);

pub(crate) enum Log {
    /// Entries are applied once a Raft group has committed them.
    Raft(Box<RaftLog>),
    /// An R1 stream, which has one replica. Entries are applied at once, and only the store makes them durable.
    Local(LocalLog),
}

pub(crate) struct RaftLog {
    /// Where the Raft task starts to apply.
    pub(crate) start: Option<SnapshotHead>,
    pub(crate) candidacy: Candidacy,
    pub(crate) marks: Marks,
    /// Set when the replica resumes from quarantine, until it reaches the new leader's first entry.
    pub(super) resumption: Option<Resumption>,
}

#[derive(Default)]
pub(crate) struct LocalLog {
    /// Entries whose messages are less durable than the sync mode promises, with their first sequences. Readers do not
    /// see them.
    pub(super) unsettled: VecDeque<(LogIndex, StreamSeq)>,
    /// The newest command that removed messages.
    pub(super) last_removal: LogIndex,
    /// The newest entry with consumer operations.
    pub(super) last_consumers: LogIndex,
}

impl Log {
    pub(super) fn new(spec: &ReplicaSpec, start: Option<SnapshotHead>, mark: Option<SnapshotMark>) -> Self {
        if !spec.is_replicated {
            return Self::Local(LocalLog::default());
        }
        let marks = Marks::new(mark, start.as_ref().map(|head| head.at.index).unwrap_or_default());
        Self::Raft(Box::new(RaftLog { start, candidacy: Candidacy::Eligible, marks, resumption: None }))
    }

    pub(crate) fn raft(&self) -> Option<&RaftLog> {
        match self {
            Self::Raft(log) => Some(log),
            Self::Local(_) => None,
        }
    }

    /// Whether the stream has a Raft group, even one with a single member.
    pub(crate) fn has_peers(&self) -> bool {
        self.raft().is_some()
    }

    pub(crate) fn candidacy(&self) -> Candidacy {
        self.raft().map_or(Candidacy::Eligible, |log| log.candidacy)
    }

    pub(crate) fn mark(&self) -> Option<SnapshotMark> {
        self.raft()?.marks.latest()
    }

    /// How durable the store must have made an entry before it is answered. With Raft, the log has already made it as
    /// durable as the sync mode promises, so the store matters only in flush mode `Sync`.
    pub(super) fn need(&self, storage: StorageKind, mode: Durability, kind: FrameKind) -> Need {
        match self {
            Self::Raft(_) => Need::with_log(storage, mode),
            Self::Local(_) => Need::without_log(mode.sync, kind),
        }
    }

    /// The oldest and the newest entry whose messages are less durable than the sync mode promises.
    pub(crate) fn unsettled_entries(&self) -> Option<(LogIndex, LogIndex)> {
        let Self::Local(log) = self else { return None };
        Some((log.unsettled.front()?.0, log.unsettled.back()?.0))
    }

    pub(super) fn first_unsettled(&self) -> Option<StreamSeq> {
        let Self::Local(log) = self else { return None };
        log.unsettled.front().map(|(_, first)| *first)
    }

    pub(super) fn view<'a>(&self, state: &'a StreamState, store: &'a StreamStore) -> StreamView<'a> {
        StreamView { state, records: store, has_peers: self.has_peers(), unsettled: self.first_unsettled() }
    }
}
