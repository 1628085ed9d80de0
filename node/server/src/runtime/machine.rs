//! What a node takes from the computer that it runs on. The simulator supplies its own, and runs the rest unchanged.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;
use headwater_core::space::Room;
use headwater_host::shard_threads::ShardThreads;
use headwater_replica::ports::Env;
use headwater_replica::recorder::Start;
use headwater_storage::disk::Disk;
use headwater_storage::flusher::Flusher;
use headwater_storage::resources::ReadPool;
use headwater_storage::wal::{Wal, WalError, WalOptions, WalScan};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// The disk, ports, threads and exit of one process.
#[doc(hidden)]
pub trait Machine: Send + Sync {
    /// When the process started.
    fn started(&self) -> Start;
    /// Ends the process at once.
    fn exit(&self, code: i32) -> !;
    fn listen(&self, addr: SocketAddr) -> io::Result<TcpListener>;

    fn disk(&self) -> Arc<dyn Disk>;
    /// Differs after every reboot.
    fn boot_id(&self) -> Option<String>;
    /// Within one boot, differs after a file system of the store was unmounted.
    fn mount_id(&self, store: &Path) -> Option<String>;
    /// Measures the file system of the store. May block.
    fn volume(&self, store: &Path) -> io::Result<Room>;

    fn open_wal(&self, disk: Arc<dyn Disk>, dir: &Path, options: WalOptions) -> Result<(Wal, WalScan), WalError>;
    fn start_flusher(&self, disk: Arc<dyn Disk>, wal: Wal) -> io::Result<Flusher>;
    fn start_read_pool(&self) -> io::Result<ReadPool>;
    /// Starts the data threads, of which the calling one is the first. They are watched for stalls until `stopped`.
    fn start_data_threads(&self, count: usize, stopped: &CancellationToken) -> io::Result<ShardThreads>;
    /// Runs a task on a thread of its own.
    fn start_thread(&self, _name: &str, task: BoxFuture<'static, ()>) -> io::Result<()> {
        tokio::spawn(task);
        Ok(())
    }

    /// Sees what the replicas are about to run on, and may wrap its ports.
    fn observe(&self, env: Env) -> Env {
        env
    }
}
