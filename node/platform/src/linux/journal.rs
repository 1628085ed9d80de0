//! Detects ext4 without a journal.
//!
//! It may write an inode before a new block of that inode's extent tree. If the power fails in between, `e2fsck`
//! empties the file, including what was fsynced.

#![expect(clippy::disallowed_methods, reason = "sysfs is not a part of the store")]

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{fstatfs, major, minor};

use crate::Journal;

const EXT4_MAGIC: u16 = 0xEF53;

pub(super) fn of(file: &File) -> io::Result<Journal> {
    if u16::try_from(fstatfs(file)?.f_type) != Ok(EXT4_MAGIC) {
        return Ok(Journal::Present);
    }
    Ok(of_ext4(Path::new("/sys"), file.metadata()?.dev()))
}

fn of_ext4(sys: &Path, device: u64) -> Journal {
    let task = || {
        let target = fs::read_link(sys.join(format!("dev/block/{}:{}", major(device), minor(device)))).ok()?;
        fs::read_to_string(sys.join("fs/ext4").join(target.file_name()?).join("journal_task")).ok()
    };
    task().map_or(Journal::Unknown, |task| if task.trim() == "<none>" { Journal::Missing } else { Journal::Present })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sysfs_tells_whether_ext4_has_a_journal() {
        let (sys, device) = (tempfile::tempdir().unwrap(), rustix::fs::makedev(8, 17));
        let sys = sys.path();
        assert_eq!(of_ext4(sys, device), Journal::Unknown);
        ["dev/block", "fs/ext4/sdb1"].into_iter().for_each(|dir| fs::create_dir_all(sys.join(dir)).unwrap());
        std::os::unix::fs::symlink("../../devices/block/sdb/sdb1", sys.join("dev/block/8:17")).unwrap();
        // A container sees the journal's thread as 0.
        for (task, journal) in [("<none>\n", Journal::Missing), ("412\n", Journal::Present), ("0\n", Journal::Present)]
        {
            fs::write(sys.join("fs/ext4/sdb1/journal_task"), task).unwrap();
            assert_eq!(of_ext4(sys, device), journal);
        }
    }
}
