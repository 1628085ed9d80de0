//! The groups that may have acknowledged records which a start has cut off, until their members have made up for it.
//!
//! The cut erases the evidence, so it is recorded first.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use headwater_core::ids::{GroupId, LogPosition};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Wal;
use super::failure::WalError;
use super::scan::FoundLog;
use crate::disk::{Disk, publish, read_file};
use crate::envelope::FileError;
use crate::signed_json;

pub(crate) const FILE: &str = "doubts";
const PREFIX: &str = "headwater-doubts 1 ";

/// What a group may have lost with a corrupt end of the WAL. A greater doubt includes a lesser one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[doc(hidden)]
pub enum Doubt {
    /// Votes, and entries up to this one.
    Upto(LogPosition),
    /// A record was corrupt beyond recognition.
    Anything,
}

type ByGroup = BTreeMap<GroupId, Doubt>;

pub(crate) fn decode(path: &Path, bytes: &[u8]) -> Result<ByGroup, FileError> {
    signed_json::decode(PREFIX, "a record of doubts, version 1", path, bytes)
}

#[derive(Default)]
pub(crate) struct Doubts {
    open: Mutex<ByGroup>,
    /// The content of [`FILE`]. Held across a write.
    saved: Mutex<ByGroup>,
}

impl Doubts {
    /// Adds what the scan has found to the recorded doubts. Durable on return.
    pub(super) fn open(&self, disk: &dyn Disk, dir: &Path, found: &FoundLog) -> Result<(), WalError> {
        let path = dir.join(FILE);
        let saved = match read_file(disk, &path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => ByGroup::new(),
            Err(error) => return Err(WalError::io("read", &path, error)),
            Ok(bytes) => decode(&path, &bytes)
                .unwrap_or_else(|_| found.groups.keys().map(|group| (*group, Doubt::Anything)).collect()),
        };
        let mut open = saved.clone();
        for (group, doubt) in &found.doubts {
            open.entry(*group).and_modify(|before| *before = (*before).max(*doubt)).or_insert(*doubt);
        }
        (*self.open.lock(), *self.saved.lock()) = (open, saved);
        self.save(disk, dir).map_err(|error| WalError::io("write", &path, error))
    }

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
    /// What the group may have acknowledged and no longer has.
    #[doc(hidden)]
    #[must_use]
    pub fn doubt(&self, group: GroupId) -> Option<Doubt> {
        self.shared.doubts.open.lock().get(&group).copied()
    }

    /// Ends the group's doubt. Whatever makes up for the loss must be synced. Blocking.
    ///
    /// # Errors
    /// If that cannot be recorded. The next start then has the doubt again.
    #[doc(hidden)]
    pub fn settle_doubt(&self, group: GroupId) -> io::Result<()> {
        let shared = &self.shared;
        shared.doubts.forget(group);
        shared.doubts.save(&*shared.disk, &shared.dir)
    }
}
