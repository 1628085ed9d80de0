//! Records which Raft groups may have lost acknowledged entries or votes when the WAL's tail was truncated.
//!
//! If the first invalid record looks completely written and corrupted later (`tail.rs`), it and those after it may have
//! been acknowledged, yet opening the WAL has to truncate them. The affected groups are then *in doubt*. Truncation
//! destroys the evidence, so the doubts are first saved in a file.
//!
//! This module only remembers. `node/raft/src/doubt.rs` keeps a member in doubt from voting twice in a term, or for a
//! log that lacks what it may have acknowledged, until it has recovered that (I-8, ADR 46).

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use headwater_core::ids::{GroupId, LogPosition};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Wal;
use super::failure::WalError;
use super::scan::{FoundLog, LogEnd};
use crate::disk::{Disk, publish, read_file};
use crate::envelope::FileError;
use crate::signed_json;

pub(crate) const FILE: &str = "doubts";
const PREFIX: &str = "headwater-doubts 1 ";

/// What a group may have lost with a corrupt WAL tail. The values are ordered: a greater one includes the lesser ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[doc(hidden)]
pub enum Doubt {
    /// Votes, and entries up to this one. The position is zero if the tail held only votes of the group.
    Upto(LogPosition),
    /// Any votes and entries, because a corrupt record could not be identified.
    Anything,
}

type ByGroup = BTreeMap<GroupId, Doubt>;

pub(crate) fn decode(path: &Path, bytes: &[u8]) -> Result<ByGroup, FileError> {
    signed_json::decode(PREFIX, "a record of doubts, version 1", path, bytes)
}

#[derive(Default)]
pub(crate) struct GroupsInDoubt {
    /// The groups that are in doubt.
    open: Mutex<ByGroup>,
    /// The content of [`FILE`]. Held across a write.
    saved: Mutex<ByGroup>,
    /// See [`Wal::doubted_end`].
    end: Option<LogEnd>,
}

impl GroupsInDoubt {
    /// Loads the saved doubts and adds those that the scan found. Durable on return. If the file is corrupt, every
    /// group is in doubt.
    pub(super) fn open(&mut self, disk: &dyn Disk, dir: &Path, found: &FoundLog) -> Result<(), WalError> {
        let path = dir.join(FILE);
        let saved = match read_file(disk, &path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => ByGroup::new(),
            Err(error) => return Err(WalError::io("read", &path, error)),
            Ok(bytes) => decode(&path, &bytes)
                .unwrap_or_else(|_| found.groups.keys().map(|group| (*group, Doubt::Anything)).collect()),
        };
        self.end = found.doubted_end;
        let mut open = saved.clone();
        for (group, doubt) in &found.doubts {
            open.entry(*group).and_modify(|before| *before = (*before).max(*doubt)).or_insert(*doubt);
        }
        (*self.open.lock(), *self.saved.lock()) = (open, saved);
        self.save(disk, dir).map_err(|error| WalError::io("write", &path, error))
    }

    /// Clears the group's doubt in memory. The file follows at the next save, for whichever group.
    pub(super) fn forget(&self, group: GroupId) {
        self.open.lock().remove(&group);
    }

    fn save(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let mut saved = self.saved.lock();
        let open = self.open.lock().clone();
        if *saved != open {
            publish(disk, &dir.join(FILE), &signed_json::encode(PREFIX, &open))?;
            *saved = open;
        }
        Ok(())
    }
}

impl Wal {
    /// What the group may have acknowledged and then lost; `None` if it is not in doubt.
    #[doc(hidden)]
    #[must_use]
    pub fn doubt(&self, group: GroupId) -> Option<Doubt> {
        self.shared.doubts.open.lock().get(&group).copied()
    }

    /// Where the corrupt tail ended that the open has truncated. The doubts account for every record before that, so a
    /// peer that knows them as synced need not take this WAL for an older copy.
    #[doc(hidden)]
    #[must_use]
    pub fn doubted_end(&self) -> Option<LogEnd> {
        self.shared.doubts.end
    }

    /// Clears the group's doubt. The entries that replace the lost ones must be synced first. Blocking.
    ///
    /// # Errors
    /// If the file cannot be written. The group may then be in doubt again after a restart.
    #[doc(hidden)]
    pub fn settle_doubt(&self, group: GroupId) -> io::Result<()> {
        let shared = &self.shared;
        shared.doubts.forget(group);
        shared.doubts.save(&*shared.disk, &shared.dir)
    }
}
