//! The fallback for macOS. It skips every hint, and never vouches for the page cache.

use std::fs::File;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::time::Duration;
use std::{io, thread};

// On macOS, fsync leaves the data in the drive's cache. A file system that rejects `F_FULLFSYNC` fails the sync: to use
// fsync instead would acknowledge what a power loss can destroy.
#[cfg(target_vendor = "apple")]
use rustix::fs::fcntl_fullfsync as full_sync;
#[cfg(not(target_vendor = "apple"))]
use rustix::fs::fsync as full_sync;
use rustix::process::{Resource, Rlimit, Signal, getpid, getppid, getrlimit, kill_process, setrlimit};
use sysinfo::{MemoryRefreshKind, Process, ProcessRefreshKind, ProcessesToUpdate, System};

use crate::{Journal, MemoryGroup, Platform, ProcessMemory, ThreadProbe, ThreadState};

/// macOS reports no hard limit of open files, but may reject a soft limit above this.
const OPEN_MAX: u64 = 10_240;
const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct Portable;

impl Platform for Portable {
    fn sync_data(&self, file: &File) -> io::Result<()> {
        Ok(full_sync(file)?)
    }

    fn sync_dir(&self, dir: &File) -> io::Result<()> {
        Ok(full_sync(dir)?)
    }

    fn preallocate(&self, file: &File, len: u64) -> io::Result<()> {
        if file.metadata()?.len() < len { file.set_len(len) } else { Ok(()) }
    }

    fn begin_writeback(&self, _: &File, _: u64, _: u64) {}

    fn read_cached(&self, _: &File, _: u64, _: &mut [u8]) -> bool {
        false
    }

    fn skip_access_time(&self, _: &File) {}

    fn reopen_direct(&self, _: &File) -> Option<File> {
        None
    }

    fn is_written(&self, _: &File, _: u64, _: u64) -> bool {
        false
    }

    fn journal(&self, _: &File) -> io::Result<Journal> {
        Ok(Journal::Unknown)
    }

    fn boot_id(&self) -> Option<String> {
        None
    }

    fn mount_id(&self, _: &Path) -> Option<String> {
        None
    }

    fn machine_memory(&self) -> Option<u64> {
        let mut system = System::new().ok()?;
        system.refresh_memory_specifics(MemoryRefreshKind::nothing().with_ram());
        Some(system.total_memory()).filter(|bytes| *bytes > 0)
    }

    fn process_memory(&self) -> Option<ProcessMemory> {
        let resident = measure(ProcessRefreshKind::nothing().with_memory(), Process::memory)?;
        (resident > 0).then_some(ProcessMemory { resident, anonymous: resident })
    }

    fn memory_group(&self) -> Option<Box<dyn MemoryGroup>> {
        None
    }

    fn disable_huge_pages(&self) {}

    fn cpu_time(&self) -> Option<Duration> {
        measure(ProcessRefreshKind::nothing().with_cpu(), Process::accumulated_cpu_time).map(Duration::from_millis)
    }

    fn raise_open_files_limit(&self) -> io::Result<()> {
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let wanted = maximum.unwrap_or(OPEN_MAX);
        if current.is_some_and(|current| current < wanted) {
            setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum })?;
        }
        Ok(())
    }

    fn terminate_with_parent(&self) -> io::Result<()> {
        let parent = getppid();
        thread::Builder::new().name("parent".to_owned()).spawn(move || {
            while getppid() == parent {
                thread::sleep(PARENT_POLL_INTERVAL);
            }
            let _always_allowed = kill_process(getpid(), Signal::TERM);
        })?;
        Ok(())
    }

    // POSIX has one nice value for the whole process.
    fn lower_thread_priority(&self, _: i32) {}

    fn probe_this_thread(&self) -> ThreadProbe {
        Box::new(ThreadState::default)
    }

    fn limit_unsent_bytes(&self, _: BorrowedFd<'_>, _: u32) {}
}

/// Reads one figure of this process.
fn measure(kind: ProcessRefreshKind, figure: fn(&Process) -> u64) -> Option<u64> {
    let (mut system, pid) = (System::new().ok()?, sysinfo::get_current_pid().ok()?);
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[pid]), false, kind.without_tasks());
    system.process(pid).map(figure)
}
