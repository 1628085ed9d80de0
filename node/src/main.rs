//! Starts the `headwater` binary.

use std::process::ExitCode;

#[cfg(not(feature = "count-allocations"))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[cfg(feature = "count-allocations")]
#[global_allocator]
static ALLOCATOR: &stats_alloc::StatsAlloc<std::alloc::System> = &stats_alloc::INSTRUMENTED_SYSTEM;

fn main() -> ExitCode {
    // Every stream has queues that are nearly empty. With huge pages, the first byte of each would take 2 MiB that must
    // also be zeroed. If the kernel cannot disable them, the node runs with them.
    headwater_platform::platform().disable_huge_pages();
    // The memory monitor returns freed pages within a second, so that no data thread stalls on a large range.
    mimalloc::option_set(mimalloc::sys::mi_option_arena_purge_mult, 1);
    mimalloc::option_set(mimalloc::sys::mi_option_arena_purge_immediate_size, i32::MAX.into());
    let code = headwater::main();
    #[cfg(feature = "count-allocations")]
    {
        let stats = ALLOCATOR.stats();
        tracing::info!(allocations = stats.allocations + stats.reallocations, "counted");
    }
    code
}
