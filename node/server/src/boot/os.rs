//! The real [`Machine`].

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;
use headwater_core::space::Room;
use headwater_host::shard_threads::ShardThreads;
use headwater_platform::platform;
use headwater_replica::recorder::Start;
use headwater_storage::disk::{Disk, NonBlocking, real_disk};
use headwater_storage::flusher::Flusher;
use headwater_storage::resources::ReadPool;
use headwater_storage::wal::{Wal, WalError, WalOptions, WalScan};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::process::process_start;
use crate::runtime::{Machine, watchdog};

pub(super) struct Os;

impl Machine for Os {
    fn started(&self) -> Start {
        process_start()
    }

    fn exit(&self, code: i32) -> ! {
        std::process::exit(code)
    }

    fn listen(&self, addr: SocketAddr) -> io::Result<TcpListener> {
        let listener = std::net::TcpListener::bind(addr)?;
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    }

    fn disk(&self) -> Arc<dyn Disk> {
        real_disk()
    }

    fn boot_id(&self) -> Option<String> {
        platform().boot_id()
    }

    fn mount_id(&self, store: &Path) -> Option<String> {
        crate::store::mount::identity(store)
    }

    fn volume(&self, store: &Path) -> io::Result<Room> {
        let volume = rustix::fs::statvfs(store)?;
        let bytes = |blocks: u64| blocks.saturating_mul(volume.f_frsize);
        Ok(Room { free: bytes(volume.f_bavail), total: bytes(volume.f_blocks) })
    }

    fn open_wal(&self, disk: Arc<dyn Disk>, dir: &Path, options: WalOptions) -> Result<(Wal, WalScan), WalError> {
        Wal::open(disk, dir, options)
    }

    fn start_flusher(&self, disk: Arc<dyn Disk>, wal: Wal) -> io::Result<Flusher> {
        Flusher::start(disk, wal)
    }

    fn start_read_pool(&self) -> io::Result<ReadPool> {
        ReadPool::start()
    }

    fn start_data_threads(&self, count: usize, stopped: &CancellationToken) -> io::Result<ShardThreads> {
        let threads = ShardThreads::start(count)?;
        watchdog::start(&threads, stopped);
        // From here on this thread serves, and must not wait for the disk.
        NonBlocking::for_this_thread();
        Ok(threads)
    }

    fn start_thread(&self, name: &str, task: BoxFuture<'static, ()>) -> io::Result<()> {
        // Dropping a runtime in a task panics, which would happen if the thread could not start.
        let runtime = std::mem::ManuallyDrop::new(tokio::runtime::Builder::new_current_thread().enable_all().build()?);
        std::thread::Builder::new().name(name.to_owned()).spawn(move || runtime.block_on(task)).map(drop)
    }
}
