//! Pins a replica's files for a backup.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use headwater_storage::FileError;

use crate::files::outgoing::PinnedFiles;
use crate::machine::{Machine, NO_MEMORY_FOR_LETTERS};
use crate::{Export, Replica};

const PERSIST_POLL: Duration = Duration::from_millis(5);
/// How long a backup waits for a target to take the letters that hold up its checkpoint.
const LETTERS_TIMEOUT: Duration = Duration::from_secs(5);

impl Replica {
    /// Waits for a checkpoint of what is applied now, and pins it. On a leader, that covers every acknowledgement sent.
    pub async fn export(&self, with_consumers: bool) -> io::Result<Export> {
        let (applied, started) = (self.0.read(Machine::applied), tokio::time::Instant::now());
        while !self.0.turn_and_flush(|machine| machine.persist_through(applied)) {
            if self.is_stopped() {
                return Err(io::Error::other("the replica stopped before its checkpoint"));
            }
            if started.elapsed() >= LETTERS_TIMEOUT && self.0.read(Machine::lacks_memory_for_letters) {
                return Err(io::Error::other(NO_MEMORY_FOR_LETTERS));
            }
            tokio::time::sleep(PERSIST_POLL).await;
        }
        let driver = Arc::downgrade(&self.0);
        let on_corruption = Box::new(move |error: &FileError| {
            if let Some(driver) = driver.upgrade() {
                Replica(driver).report_corruption(error);
            }
        });
        let (dir, in_use) = (self.0.dir.clone(), self.0.use_files());
        let pinning = self.0.env.blocking(move |env| {
            let _in_use = in_use;
            let (_, files) = PinnedFiles::pin(&env.disk, &env.wal.resources(), &dir, on_corruption)?;
            Export::new(Arc::clone(&env.disk), dir, files, with_consumers)
        });
        pinning.await
    }
}
