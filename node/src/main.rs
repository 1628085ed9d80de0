//! Starts the `headwater` binary.

use std::process::ExitCode;

#[cfg(not(feature = "count-allocations"))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[cfg(feature = "count-allocations")]
#[global_allocator]
static ALLOCATOR: &stats_alloc::StatsAlloc<std::alloc::System> = &stats_alloc::INSTRUMENTED_SYSTEM;

fn main() -> ExitCode {
    // Every stream has queues that are nearly empty. With huge pages the first byte of each takes 2 MiB, which also have to
    // be zeroed. A kernel that cannot leave them out goes on with them.
    headwater_platform::platform().disable_huge_pages();
    let code = headwater::main();
    #[cfg(feature = "count-allocations")]
    {
        let stats = ALLOCATOR.stats();
        tracing::info!(allocations = stats.allocations + stats.reallocations, "counted");
    }
    code
}
