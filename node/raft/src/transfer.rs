//! Transfers a snapshot to a follower that needs entries which the leader has purged.
//!
//! A snapshot is a replica's last checkpoint, at the index `persisted`, and the files that it covers. It travels over a
//! *bulk* connection, one opened for this transfer alone. The receiver *stages* it, which means that it writes and
//! fsyncs every file in a separate directory, before openraft learns of it. A crash until then leaves the replica's own
//! files as they were.
//!
//! ```text
//! sender    header len u32 | header JSON
//! sender    for each page of the file list: len u32 | JSON
//! receiver  keepalives | len u32 | Wanted JSON
//! sender    bytes of the wanted files, in the list's order
//! receiver  keepalives | one raft vote (17 bytes), once installed
//! ```
//!
//! That is the *paged* protocol. With a peer below format level 4 the header holds the list, and there are no
//! keepalives. `docs/formats/raft.md` specifies both.
//!
//! A stream's messages are in *block* files. A closed block never changes, and has an *identity*, a fingerprint of its
//! content. The receiver does not ask for such a block if it already has it, either in the replica's own directory or
//! from an interrupted transfer, even one from before a restart. The name, length and identity must match, and `reuse`
//! verifies the content.

mod connection;
mod failures;
mod header;
mod reuse;
mod staging;
mod throttle;

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use headwater_storage::blocks::index_received;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

pub(super) use self::connection::Connection;
use self::connection::with_length;
pub(super) use self::failures::{Direction, Failures};
pub(super) use self::header::Header;
pub(super) use self::reuse::Reuse;
pub(super) use self::staging::Staging;
pub(super) use self::throttle::Throttle;
use super::types::SnapshotHead;

/// Bytes that are read or written at a time.
const CHUNK_BYTES: usize = 1 << 20;
/// The largest snapshot file, well above the size of a block. It keeps a bad length from filling the disk.
const FILE_BYTES_MAX: u64 = 1 << 32;

pub use headwater_storage::arrivals::FileEntry;

/// Resolves to the persisted state and its files, or to `None` if nothing is persisted.
pub type Pinning<'a> = futures::future::BoxFuture<'a, io::Result<Option<(SnapshotHead, Box<dyn Outgoing>)>>>;

/// Files pinned for sending; they stay readable until this is dropped.
pub trait Outgoing: Send + Sync {
    fn files(&self) -> Vec<FileEntry>;
    /// Reads exactly `buf.len()` bytes of file `file` at `offset`. Blocking.
    fn read(&self, file: usize, offset: u64, buf: &mut [u8]) -> io::Result<()>;
    /// Verifies file `file` before it is sent, so that corruption does not spread to other replicas. Blocking.
    fn check(&self, file: usize) -> io::Result<()> {
        let _ = file;
        Ok(())
    }
}

/// A received snapshot. Every file is written and fsynced, in a directory beside the replica's own.
#[derive(Debug)]
pub struct Staged {
    pub dir: PathBuf,
}

/// The files that the receiver lacks, as indexes into the snapshot's list.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Wanted {
    files: Vec<usize>,
}

/// Reads which of the `files` of `body` the receiver wants, then verifies and sends each of them. `on_sent` gets the
/// size of each chunk.
pub(super) async fn send(
    connection: &mut Connection,
    files: &[FileEntry],
    body: Arc<dyn Outgoing>,
    throttle: &Throttle,
    on_sent: impl Fn(u64) + Send + Sync,
) -> io::Result<()> {
    connection.skip_keepalives(files).await?;
    // Each wanted file takes a number and a comma.
    let wanted = connection.read_message(64 + files.len() * 24).await?;
    let wanted: Wanted = serde_json::from_slice(&wanted)?;
    for index in wanted.files {
        let file =
            files.get(index).ok_or_else(|| io::Error::other(format!("the receiver wants unknown file {index}")))?;
        let source = Arc::clone(&body);
        tokio::task::spawn_blocking(move || source.check(index)).await.map_err(io::Error::other)??;
        let mut offset = 0;
        while offset < file.bytes {
            let n = usize::try_from((file.bytes - offset).min(CHUNK_BYTES as u64)).expect("at most a chunk");
            let source = Arc::clone(&body);
            let chunk = tokio::task::spawn_blocking(move || {
                let mut buf = vec![0; n];
                source.read(index, offset, &mut buf).map(|()| buf)
            })
            .await
            .map_err(io::Error::other)??;
            throttle.admit(n).await;
            connection.write(&chunk).await?;
            on_sent(n as u64);
            offset += n as u64;
        }
    }
    Ok(())
}

/// Decodes arbitrary bytes as a header, for fuzzing. See `headwater::decoders`.
///
/// # Panics
/// If an accepted file name leads out of the staging directory, or the header does not survive being encoded again.
pub(super) fn decode_any(bytes: &[u8]) {
    let Ok(header) = Header::decode(bytes) else { return };
    // Encoding adds the optional fields of each file, which can make a header too long.
    if let Ok(encoded) = header.encode() {
        assert!(
            Header::decode(&encoded).is_ok_and(|again| again.head() == header.head() && again.files == header.files)
        );
    }
    for file in header.files.iter().flatten() {
        if let Ok(path) = checked(&file.name) {
            let dir = Path::new("staging");
            let below = dir.join(path);
            assert!(below.starts_with(dir) && below != dir, "{}", file.name);
            assert!(!path.components().any(|c| c == std::path::Component::ParentDir), "{}", file.name);
        }
    }
}

/// Rejects a file name that would lead out of the staging directory.
fn checked(name: &str) -> io::Result<&Path> {
    let path = Path::new(name);
    let plain = path.components().all(|c| matches!(c, std::path::Component::Normal(_)));
    if plain && !name.is_empty() { Ok(path) } else { Err(io::Error::other(format!("snapshot file name {name:?}"))) }
}

/// Runs `work`, unless a newer transfer cancels this one. Work on files must not be cancelled this way, because it
/// would still be running when the newer transfer uses the same directory.
pub(super) async fn unless_superseded<T>(
    superseded: &CancellationToken,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    tokio::select! {
        biased;
        () = superseded.cancelled() => Err(io::Error::other("superseded by a newer snapshot transfer")),
        done = work => done,
    }
}

/// Tells the sender that nothing is missing.
pub(super) async fn want_nothing(connection: &mut Connection) -> io::Result<()> {
    want(connection, &Wanted::default()).await
}

async fn want(connection: &mut Connection, wanted: &Wanted) -> io::Result<()> {
    let answer = with_length(&serde_json::to_vec(wanted)?)?;
    connection.answer(&answer).await
}

/// The byte counts of one transfer.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Moved {
    /// Bytes that came over the network.
    pub(super) received: u64,
    /// Bytes that were here already.
    pub(super) reused: u64,
}

/// Receives those of `files` that are missing into `staging`, which then holds `files`, all fsynced, and indexes of
/// their blocks. `own` is the directory of the replica that they will replace. Fails early if the transfer is
/// superseded. `on_progress` gets the bytes that have arrived, and those of all missing files.
pub(super) async fn receive(
    connection: &mut Connection,
    files: &[FileEntry],
    staging: Staging,
    own: Option<PathBuf>,
    reuse: &mut Reuse,
    superseded: &CancellationToken,
    on_progress: impl Fn(u64, u64) + Send + Sync,
) -> io::Result<(Staged, Moved)> {
    for file in files {
        checked(&file.name)?;
        if file.bytes > FILE_BYTES_MAX {
            return Err(io::Error::other(format!("snapshot file {} of {} bytes", file.name, file.bytes)));
        }
    }
    let entries = files.to_vec();
    let kept = connection.keep_alive(staging.run(move |staging| staging.prepare(own.as_deref(), &entries))).await?;
    let mut kept = connection.keep_alive(reuse.verify(&staging, kept, superseded)).await?;
    let present: HashSet<FileEntry> = kept.iter().cloned().collect();
    let missing = |(_, file): &(usize, &FileEntry)| !present.contains(*file);
    let wanted = Wanted { files: files.iter().enumerate().filter(missing).map(|(index, _)| index).collect() };
    let mut moved = Moved { received: 0, reused: kept.iter().map(|file| file.bytes).sum() };
    unless_superseded(superseded, want(connection, &wanted)).await?;
    let missing_bytes: u64 = wanted.files.iter().map(|index| files[*index].bytes).sum();
    on_progress(0, missing_bytes);
    for index in wanted.files {
        let file = &files[index];
        let name = file.name.clone();
        let writer = staging.run(move |staging| staging.create(&name)).await?;
        for offset in (0..file.bytes).step_by(CHUNK_BYTES) {
            let n = usize::try_from((file.bytes - offset).min(CHUNK_BYTES as u64)).expect("at most a chunk");
            let mut buf = vec![0; n];
            unless_superseded(superseded, connection.read(&mut buf)).await?;
            reuse.expire();
            let writer = Arc::clone(&writer);
            staging
                .run(move |_| writer.write_at(offset, &buf).map(|()| writer.begin_writeback(offset, n as u64)))
                .await?;
            on_progress(moved.received + offset + n as u64, missing_bytes);
        }
        moved.received += file.bytes;
        // Only immutable files are recorded, because a later transfer could not recognize the others. A file is
        // recorded after its fsync, so a crash in between only makes it travel again.
        let arrived = file.identity.is_some().then(|| {
            kept.push(file.clone());
            kept.clone()
        });
        let path = staging.dir.join(&file.name);
        let finish = move |staging: &Staging| {
            if arrived.is_some() {
                // The block is still cached. If it gets no index, the install reads it and reports any corruption.
                let _derived = index_received(&*staging.disk, &path);
            }
            writer.sync_data()?;
            arrived.map_or(Ok(()), |arrived| staging.record(&arrived))
        };
        staging.run(finish).await?;
    }
    connection.keep_alive(staging.run(Staging::finish)).await?;
    Ok((Staged { dir: staging.dir }, moved))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use headwater_core::ids::StreamId;
    use headwater_core::stream::{BlockIndex, BlockIndexBuilder};
    use headwater_storage::disk::{Disk as _, Fault, RealDisk, SimDisk, publish, read_file};
    use tokio::task::JoinHandle;

    use super::*;

    #[test]
    fn names_cannot_leave_the_staging_directory() {
        for bad in ["", "/etc/passwd", "../x", "a/../../x", "."] {
            assert!(checked(bad).is_err(), "{bad:?}");
        }
        assert!(checked("blocks/0000000001.blk").is_ok());
    }

    /// Each file is filled with its own index. Reading the file with the index `breaks` fails.
    struct Files {
        entries: Vec<FileEntry>,
        breaks: Option<usize>,
    }

    impl Outgoing for Files {
        fn files(&self) -> Vec<FileEntry> {
            self.entries.clone()
        }

        fn read(&self, file: usize, _offset: u64, buf: &mut [u8]) -> io::Result<()> {
            buf.fill(file as u8);
            if self.breaks == Some(file) { Err(io::ErrorKind::ConnectionReset.into()) } else { Ok(()) }
        }
    }

    fn write(path: &Path, bytes: &[u8]) {
        RealDisk.create(path).and_then(|file| file.write_at(0, bytes)).unwrap();
    }

    fn index(block: u64) -> BlockIndex {
        BlockIndexBuilder::new(StreamId::new(7), block).finish(block * 1000).expect("no sequence goes back")
    }

    fn identity(index: &BlockIndex) -> Option<u64> {
        let bytes = index.encode();
        BlockIndex::identity(&bytes, bytes.len() as u64)
    }

    /// Blocks 1 to 3, which never change again, and a checkpoint, which may.
    fn entries() -> Vec<FileEntry> {
        let block =
            |n: u64| FileEntry { name: format!("blocks/{n:010}.blk"), bytes: n * 1000, identity: identity(&index(n)) };
        let checkpoint = FileEntry { name: "checkpoint".into(), bytes: 50, identity: None };
        vec![block(1), block(2), block(3), checkpoint]
    }

    /// Also returns the receiver's end of the connection.
    fn start_sender(
        entries: Vec<FileEntry>,
        breaks: Option<usize>,
        is_paged: bool,
    ) -> (JoinHandle<io::Result<()>>, Connection) {
        let (mut near, far) = connection::pair(is_paged);
        let body: Arc<dyn Outgoing> = Arc::new(Files { entries: entries.clone(), breaks });
        (tokio::spawn(async move { send(&mut near, &entries, body, &Throttle::default(), |_| {}).await }), far)
    }

    async fn transfer(
        entries: Vec<FileEntry>,
        breaks: Option<usize>,
        dir: &Path,
        own: Option<&Path>,
    ) -> io::Result<Moved> {
        let (sender, mut connection) = start_sender(entries.clone(), breaks, true);
        let staging = Staging { disk: Arc::new(RealDisk), dir: dir.to_owned() };
        let mut reuse = Reuse::checking(|disk, path| {
            let bytes = read_file(disk, path)?;
            if bytes.iter().all(|byte| *byte == bytes[0]) { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
        });
        let moved = receive(
            &mut connection,
            &entries,
            staging,
            own.map(Path::to_owned),
            &mut reuse,
            &CancellationToken::new(),
            |_, _| {},
        )
        .await;
        sender.await.map_err(io::Error::other)?.and(moved).map(|(_, moved)| moved)
    }

    /// Every file with its length and first byte.
    fn content(dir: &Path) -> Vec<(String, usize, u8)> {
        let mut found = Vec::new();
        for parent in [dir.to_owned(), dir.join("blocks")] {
            for entry in fs::read_dir(parent).unwrap().map(Result::unwrap).filter(|entry| entry.path().is_file()) {
                let bytes = fs::read(entry.path()).unwrap();
                found.push((entry.file_name().into_string().unwrap(), bytes.len(), bytes[0]));
            }
        }
        found.sort();
        found
    }

    fn whole() -> Vec<(String, usize, u8)> {
        let block = |n: usize| (format!("{n:010}.blk"), n * 1000, n as u8 - 1);
        vec![block(1), block(2), block(3), ("checkpoint".into(), 50, 3)]
    }

    #[tokio::test]
    async fn an_interrupted_transfer_resumes() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("7.incoming");
        transfer(entries(), Some(2), &dir, None).await.unwrap_err();
        // A leftover from another snapshot.
        write(&dir.join("blocks/0000000009.blk"), b"x");
        let moved = transfer(entries(), None, &dir, None).await.unwrap();
        assert_eq!(moved, Moved { received: 3050, reused: 3000 });
        assert_eq!(content(&dir), whole());
        // The last transfer completed, so the next one receives everything again.
        let moved = transfer(entries(), None, &dir, None).await.unwrap();
        assert_eq!((moved, content(&dir)), (Moved { received: 6050, reused: 0 }, whole()));
    }

    #[tokio::test]
    async fn a_block_with_another_identity_is_sent_again() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("7.incoming");
        transfer(entries(), Some(2), &dir, None).await.unwrap_err();
        let mut other = entries();
        other[0].identity = Some(1);
        let moved = transfer(other, None, &dir, None).await.unwrap();
        assert_eq!(moved, Moved { received: 4050, reused: 2000 });
        assert_eq!(content(&dir), whole());
    }

    #[tokio::test]
    async fn a_staged_block_that_is_corrupt_is_sent_again() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("7.incoming");
        transfer(entries(), Some(2), &dir, None).await.unwrap_err();
        let block = dir.join("blocks/0000000002.blk");
        RealDisk.open(&block).and_then(|file| file.write_at(500, b"xxxx")).unwrap();
        let moved = transfer(entries(), None, &dir, None).await.unwrap();
        assert_eq!(moved, Moved { received: 5050, reused: 1000 });
        assert_eq!(fs::read(block).unwrap(), [1; 2000]);
    }

    #[tokio::test]
    async fn blocks_that_the_replica_has_are_not_sent() {
        let temp = tempfile::tempdir().unwrap();
        let (dir, own) = (temp.path().join("7.incoming"), temp.path().join("7"));
        fs::create_dir_all(own.join("blocks")).unwrap();
        let put = |n: u64, bytes: u64, index: &BlockIndex| {
            write(&own.join(format!("blocks/{n:010}.blk")), &vec![n as u8 - 1; bytes as usize]);
            write(&own.join(format!("blocks/{n:010}.idx")), &index.encode());
        };
        put(1, 1000, &index(1));
        put(2, 1999, &index(2));
        put(3, 3000, &index(4));
        let moved = transfer(entries(), None, &dir, Some(&own)).await.unwrap();
        assert_eq!(moved, Moved { received: 5050, reused: 1000 }, "one is short, one has another identity");
        let mut found = content(&dir);
        found.retain(|(name, ..)| !name.ends_with(".idx"));
        assert_eq!(found, whole());
    }

    #[tokio::test]
    async fn received_files_survive_a_power_loss() {
        let (disk, entries, dir) = (SimDisk::new(), entries(), Path::new("/7.incoming"));
        let (sender, mut connection) = start_sender(entries.clone(), None, true);
        let staging = Staging { disk: Arc::new(disk.clone()), dir: dir.to_owned() };
        let (mut reuse, superseded) = (Reuse::checking(|_, _| Ok(())), CancellationToken::new());
        receive(&mut connection, &entries, staging, None, &mut reuse, &superseded, |_, _| {}).await.unwrap();
        sender.await.unwrap().unwrap();
        disk.crash(0);
        for (fill, file) in (0..).zip(entries) {
            assert_eq!(read_file(&disk, &dir.join(file.name)).unwrap(), vec![fill; file.bytes as usize]);
        }
    }

    /// A disk with block 1 and its index below `dir`.
    fn with_a_block(dir: &Path) -> (Arc<SimDisk>, Staging) {
        let disk = Arc::new(SimDisk::new());
        disk.create_dir_all(&dir.join("blocks")).unwrap();
        publish(&*disk, &dir.join("blocks/0000000001.blk"), &[0; 1000]).unwrap();
        publish(&*disk, &dir.join("blocks/0000000001.idx"), &index(1).encode()).unwrap();
        (Arc::clone(&disk), Staging { disk, dir: "/7.incoming".into() })
    }

    #[test]
    fn a_kill_while_a_transfer_resumes_keeps_the_received_blocks() {
        for operations in 0.. {
            let (disk, staging) = with_a_block(Path::new("/7.incoming"));
            staging.record(&entries()[..1]).unwrap();
            disk.stop_after(operations);
            if staging.prepare(None, &entries()).is_ok() {
                assert!(operations > 0);
                break;
            }
            disk.kill();
            assert_eq!(staging.prepare(None, &entries()).unwrap(), entries()[..1], "after {operations}");
        }
    }

    #[test]
    fn a_full_disk_does_not_keep_stale_files_from_being_freed() {
        let (disk, staging) = with_a_block(Path::new("/7.incoming"));
        disk.set_full(true);
        // The simulated disk stays full whatever is removed.
        staging.prepare(None, &entries()[1..]).unwrap_err();
        assert!(disk.list(&staging.dir.join("blocks")).unwrap().is_empty());
    }

    #[test]
    fn a_block_that_cannot_be_linked_leaves_no_index() {
        let (own, mut failed_links) = (Path::new("/7"), 0);
        for operation in 0..30 {
            let (disk, staging) = with_a_block(own);
            disk.fail_op(operation, Fault::Eio);
            if staging.prepare(Some(own), &entries()).is_ok_and(|kept| kept.is_empty()) {
                failed_links += 1;
                assert!(read_file(&*disk, &staging.dir.join("blocks/0000000001.idx")).is_err(), "at {operation}");
            }
        }
        assert!(failed_links >= 2, "{failed_links}");
    }

    #[tokio::test]
    async fn nonsense_from_the_receiver_ends_the_transfer() {
        let message = |json: &str| with_length(json.as_bytes()).unwrap();
        for (answer, is_paged, why) in [
            (message(r#"{"files":[9]}"#), true, "unknown file 9"),
            (message("{}"), false, "missing field"),
            (message("nonsense"), true, "expected"),
            (u32::MAX.to_le_bytes().to_vec(), false, "above the limit"),
        ] {
            let (sender, mut connection) = start_sender(entries(), None, is_paged);
            connection.answer(&answer).await.unwrap();
            let error = sender.await.unwrap().unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }
}
