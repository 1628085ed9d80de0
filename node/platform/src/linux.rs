//! Linux's system calls and kernel files.

mod cgroup;
mod journal;
mod mount;

use std::fs::{File, OpenOptions};
use std::io::{self, IoSliceMut};
use std::num::NonZeroU64;
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use rustix::fs::{Advice, FallocateFlags, OFlags, SeekFrom, fadvise, fallocate, fcntl_setfl, fdatasync, seek};
use rustix::io::{Errno, ReadWriteFlags, preadv2};
use rustix::param::{clock_ticks_per_second, page_size};
use rustix::process::{Signal, nice, set_parent_process_death_signal};

use crate::portable::Portable;
use crate::{Journal, MemoryGroup, Platform, ProcessMemory, ThreadProbe, ThreadState};

/// Whether a test asks for the fallback.
pub(crate) fn is_disabled() -> bool {
    static DISABLED: OnceLock<bool> = OnceLock::new();
    *DISABLED.get_or_init(|| std::env::var_os("HEADWATER_PLATFORM").is_some_and(|name| name == "portable"))
}

pub(crate) struct Linux;

impl Platform for Linux {
    fn sync_data(&self, file: &File) -> io::Result<()> {
        Ok(fdatasync(file)?)
    }

    fn sync_dir(&self, dir: &File) -> io::Result<()> {
        Portable.sync_dir(dir)
    }

    fn preallocate(&self, file: &File, len: u64) -> io::Result<()> {
        match fallocate(file, FallocateFlags::empty(), 0, len) {
            // A sparse file is the best that this file system offers.
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => Portable.preallocate(file, len),
            result => Ok(result?),
        }
    }

    fn preallocate_beyond_end(&self, file: &File, len: u64) -> io::Result<()> {
        Ok(fallocate(file, FallocateFlags::KEEP_SIZE, 0, len)?)
    }

    fn begin_writeback(&self, file: &File, offset: u64, len: u64) {
        // Linux starts to write the dirty pages of the range, and drops only the clean ones.
        let _hint = fadvise(file, offset, NonZeroU64::new(len), Advice::DontNeed);
    }

    fn read_cached(&self, file: &File, offset: u64, buf: &mut [u8]) -> bool {
        // A file system without `RWF_NOWAIT` fails every call.
        let len = buf.len();
        preadv2(file, &mut [IoSliceMut::new(buf)], offset, ReadWriteFlags::NOWAIT) == Ok(len)
    }

    fn skip_access_time(&self, file: &File) {
        let _needs_ownership = fcntl_setfl(file, OFlags::NOATIME);
    }

    fn reopen_direct(&self, file: &File) -> Option<File> {
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        OpenOptions::new().write(true).custom_flags(OFlags::DIRECT.bits().cast_signed()).open(path).ok()
    }

    fn is_written(&self, file: &File, offset: u64, len: u64) -> bool {
        seek(file, SeekFrom::Hole(offset)).is_ok_and(|hole| hole >= offset + len)
    }

    fn journal(&self, file: &File) -> io::Result<Journal> {
        journal::of(file)
    }

    fn boot_id(&self) -> Option<String> {
        Some(read("/proc/sys/kernel/random/boot_id").trim().to_owned()).filter(|id| !id.is_empty())
    }

    fn mount_id(&self, dir: &Path) -> Option<String> {
        mount::identity_of(dir)
    }

    fn machine_memory(&self) -> Option<u64> {
        field(&read("/proc/meminfo"), "MemTotal:").map(|kib| kib.saturating_mul(1024))
    }

    fn process_memory(&self) -> Option<ProcessMemory> {
        let statm = read("/proc/self/statm");
        let pages = statm.split(' ').skip(1).map_while(|pages| pages.parse::<u64>().ok());
        let mut bytes = pages.map(|pages| pages.saturating_mul(page_size() as u64));
        let (resident, file_backed) = (bytes.next()?, bytes.next()?);
        Some(ProcessMemory { resident, anonymous: resident.saturating_sub(file_backed) })
    }

    fn memory_group(&self) -> Option<Box<dyn MemoryGroup>> {
        Some(Box::new(cgroup::Cgroup::find(Path::new("/"))?))
    }

    fn disable_huge_pages(&self) {
        let _unsupported = rustix::thread::disable_transparent_huge_pages(true);
    }

    fn uptime(&self) -> Duration {
        Duration::try_from(rustix::time::clock_gettime(rustix::time::ClockId::Boottime)).unwrap_or_default()
    }

    fn cpu_time(&self) -> Option<Duration> {
        let stat = read("/proc/self/stat");
        // `utime` and `stime`.
        let mut ticks = after_name(&stat).skip(11).map_while(|ticks| ticks.parse::<u64>().ok());
        Some(Duration::from_millis((ticks.next()? + ticks.next()?) * 1000 / clock_ticks_per_second()))
    }

    fn raise_open_files_limit(&self) -> io::Result<()> {
        Portable.raise_open_files_limit()
    }

    fn terminate_with_parent(&self) -> io::Result<()> {
        Ok(set_parent_process_death_signal(Some(Signal::TERM))?)
    }

    fn lower_thread_priority(&self, increment: i32) {
        let _always_allowed = nice(increment);
    }

    fn probe_this_thread(&self) -> ThreadProbe {
        let task = Path::new("/proc/self/task").join(rustix::thread::gettid().as_raw_nonzero().to_string());
        Box::new(move || ThreadState {
            state: after_name(&read(task.join("stat"))).next().unwrap_or_default().to_owned(),
            waits_in: read(task.join("wchan")),
        })
    }

    fn limit_unsent_bytes(&self, socket: BorrowedFd<'_>, bytes: u32) {
        if let Err(error) = socket2::SockRef::from(&socket).set_tcp_notsent_lowat(bytes) {
            tracing::debug!(%error, "the kernel does not limit unsent bytes");
        }
    }

    fn limit_unread_bytes(&self, socket: BorrowedFd<'_>, bytes: usize) {
        // The kernel doubles the size that it is given, and no longer tunes it. It cuts a size above `rmem_max`, which
        // would throttle the connection.
        let size = bytes / 2;
        if read("/proc/sys/net/core/rmem_max").trim().parse().is_ok_and(|allowed: usize| allowed >= size)
            && let Err(error) = socket2::SockRef::from(&socket).set_recv_buffer_size(size)
        {
            tracing::debug!(%error, "the kernel does not limit unread bytes");
        }
    }
}

/// A kernel file's text; empty if it cannot be read.
fn read(path: impl AsRef<Path>) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}

/// The number on the line that starts with the word `name`.
fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.split_whitespace().next()?.parse().ok())
}

/// The fields of a `stat` file that follow the command name, which may contain spaces and parentheses.
fn after_name(stat: &str) -> impl Iterator<Item = &str> {
    stat.rsplit(')').next().unwrap_or_default().split_whitespace()
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::thread;

    use super::*;

    /// The kernel rejects an fsync of a pipe, which shows that it was asked for one.
    #[test]
    fn every_sync_reaches_the_kernel() {
        let pipe = File::from(std::os::fd::OwnedFd::from(io::pipe().unwrap().1));
        for platform in [&Linux as &dyn Platform, &Portable] {
            for result in [platform.sync_data(&pipe), platform.sync_dir(&pipe)] {
                assert_eq!(result.unwrap_err().kind(), io::ErrorKind::InvalidInput);
            }
        }
    }

    #[test]
    fn a_receive_buffer_is_limited_only_to_a_size_that_the_kernel_grants() {
        let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
        let initial = socket.recv_buffer_size().unwrap();
        let size_after = |bytes| {
            Linux.limit_unread_bytes(std::os::fd::AsFd::as_fd(&socket), bytes);
            socket.recv_buffer_size().unwrap()
        };
        assert_eq!(size_after(usize::MAX), initial);
        let has_setting = Path::new("/proc/sys/net/core/rmem_max").exists();
        assert_eq!(size_after(100_000), if has_setting { 100_000 } else { initial });
    }

    #[test]
    fn a_probe_sees_its_thread_sleep() {
        let ((send, probes), (stop, stopped)) = (channel(), channel::<()>());
        let sleeper = thread::spawn(move || {
            send.send(Linux.probe_this_thread()).unwrap();
            stopped.recv().ok();
        });
        let probe = probes.recv().unwrap();
        while probe().state != "S" {
            thread::yield_now();
        }
        drop(stop);
        sleeper.join().unwrap();
    }

    #[test]
    fn the_fallback_measures_what_the_kernel_files_report() {
        assert_eq!(Portable.machine_memory().unwrap(), Linux.machine_memory().unwrap());

        let ballast = std::hint::black_box(vec![1_u8; 64 << 20]);
        for memory in [Linux.process_memory().unwrap(), Portable.process_memory().unwrap()] {
            assert!((48 << 20..128 << 20).contains(&memory.anonymous), "{memory:?}");
        }
        drop(ballast);

        while Linux.cpu_time().unwrap().is_zero() {}
        let times = [Linux.cpu_time(), Portable.cpu_time(), Linux.cpu_time()];
        assert!(times.is_sorted(), "{times:?}");
    }

    #[test]
    fn preallocation_never_shortens_a_file() {
        for platform in [&Linux as &dyn Platform, &Portable] {
            let file = tempfile::tempfile().unwrap();
            for len in [5000, 100] {
                platform.preallocate(&file, len).unwrap();
                assert_eq!(file.metadata().unwrap().len(), 5000);
            }
        }
    }
}
