//! Identifies a mounted file system, to tell whether its page cache outlived the last process.
//!
//! Within one boot, equal identities must mean that nothing was unmounted in between. A device number does not: a
//! volume that is attached again often gets the same one. A mount id does, but every container start changes it. So the
//! first choice is the sysfs directory that the kernel creates for a superblock and removes with it. Its inode number
//! is the same in every container and is not reused. See `docs/adr/0012-mount-identity.md`.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxFlags, major, minor, statx};

/// `STATX_MNT_ID_UNIQUE`, from Linux 6.8.
const MNT_ID_UNIQUE: StatxFlags = StatxFlags::from_bits_retain(0x4000);

pub(super) fn identity_of(dir: &Path) -> Option<String> {
    let device = fs::metadata(dir).ok()?.dev();
    let device = format!("{}:{}", major(device), minor(device));
    let instance = superblock(dir, &device).or_else(|| {
        tracing::info!(dir = %dir.display(), "no superblock in /sys/fs: a container crash will count as a power loss");
        Some(format!("mount-{}", mount_id(dir, MNT_ID_UNIQUE)?))
    })?;
    Some(format!("{device}/{instance}"))
}

fn mount_id(dir: &Path, kind: StatxFlags) -> Option<u64> {
    let found = statx(CWD, dir, AtFlags::empty(), kind).ok()?;
    (found.stx_mask & kind.bits() != 0).then_some(found.stx_mnt_id)
}

fn superblock(dir: &Path, device: &str) -> Option<String> {
    let table = fs::read("/proc/self/mountinfo").ok()?;
    let table = String::from_utf8_lossy(&table);
    // A Btrfs subvolume has a device number that the table does not show, and Linux before 5.8 tells no mount id.
    let id = mount_id(dir, StatxFlags::MNT_ID);
    let mount = table.lines().filter_map(Mount::parse).find(|mount| Some(mount.id) == id || mount.device == device)?;
    if mount.kind == "tmpfs" {
        // A tmpfs loses its files when it is unmounted, so a store that is still there has every write.
        return Some(mount.kind.to_owned());
    }
    Some(format!("{}-{}", mount.kind, fs::metadata(mount.sysfs_dir(Path::new("/sys"))?).ok()?.ino()))
}

/// A line of `/proc/self/mountinfo`.
struct Mount<'a> {
    id: u64,
    /// `major:minor`.
    device: &'a str,
    kind: &'a str,
    source: &'a str,
}

impl<'a> Mount<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (mount, file_system) = line.split_once(" - ")?;
        let (mut mount, mut file_system) = (mount.split(' '), file_system.split(' '));
        let (id, device) = (mount.next()?.parse().ok()?, mount.nth(1)?);
        Some(Self { id, device, kind: file_system.next()?, source: file_system.next()? })
    }

    /// The directory that lives exactly as long as this mount's superblock, for file systems known to have one.
    fn sysfs_dir(&self, sys: &Path) -> Option<PathBuf> {
        match self.kind {
            "ext4" | "xfs" => {
                let device = fs::read_link(sys.join("dev/block").join(self.device)).ok()?;
                Some(sys.join("fs").join(self.kind).join(device.file_name()?))
            }
            "btrfs" => {
                let source = Path::new(self.source).file_name()?;
                let is_source = |device: PathBuf| {
                    let mapped_name = fs::read(device.join("dm/name")).unwrap_or_default();
                    device.ends_with(source) || mapped_name.trim_ascii() == source.as_encoded_bytes()
                };
                entries(&sys.join("fs/btrfs")).find(|dir| entries(&dir.join("devices")).any(is_source))
            }
            _ => None,
        }
    }
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a mock of sysfs, not a store")]
    fn a_superblock_is_found_behind_the_device_mapper() {
        let sys = tempfile::tempdir().unwrap();
        let sys = sys.path();
        for dir in ["dev/block", "fs/btrfs/features", "fs/btrfs/a/devices/sdb", "fs/btrfs/b/devices/dm-4/dm"] {
            fs::create_dir_all(sys.join(dir)).unwrap();
        }
        symlink("../../devices/virtual/block/dm-3", sys.join("dev/block/253:3")).unwrap();
        fs::write(sys.join("fs/btrfs/b/devices/dm-4/dm/name"), "vg-b\n").unwrap();
        for (line, dir) in [
            ("61 29 253:3 /pv /data rw shared:1 master:2 - xfs /dev/mapper/vg-a rw", Some("fs/xfs/dm-3")),
            ("62 29 0:51 / /a\\040-\\040b rw - btrfs /dev/mapper/vg-b rw", Some("fs/btrfs/b")),
            ("63 29 0:52 / /data rw - btrfs /dev/sdb rw", Some("fs/btrfs/a")),
            ("64 29 0:53 / /data rw - btrfs /dev/sdc rw", None),
            ("65 29 0:54 / /data rw - zfs tank/data rw", None),
        ] {
            assert_eq!(Mount::parse(line).unwrap().sysfs_dir(sys), dir.map(|dir| sys.join(dir)), "{line}");
        }
    }
}
