//! The memory controller of cgroup v1 and v2.

use std::path::{Path, PathBuf};

use super::{field, read};
use crate::MemoryGroup;

/// cgroup v1 writes "no limit" as a number just below 2^63.
const UNLIMITED_FROM: u64 = 1 << 62;

#[derive(Clone, Copy, Debug)]
enum Version {
    V1,
    V2,
}

/// The memory cgroup of this process.
#[derive(Debug)]
pub(super) struct Cgroup {
    version: Version,
    mount_point: PathBuf,
    directory: PathBuf,
}

impl Cgroup {
    /// Finds it in the file system at `root`. A machine that mounts both versions has the controller in v1.
    pub(super) fn find(root: &Path) -> Option<Self> {
        let (memberships, mounts) = (read(root.join("proc/self/cgroup")), read(root.join("proc/self/mountinfo")));
        [Version::V1, Version::V2].into_iter().find_map(|version| {
            let path = memberships.lines().find_map(|line| membership(line, version))?;
            let candidates = mounts.lines().filter_map(|line| mount(line, version));
            let (subtree, mount_point) = candidates.max_by_key(|(subtree, _)| path.starts_with(subtree))?;
            let mount_point = root.join(mount_point.strip_prefix("/").ok()?);
            // A container may see the host's path although only its own cgroup is mounted.
            let directory = path.strip_prefix(subtree).ok().map(|rest| mount_point.join(rest));
            let directory = directory.filter(|directory| directory.is_dir()).unwrap_or_else(|| mount_point.clone());
            Some(Self { version, mount_point, directory })
        })
    }

    fn stat(&self) -> String {
        read(self.directory.join("memory.stat"))
    }
}

impl MemoryGroup for Cgroup {
    fn limit(&self) -> Option<u64> {
        let (files, inherited) = match self.version {
            // The statistic also covers ancestors outside the mount.
            Version::V1 => (&["memory.limit_in_bytes"][..], field(&self.stat(), "hierarchical_memory_limit")),
            // Above `memory.high` the kernel throttles the process until it misses its heartbeats.
            Version::V2 => (&["memory.max", "memory.high"][..], None),
        };
        let visible = self.directory.ancestors().take_while(|directory| directory.starts_with(&self.mount_point));
        let limits = visible.flat_map(|dir| files.iter().filter_map(|file| read(dir.join(file)).trim().parse().ok()));
        limits.chain(inherited).filter(|limit| (1..UNLIMITED_FROM).contains(limit)).min()
    }

    fn overhead(&self, anonymous: u64) -> u64 {
        let (all_anonymous, charges) = match self.version {
            // v1 keeps socket buffers outside the limit, and does not tell which kernel memory is reclaimable.
            Version::V1 => ("rss", &["shmem"][..]),
            Version::V2 => ("anon", &["sock", "shmem", "kernel_stack", "pagetables", "slab_unreclaimable"][..]),
        };
        let stat = self.stat();
        let total: u64 = charges.iter().filter_map(|name| field(&stat, name)).sum();
        let all_anonymous = field(&stat, all_anonymous).unwrap_or(0).max(anonymous).max(1);
        (u128::from(total) * u128::from(anonymous) / u128::from(all_anonymous)) as u64
    }
}

fn lists_memory(list: &str) -> bool {
    list.split(',').any(|name| name == "memory")
}

/// The path in a line of `/proc/self/cgroup`, if the line is about the memory controller.
fn membership(line: &str, version: Version) -> Option<&Path> {
    let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
    let matches = match version {
        Version::V1 => lists_memory(controllers),
        Version::V2 => controllers.is_empty(),
    };
    matches.then(|| Path::new(path))
}

/// The mounted subtree and the mount point in a line of `mountinfo`, if the line is about the memory controller.
fn mount(line: &str, version: Version) -> Option<(PathBuf, PathBuf)> {
    let (place, source) = line.split_once(" - ")?;
    let matches = match version {
        Version::V1 => source.starts_with("cgroup ") && source.rsplit(' ').next().is_some_and(lists_memory),
        Version::V2 => source.starts_with("cgroup2 "),
    };
    let mut paths = place.split(' ').skip(3).map(|path| path.replace("\\040", " ").replace("\\134", "\\").into());
    matches.then_some((paths.next()?, paths.next()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "30 20 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw";
    const HYBRID: &str = "1 0 0:1 / /unified rw - cgroup2 none rw\n2 0 0:2 /pod /cg rw - cgroup none rw,cpu,memory";

    #[expect(clippy::disallowed_methods, reason = "a copy of kernel files, not a store")]
    fn machine(membership: &str, mounts: &str, files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in [("proc/self/cgroup", membership), ("proc/self/mountinfo", mounts)].iter().chain(files) {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, format!("{text}\n")).unwrap();
        }
        root
    }

    #[test]
    fn the_lowest_limit_of_any_ancestor_applies() {
        let no_limit = ("cg/memory.limit_in_bytes", "9223372036854771712");
        for (membership, mounts, files, expected) in [
            ("0::/", V2, &[("cg/memory.max", "500")][..], Some(500)),
            ("0::/", V2, &[("cg/memory.max", "max"), ("memory.max", "1")], None),
            ("0::/a/b", V2, &[("cg/a/b/memory.max", "900"), ("cg/a/memory.max", "700")], Some(700)),
            ("0::/a:b", V2, &[("cg/a:b/memory.max", "900"), ("cg/a:b/memory.high", "800")], Some(800)),
            ("0::/host/path", V2, &[("cg/memory.max", "500")], Some(500)),
            ("0::/\n4:cpu,memory:/pod/c", HYBRID, &[no_limit, ("cg/c/memory.limit_in_bytes", "300")], Some(300)),
            ("4:memory:/pod", HYBRID, &[no_limit, ("cg/memory.stat", "hierarchical_memory_limit 200")], Some(200)),
            ("4:memory:/pod", HYBRID, &[no_limit], None),
            ("", "", &[], None),
        ] {
            let root = machine(membership, mounts, files);
            assert_eq!(Cgroup::find(root.path()).and_then(|cgroup| cgroup.limit()), expected, "{files:?}");
        }
    }

    #[test]
    fn socket_buffers_count_and_the_page_cache_does_not() {
        let root = machine("0::/", V2, &[("cg/memory.stat", "anon_thp 7\nanon 1000\nfile 9000\nsock 300\nshmem 100")]);
        let cgroup = Cgroup::find(root.path()).unwrap();
        assert_eq!([1000, 250].map(|anonymous| cgroup.overhead(anonymous)), [400, 100]);
    }
}
