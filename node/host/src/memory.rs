//! How much memory the process may use, and how much it uses.

mod monitor;

use std::cell::Cell;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use headwater_platform::{MemoryGroup, platform};
pub use monitor::Monitor;

/// How long an idle thread for blocking work lives. The pages that it has allocated are released only when it ends.
pub(crate) const IDLE_THREAD_TIME: Duration = Duration::from_millis(500);
/// The least time between two calls of [`release_if_short`] that have an effect on one thread.
const THREAD_RELEASE_INTERVAL: Duration = Duration::from_millis(100);

/// The [`Monitor`] has found memory pressure.
static IS_SHORT: AtomicBool = AtomicBool::new(false);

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
/// mimalloc does that by itself only after a second and only while the process keeps freeing. Only the binary links it,
/// but it collects before it fails an allocation, and this one exceeds the address space.
pub fn release_free_pages() {
    let mut probe = Vec::<u8>::new();
    let _always_fails = probe.try_reserve_exact(usize::MAX >> 2);
    std::hint::black_box(probe);
}

/// As [`release_free_pages`], but only under memory pressure. Pages that a thread has allocated and others have emptied
/// can only be released by that thread.
#[doc(hidden)]
pub fn release_if_short() {
    thread_local! {
        static RELEASED: Cell<Option<Instant>> = const { Cell::new(None) };
    }
    if IS_SHORT.load(Relaxed) && RELEASED.get().is_none_or(|at| at.elapsed() >= THREAD_RELEASE_INTERVAL) {
        release_free_pages();
        RELEASED.set(Some(Instant::now()));
    }
}
