//! Every call that differs between operating systems (ADR 44).
//!
//! Where a facility is missing, the fallback is the safe one: it may cost time, but never data.

#[cfg(target_os = "linux")]
mod linux;
mod portable;

use std::fmt::Debug;
use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::time::Duration;

/// The implementation for this system. In a debug build, `HEADWATER_PLATFORM=portable` selects the fallback on Linux
/// too.
#[inline]
pub fn platform() -> &'static dyn Platform {
    #[cfg(target_os = "linux")]
    if !(cfg!(debug_assertions) && linux::is_disabled()) {
        return &linux::Linux;
    }
    &portable::Portable
}

/// What a node needs beyond POSIX.
pub trait Platform {
    /// Makes a file's content and length survive a power loss. A failed call must not be retried (I-6).
    fn sync_data(&self, file: &File) -> io::Result<()>;
    /// Makes a directory's entries survive a power loss.
    fn sync_dir(&self, dir: &File) -> io::Result<()>;
    /// Extends a file with zeros to at least `len`, and allocates its blocks if possible.
    fn preallocate(&self, file: &File, len: u64) -> io::Result<()>;
    /// Allocates blocks for the first `len` bytes, and keeps the file's length. Truncating the file frees them.
    #[doc(hidden)]
    fn preallocate_beyond_end(&self, _file: &File, _len: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Hints that a range that was just written should start on its way to the device.
    fn begin_writeback(&self, file: &File, offset: u64, len: u64);
    /// Fills `buf` if that is certain not to wait for the device.
    fn read_cached(&self, file: &File, offset: u64, buf: &mut [u8]) -> bool;
    /// Hints that reads should not update the access time.
    fn skip_access_time(&self, file: &File);
    /// A second descriptor of the file, whose page-aligned writes bypass the page cache.
    fn reopen_direct(&self, file: &File) -> Option<File>;
    /// Whether a range is known to have no hole.
    fn is_written(&self, file: &File, offset: u64, len: u64) -> bool;
    /// The journal of the file system that holds `file`.
    fn journal(&self, file: &File) -> io::Result<Journal>;

    /// Differs after every reboot. Without it, a crash counts as a power loss.
    fn boot_id(&self) -> Option<String>;
    /// Within one boot, differs after the file system of `dir` was unmounted. Without it, a crash counts as a power
    /// loss.
    fn mount_id(&self, dir: &Path) -> Option<String>;

    /// A monotonic clock that cannot be set, and that keeps running while the machine is suspended.
    fn uptime(&self) -> Duration {
        // On macOS this one counts the time asleep.
        Duration::try_from(rustix::time::clock_gettime(rustix::time::ClockId::Monotonic)).unwrap_or_default()
    }

    /// The machine's memory in bytes.
    fn machine_memory(&self) -> Option<u64>;
    /// The memory that this process uses now.
    fn process_memory(&self) -> Option<ProcessMemory>;
    /// The group that limits this process's memory.
    fn memory_group(&self) -> Option<Box<dyn MemoryGroup>>;
    /// Hints that this process should get no transparent huge pages.
    fn disable_huge_pages(&self);
    /// The user and system time of this process.
    fn cpu_time(&self) -> Option<Duration>;
    /// Raises the soft limit of open files as far as allowed.
    fn raise_open_files_limit(&self) -> io::Result<()>;
    /// Has SIGTERM sent to this process when its present parent exits.
    fn terminate_with_parent(&self) -> io::Result<()>;

    /// Hints that only the calling thread's nice value should rise by `increment`; see nice(2).
    fn lower_thread_priority(&self, increment: i32);
    /// Lets other threads ask what the calling thread is doing.
    fn probe_this_thread(&self) -> ThreadProbe;

    /// Hints that the kernel should queue at most `bytes` that it has not yet sent on a TCP socket.
    fn limit_unsent_bytes(&self, socket: BorrowedFd<'_>, bytes: u32);
    /// Hints that the kernel should hold at most `bytes` that have arrived on a TCP socket and are not yet read.
    #[doc(hidden)]
    fn limit_unread_bytes(&self, _socket: BorrowedFd<'_>, _bytes: usize) {}
}

/// Whether a file system protects its metadata against a power loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Journal {
    /// It is ext4 with a journal, or another file system.
    Present,
    /// It is ext4 without a journal.
    Missing,
    /// The system does not report it.
    Unknown,
}

/// Bytes in physical memory.
#[derive(Clone, Copy, Debug)]
pub struct ProcessMemory {
    /// All of them.
    pub resident: u64,
    /// Those that no file is known to back: heap and stacks, including what the allocator keeps for reuse.
    pub anonymous: u64,
}

/// Processes that share a memory limit, such as a cgroup.
pub trait MemoryGroup: Debug + Send + Sync {
    /// The lowest limit of this group and its ancestors.
    fn limit(&self) -> Option<u64>;
    /// Unreclaimable bytes that the kernel charges beyond the process's own `anonymous` bytes: socket buffers, kernel
    /// objects and tmpfs files. In a shared group, they are divided in proportion to each process's anonymous memory.
    fn overhead(&self, anonymous: u64) -> u64;
}

/// Samples one thread.
pub type ThreadProbe = Box<dyn Fn() -> ThreadState + Send>;

/// What the kernel reports about a thread; see proc(5). Unknown values are empty.
#[derive(Debug, Default)]
pub struct ThreadState {
    /// A letter, where `D` is a wait for a disk.
    pub state: String,
    /// The kernel function that it waits in, or `0` without the permission to know.
    pub waits_in: String,
}
