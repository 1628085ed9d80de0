//! Memory cgroups for the nodes, beneath this process's own.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context as _;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

/// The cgroup that this process started in.
pub struct CgroupParent {
    directory: PathBuf,
    is_v2: bool,
    /// Where this process waits meanwhile: a v2 cgroup that limits its children holds no process itself.
    leaf: Option<PathBuf>,
}

impl CgroupParent {
    /// # Errors
    /// If this process cannot create memory cgroups.
    pub fn open() -> anyhow::Result<Self> {
        let memberships = read(Path::new("/proc/self/cgroup"));
        let path = |marker| memberships.lines().find_map(|line| Some(line.split_once(marker)?.1));
        let (mount, path, is_v2) = match path(":memory:/") {
            Some(path) => ("/sys/fs/cgroup/memory", path, false),
            None => ("/sys/fs/cgroup", path("0::/").context("this process has no memory cgroup")?, true),
        };
        let mut parent = Self { directory: Path::new(mount).join(path), is_v2, leaf: None };
        let control = parent.directory.join("cgroup.subtree_control");
        if is_v2 && !read(&control).contains("memory") {
            let leaf = parent.create("client")?;
            write(&parent.leaf.insert(leaf).join("cgroup.procs"), "0")?;
            write(&control, "+memory").context("cgroup v2 needs RUNNER='systemd-run --scope -p Delegate=yes'")?;
        }
        Ok(parent)
    }

    fn create(&self, name: &str) -> anyhow::Result<PathBuf> {
        let directory = self.directory.join(format!("headwater-flood-{}-{name}", std::process::id()));
        fs::create_dir(&directory).with_context(|| format!("creating {}", directory.display()))?;
        Ok(directory)
    }

    /// A child with `limit` bytes and no swap.
    ///
    /// # Errors
    /// If it cannot be created.
    pub fn child(&self, name: &str, limit: u64) -> anyhow::Result<Cgroup> {
        let cgroup = Cgroup { directory: self.create(name)?, peak: Arc::default() };
        let (memory, swap, swap_limit) = match self.is_v2 {
            true => ("memory.max", "memory.swap.max", 0),
            false => ("memory.limit_in_bytes", "memory.memsw.limit_in_bytes", limit),
        };
        write(&cgroup.directory.join(memory), &limit.to_string())?;
        if cgroup.directory.join(swap).exists() {
            write(&cgroup.directory.join(swap), &swap_limit.to_string())?;
        }
        let (directory, peak) = (cgroup.directory.clone(), Arc::downgrade(&cgroup.peak));
        std::thread::spawn(move || {
            while let Some(peak) = peak.upgrade() {
                peak.fetch_max(used(&directory), Ordering::Relaxed);
                std::thread::sleep(SAMPLE_INTERVAL);
            }
        });
        Ok(cgroup)
    }
}

impl Drop for CgroupParent {
    fn drop(&mut self) {
        if let Some(leaf) = &self.leaf {
            let _best_effort = write(&self.directory.join("cgroup.subtree_control"), "-memory");
            let _best_effort = write(&self.directory.join("cgroup.procs"), "0");
            let _best_effort = fs::remove_dir(leaf);
        }
    }
}

/// The cgroup of one node. Drop it after the node.
pub struct Cgroup {
    directory: PathBuf,
    peak: Arc<AtomicU64>,
}

impl Cgroup {
    /// The file that a process writes 0 to, to enter it.
    pub(crate) fn procs(&self) -> PathBuf {
        self.directory.join("cgroup.procs")
    }

    /// Bytes in use, without the page cache.
    pub fn used(&self) -> u64 {
        used(&self.directory)
    }

    /// The highest sample of [`Self::used`] since the last call.
    pub fn take_peak(&self) -> u64 {
        self.peak.swap(0, Ordering::Relaxed)
    }

    /// How many of its processes the kernel has killed.
    pub fn oom_kills(&self) -> u64 {
        ["memory.oom_control", "memory.events"].iter().map(|file| sum(&self.directory.join(file), &["oom_kill"])).sum()
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _best_effort = fs::remove_dir(&self.directory);
    }
}

fn used(directory: &Path) -> u64 {
    sum(&directory.join("memory.stat"), &["rss", "anon", "sock", "shmem"])
}

fn sum(file: &Path, names: &[&str]) -> u64 {
    let text = read(file);
    let named = text.lines().filter_map(|line| line.split_once(' ')).filter(|(name, _)| names.contains(name));
    named.filter_map(|(_, value)| value.parse::<u64>().ok()).sum()
}

fn read(file: &Path) -> String {
    String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned()
}

#[expect(clippy::disallowed_methods, reason = "a kernel file, not a store")]
fn write(file: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(file, text).with_context(|| format!("writing {text} to {}", file.display()))
}
