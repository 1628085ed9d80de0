//! How much memory the process may use, and how much it uses.

mod cgroup;
mod monitor;

use std::path::Path;

use cgroup::Cgroup;
pub use monitor::Monitor;

/// The lowest memory limit of this process's cgroups, or the machine's memory if that is less. `u64::MAX` where the
/// kernel reports neither.
pub fn available_bytes() -> u64 {
    available_in(Cgroup::find(Path::new("/")).as_ref())
}

fn available_in(cgroup: Option<&Cgroup>) -> u64 {
    let machine = field(&read(Path::new("/proc/meminfo")), "MemTotal:").map(|kib| kib.saturating_mul(1024));
    machine.into_iter().chain(cgroup.and_then(Cgroup::limit)).min().unwrap_or(u64::MAX)
}

/// Resident bytes that no file backs: heap and stacks, including what the allocator keeps for reuse.
fn anonymous_bytes() -> Option<u64> {
    let statm = read(Path::new("/proc/self/statm"));
    let mut pages = statm.split(' ').skip(1).map_while(|pages| pages.parse::<u64>().ok());
    let (resident, file_backed) = (pages.next()?, pages.next()?);
    Some(resident.saturating_sub(file_backed) * rustix::param::page_size() as u64)
}

/// Makes the allocator return its free pages, and those of the calling thread, to the kernel.
///
/// mimalloc does that by itself only after a second and only while the process keeps freeing. It has no safe call for
/// it, but it collects before it fails an allocation, and this one exceeds the address space.
pub fn release_free_pages() {
    let mut probe = Vec::<u8>::new();
    let _always_fails = probe.try_reserve_exact(usize::MAX >> 2);
    std::hint::black_box(probe);
}

/// A kernel file's text; empty if it cannot be read.
fn read(path: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}

/// The number on the line that starts with the word `name`.
fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.split_whitespace().next()?.parse().ok())
}
