//! How much memory the process may use, and how much it uses.

mod monitor;

use headwater_platform::{MemoryGroup, platform};
pub use monitor::Monitor;

/// The lowest memory limit of this process's cgroups, or the machine's memory if that is less. `u64::MAX` where the
/// kernel reports neither.
pub fn available_bytes() -> u64 {
    available_in(platform().memory_group().as_deref())
}

fn available_in(cgroup: Option<&dyn MemoryGroup>) -> u64 {
    platform().machine_memory().into_iter().chain(cgroup.and_then(MemoryGroup::limit)).min().unwrap_or(u64::MAX)
}

fn anonymous_bytes() -> Option<u64> {
    platform().process_memory().map(|memory| memory.anonymous)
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
