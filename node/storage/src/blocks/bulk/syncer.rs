//! Writeback and fsync on their own thread, so that a restore keeps writing meanwhile.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

use crate::disk::DiskFile;

/// How many writes the device may fall behind before the writer waits.
const QUEUED_MAX: usize = 32;

pub(super) enum Request {
    Writeback { offset: u64, len: u64 },
    Sync,
}

pub(super) struct Syncer {
    requests: SyncSender<(Arc<dyn DiskFile>, Request)>,
    thread: Option<JoinHandle<io::Result<()>>>,
}

impl Syncer {
    pub(super) fn start() -> io::Result<Self> {
        let (requests, queue) = sync_channel::<(Arc<dyn DiskFile>, Request)>(QUEUED_MAX);
        let thread = thread::Builder::new().name("restore-sync".into()).spawn(move || {
            for (file, request) in queue {
                match request {
                    Request::Writeback { offset, len } => file.begin_writeback(offset, len),
                    Request::Sync => file.sync_data()?,
                }
            }
            Ok(())
        })?;
        Ok(Self { requests, thread: Some(thread) })
    }

    /// Fails if an earlier request has failed.
    pub(super) fn send(&mut self, file: &Arc<dyn DiskFile>, request: Request) -> io::Result<()> {
        self.requests.send((Arc::clone(file), request)).or_else(|_| join(self.thread.take()))
    }

    /// Waits for all requests.
    pub(super) fn finish(self) -> io::Result<()> {
        drop(self.requests);
        join(self.thread)
    }
}

fn join(thread: Option<JoinHandle<io::Result<()>>>) -> io::Result<()> {
    thread.and_then(|thread| thread.join().ok()).ok_or_else(|| io::Error::other("the fsync thread has failed"))?
}
