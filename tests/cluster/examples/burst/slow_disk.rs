//! Throttles disk writes, as many cloud volumes do, with a cgroup limit on this process and its children.
#![expect(clippy::disallowed_methods, reason = "no file of a store")]

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::Context as _;

const GROUP: &str = "headwater-slow-disk";

/// Limits writes to the disk that holds `dir` to `megabytes` a second.
pub(crate) fn limit(dir: &Path, megabytes: u64) -> anyhow::Result<()> {
    let (disk, bytes) = (disk_of(dir)?, megabytes * 1_000_000);
    let put = |path: &Path, text: &str| {
        fs::write(path, text).with_context(|| format!("writing {text:?} to {}", path.display()))
    };
    let old = Path::new("/sys/fs/cgroup/blkio");
    let group = if old.is_dir() {
        let group = old.join(GROUP);
        fs::create_dir_all(&group).context("throttling the disk needs root")?;
        put(&group.join("blkio.throttle.write_bps_device"), &format!("{disk} {bytes}"))?;
        group
    } else {
        let root = Path::new("/sys/fs/cgroup");
        put(&root.join("cgroup.subtree_control"), "+io")?;
        let group = root.join(GROUP);
        fs::create_dir_all(&group).context("throttling the disk needs root")?;
        put(&group.join("io.max"), &format!("{disk} wbps={bytes}"))?;
        group
    };
    put(&group.join("cgroup.procs"), &std::process::id().to_string())
}

/// The device number of the whole disk, because a partition cannot be throttled by itself.
fn disk_of(dir: &Path) -> anyhow::Result<String> {
    let device = fs::metadata(dir)?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let known = fs::canonicalize(format!("/sys/dev/block/{major}:{minor}"))
        .with_context(|| format!("{} is not on a block device", dir.display()))?;
    let disk =
        if known.join("partition").exists() { known.parent().context("a partition has a disk")? } else { &known };
    Ok(fs::read_to_string(disk.join("dev"))?.trim().to_owned())
}
