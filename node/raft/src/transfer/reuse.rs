//! Verifies the blocks that a transfer would not fetch, because they are already staged or the replica has them.
//!
//! A replica often needs a snapshot because its own files are corrupt, so a block is read and checked before it is
//! reused.

use std::collections::HashSet;
use std::io;
use std::path::Path;
use std::time::Duration;

use headwater_storage::arrivals::FileEntry;
use headwater_storage::blocks::check_received;
use headwater_storage::disk::Disk;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{Staging, unless_superseded};

/// A transfer that follows another this closely belongs to the same catch-up, and trusts its verification. If each of
/// them read the whole stream, a busy leader might be unable to keep its log for that long, every time.
const FOLLOW_UP: Duration = Duration::from_secs(10);

/// The blocks that one member's recent transfers have verified, which the next transfer need not read again.
pub(crate) struct Reuse {
    check: fn(&dyn Disk, &Path) -> io::Result<()>,
    /// Verifying can take longer than a sender below format level 4 waits. Its next attempt then continues from here.
    verified: HashSet<FileEntry>,
    /// When `verified` last grew.
    verified_at: Option<Instant>,
}

impl Default for Reuse {
    fn default() -> Self {
        Self::checking(check_received)
    }
}

impl Reuse {
    pub(super) fn checking(check: fn(&dyn Disk, &Path) -> io::Result<()>) -> Self {
        Self { check, verified: HashSet::new(), verified_at: None }
    }

    /// Returns those of the staged files `kept` that are intact, and removes the others.
    pub(super) async fn verify(
        &mut self,
        staging: &Staging,
        mut kept: Vec<FileEntry>,
        superseded: &CancellationToken,
    ) -> io::Result<Vec<FileEntry>> {
        if self.verified_at.is_some_and(|at| at.elapsed() > FOLLOW_UP) {
            self.expire();
        }
        let due: Vec<FileEntry> = kept.iter().filter(|file| !self.verified.contains(file)).cloned().collect();
        if due.is_empty() {
            return Ok(kept);
        }
        let (check, stop) = (self.check, superseded.clone());
        let checking = staging.run(move |staging| {
            let mut intact = Vec::new();
            for file in due.into_iter().take_while(|_| !stop.is_cancelled()) {
                match check(&*staging.disk, &staging.dir.join(&file.name)) {
                    Ok(()) => intact.push(file),
                    Err(error) => {
                        tracing::warn!(file = file.name, %error, "a block cannot be reused, and is fetched again");
                        kept.retain(|other| *other != file);
                        staging.discard(&file, &kept)?;
                    }
                }
            }
            Ok((kept, intact))
        });
        let (kept, intact) = checking.await?;
        self.verified.extend(intact);
        self.verified_at = Some(Instant::now());
        unless_superseded(superseded, async { Ok(kept) }).await
    }

    /// Records that `files` were installed as the replica's own. Each was either verified or just received.
    pub(crate) fn installed(&mut self, files: &[FileEntry]) {
        (self.verified, self.verified_at) = (files.iter().cloned().collect(), Some(Instant::now()));
    }

    /// Forgets what was verified. The receiver calls this when data arrives, which shows that the verification ended
    /// before the sender timed out. If the transfer breaks after that, the next one verifies again.
    pub(super) fn expire(&mut self) {
        self.verified = HashSet::new();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use headwater_storage::disk::RealDisk;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_verification_counts_only_for_an_attempt_that_follows_at_once() {
        static CHECKS: AtomicUsize = AtomicUsize::new(0);
        let mut reuse = Reuse::checking(|_, _| {
            CHECKS.fetch_add(1, Ordering::Relaxed);
            Ok(())
        });
        let staging = Staging { disk: Arc::new(RealDisk), dir: "unused".into() };
        let block = FileEntry { name: "blocks/0000000001.blk".into(), bytes: 1, identity: Some(1) };
        for (pause, checks) in [(Duration::ZERO, 1), (FOLLOW_UP / 2, 1), (FOLLOW_UP, 2)] {
            tokio::time::advance(pause).await;
            reuse.verify(&staging, vec![block.clone()], &CancellationToken::new()).await.unwrap();
            assert_eq!(CHECKS.load(Ordering::Relaxed), checks, "after {pause:?}");
        }
    }
}
