//! Holds answers until the stream's store is as durable as they need, so that no reply reveals an entry that is less
//! durable than the stream promises (I-5).
//!
//! A replicated stream's entry has met the sync mode in the WAL by the time it is committed, so its answer waits for
//! the store only with `allowAsyncFlush: false`. An R1 stream (one replica) has no Raft log, so its store must meet the
//! sync mode itself.

use std::collections::VecDeque;

use crate::durability::{Durability, FlushMode, SyncMode};
use crate::frame::FrameKind;
use crate::ids::LogIndex;
use crate::stream::{SeqRange, StorageKind, StreamState};

/// How durable an entry must be in the store before it is answered, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// In the store's memory.
    Applied,
    /// Written to the kernel.
    Stored,
    /// Fsynced.
    StoreSynced,
}

impl Need {
    /// For a stream whose entries are in a Raft log. A `memory` stream ignores the flush mode.
    pub fn with_log(storage: StorageKind, mode: Durability) -> Need {
        match (mode.flush, mode.sync) {
            _ if storage == StorageKind::Memory => Need::Applied,
            (FlushMode::Async, _) => Need::Applied,
            (FlushMode::Sync, SyncMode::Always) => Need::StoreSynced,
            (FlushMode::Sync, _) => Need::Stored,
        }
    }

    /// For an R1 stream. An entry that may remove the last message is fsynced in every mode, for the reason given at
    /// [`Self::of_ack_replies`].
    pub fn without_log(sync: SyncMode, kind: FrameKind) -> Need {
        let removes =
            matches!(kind, FrameKind::Purge | FrameKind::DeleteMessage | FrameKind::Expire | FrameKind::Remove);
        match sync {
            SyncMode::Always => Need::StoreSynced,
            _ if removes => Need::StoreSynced,
            SyncMode::Interval => Need::Stored,
            SyncMode::NoWait => Need::Applied,
        }
    }

    /// The minimum for replies to consumer acks in an R1 stream, given what their entry removed. The stream fsyncs
    /// before it reports that its last message is gone, so a power cut cannot reset the sequence.
    pub fn of_ack_replies(state: &StreamState, removed: &[SeqRange]) -> Need {
        let removes_last = |range: &SeqRange| state.messages() == 0 || range.last == state.last_seq();
        if removed.iter().any(removes_last) { Need::StoreSynced } else { Need::Applied }
    }
}

/// How far the store has written and fsynced.
#[derive(Clone, Copy, Debug)]
pub struct StoreProgress {
    /// The last entry written to the kernel.
    pub stored: LogIndex,
    /// The last entry fsynced.
    pub synced: LogIndex,
}

impl StoreProgress {
    /// Whether the applied entry at `index` meets `need`.
    pub fn meets(self, index: LogIndex, need: Need) -> bool {
        match need {
            Need::Applied => true,
            Need::Stored => index <= self.stored,
            Need::StoreSynced => index <= self.synced,
        }
    }
}

/// Answers in log order. None overtakes another.
pub struct AckGate<T>(VecDeque<(LogIndex, Need, T)>);

impl<T> Default for AckGate<T> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T> AckGate<T> {
    /// Holds `answers` until the entry at `index` meets `need`.
    pub fn push(&mut self, index: LogIndex, need: Need, answers: T) {
        self.0.push_back((index, need, answers));
    }

    /// The newest entry that waits for exactly `need`.
    pub fn last_waiting(&self, need: Need) -> Option<LogIndex> {
        self.0.iter().rev().find(|(_, n, _)| *n == need).map(|(index, _, _)| *index)
    }

    /// The newest answers, if they wait for at least `need` at `index`.
    #[doc(hidden)]
    pub fn last_covering(&mut self, index: LogIndex, need: Need) -> Option<&mut T> {
        self.0.back_mut().filter(|(i, n, _)| *i >= index && *n >= need).map(|(_, _, answers)| answers)
    }

    /// Takes the oldest answers, if they may be sent.
    pub fn pop_ready(&mut self, progress: StoreProgress) -> Option<T> {
        self.0.pop_front_if(|(index, need, _)| progress.meets(*index, *need)).map(|(_, _, answers)| answers)
    }

    /// Whether nothing waits. Otherwise an answer about applied state must queue too.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes everything, ready or not.
    pub fn drain(&mut self) -> impl Iterator<Item = T> {
        self.0.drain(..).map(|(_, _, answers)| answers)
    }

    /// Frees the capacity that a burst left behind.
    pub fn shrink(&mut self) {
        self.0.shrink_to(16);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_log_a_removal_is_synced_in_every_mode() {
        for (sync, publish) in [
            (SyncMode::Always, Need::StoreSynced),
            (SyncMode::Interval, Need::Stored),
            (SyncMode::NoWait, Need::Applied),
        ] {
            assert_eq!(Need::without_log(sync, FrameKind::Messages), publish, "{sync:?}");
            for removal in [FrameKind::Purge, FrameKind::DeleteMessage, FrameKind::Expire, FrameKind::Remove] {
                assert_eq!(Need::without_log(sync, removal), Need::StoreSynced, "{sync:?} {removal:?}");
            }
        }
    }

    #[test]
    fn with_a_log_only_synchronous_flush_waits_for_files() {
        let need = |storage, sync, flush| Need::with_log(storage, Durability { sync, interval_ms: 0, flush });
        assert_eq!(need(StorageKind::File, SyncMode::Always, FlushMode::Async), Need::Applied);
        assert_eq!(need(StorageKind::File, SyncMode::Always, FlushMode::Sync), Need::StoreSynced);
        assert_eq!(need(StorageKind::File, SyncMode::Interval, FlushMode::Sync), Need::Stored);
        assert_eq!(need(StorageKind::Memory, SyncMode::Always, FlushMode::Sync), Need::Applied);
    }

    #[test]
    fn no_answer_overtakes_one_that_needs_more_durability() {
        let mut gate = AckGate::default();
        for (index, need) in [(1, Need::Stored), (2, Need::StoreSynced), (3, Need::Applied)] {
            gate.push(LogIndex::new(index), need, index);
        }
        assert_eq!(gate.last_waiting(Need::StoreSynced), Some(LogIndex::new(2)));
        let mut ready = |stored, synced| {
            let progress = StoreProgress { stored: LogIndex::new(stored), synced: LogIndex::new(synced) };
            std::iter::from_fn(|| gate.pop_ready(progress)).collect::<Vec<_>>()
        };
        assert!(ready(0, 0).is_empty());
        assert_eq!(ready(3, 1), [1]);
        assert_eq!(ready(3, 2), [2, 3]);
    }
}
