//! Transfers a snapshot to a follower that needs entries which the leader has purged.
//!
//! A snapshot is a replica's last checkpoint, at the index `persisted`, and the files that it covers. It travels over a
//! *bulk* connection, one opened for this transfer alone. The receiver *stages* it, which means that it writes and
//! fsyncs every file in a separate directory, before openraft learns of it. A crash until then leaves the replica's own
//! files as they were.
//!
//! ```text
//! sender    header len u32 | header JSON
//! receiver  len u32 | Wanted JSON
//! sender    bytes of the wanted files, in the header's order
//! receiver  one raft vote (17 bytes), once installed
//! ```
//!
//! A stream's messages are in *block* files. A closed block never changes, and has an *identity*, a fingerprint of its
//! content. The receiver does not ask for such a block if it already has it, either in the replica's own directory or
//! from an interrupted transfer, even one from before a restart. The name, length and identity must match, and `reuse`
//! verifies the content.

mod reuse;
mod staging;

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use headwater_core::ids::{GroupId, RaftNodeId, Term};
use headwater_storage::blocks::index_received;
use headwater_transport::Duplex;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_util::sync::CancellationToken;

pub(super) use self::reuse::Reuse;
pub(super) use self::staging::Staging;
use super::types::{LogPos, Members, SnapshotHead};

/// Concurrent transfers to one node. On both sides, each takes two file descriptors and a chunk of memory.
pub(super) const PER_PEER_MAX: usize = 4;
/// Bytes that are read or written at a time.
const CHUNK_BYTES: usize = 1 << 20;
/// The largest snapshot file, well above the size of a block. It keeps a bad length from filling the disk.
const FILE_BYTES_MAX: u64 = 1 << 32;

/// A peer that neither accepts nor sends a chunk for this long is considered dead.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the sender waits for the receiver to install the snapshot. The receiver may have to read all of it.
pub(super) const INSTALL_TIMEOUT: Duration = Duration::from_secs(600);

/// Runs `work`, and fails if it takes longer than `limit`.
pub(super) async fn with_timeout<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(limit, work).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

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

#[derive(Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) group: GroupId,
    pub(super) target: RaftNodeId,
    /// The sender's vote: its term, its id, and whether a quorum has granted it.
    pub(super) vote: (u64, u64, bool),
    pub(super) head: (LogPos, Members),
    pub(super) files: Vec<FileEntry>,
}

/// The files that the receiver lacks, as indexes into the header's list.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Wanted {
    files: Vec<usize>,
}

/// Reads which files the receiver wants, then verifies and sends each of them.
pub(super) async fn send(socket: &mut impl Duplex, body: Arc<Box<dyn Outgoing>>) -> io::Result<()> {
    let files = body.files();
    let len = with_timeout(CHUNK_TIMEOUT, socket.read_u32_le()).await? as usize;
    // Each wanted file takes a number and a comma.
    if len > 64 + files.len() * 24 {
        return Err(io::Error::other(format!("an answer of {len} bytes is too long for {} files", files.len())));
    }
    let mut wanted = vec![0; len];
    with_timeout(CHUNK_TIMEOUT, socket.read_exact(&mut wanted)).await?;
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
            with_timeout(CHUNK_TIMEOUT, socket.write_all(&chunk)).await?;
            offset += n as u64;
        }
    }
    Ok(())
}

pub(super) fn encode_header(header: &Header) -> Bytes {
    let json = serde_json::to_vec(header).expect("a header is plain data");
    let mut out = BytesMut::with_capacity(json.len());
    out.put_slice(&json);
    out.freeze()
}

/// Reads what [`encode_header`] wrote.
pub(super) fn read_header(bytes: &[u8]) -> io::Result<Header> {
    let header: Header = serde_json::from_slice(bytes).map_err(io::Error::other)?;
    // openraft increments terms and indexes, which must not overflow.
    if !header.head.0.is_countable() || !Term::new(header.vote.0).is_countable() {
        return Err(io::Error::other("the snapshot's term or index is out of range"));
    }
    Ok(header)
}

/// Decodes arbitrary bytes as a header, for fuzzing. See `headwater::decoders`.
///
/// # Panics
/// If an accepted file name leads out of the staging directory, or the header does not survive being encoded again.
pub(super) fn decode_any(bytes: &[u8]) {
    let Ok(header) = read_header(bytes) else { return };
    let (again, head) = (read_header(&encode_header(&header)), head_of(&header));
    assert!(
        again.is_ok_and(|again| head_of(&again).members == head.members && again.files.len() == header.files.len())
    );
    for file in &header.files {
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

/// Runs `work` on the socket, unless a newer transfer cancels this one. Work on files must not be cancelled this way,
/// because it would still be running when the newer transfer uses the same directory.
async fn unless_superseded<T>(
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
pub(super) async fn want_nothing(socket: &mut impl Duplex) -> io::Result<()> {
    want(socket, &Wanted::default()).await
}

async fn want(socket: &mut impl Duplex, wanted: &Wanted) -> io::Result<()> {
    let answer = serde_json::to_vec(wanted)?;
    with_timeout(CHUNK_TIMEOUT, socket.write_u32_le(u32::try_from(answer.len()).map_err(io::Error::other)?)).await?;
    with_timeout(CHUNK_TIMEOUT, socket.write_all(&answer)).await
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
    socket: &mut impl Duplex,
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
    let kept = staging.run(move |staging| staging.prepare(own.as_deref(), &entries)).await?;
    let mut kept = reuse.verify(&staging, kept, superseded).await?;
    let present: HashSet<FileEntry> = kept.iter().cloned().collect();
    let missing = |(_, file): &(usize, &FileEntry)| !present.contains(*file);
    let wanted = Wanted { files: files.iter().enumerate().filter(missing).map(|(index, _)| index).collect() };
    let mut moved = Moved { received: 0, reused: kept.iter().map(|file| file.bytes).sum() };
    unless_superseded(superseded, want(socket, &wanted)).await?;
    let missing_bytes: u64 = wanted.files.iter().map(|index| files[*index].bytes).sum();
    on_progress(0, missing_bytes);
    for index in wanted.files {
        let file = &files[index];
        let name = file.name.clone();
        let writer = staging.run(move |staging| staging.create(&name)).await?;
        for offset in (0..file.bytes).step_by(CHUNK_BYTES) {
            let n = usize::try_from((file.bytes - offset).min(CHUNK_BYTES as u64)).expect("at most a chunk");
            let mut buf = vec![0; n];
            unless_superseded(superseded, with_timeout(CHUNK_TIMEOUT, socket.read_exact(&mut buf))).await?;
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
    staging.run(Staging::finish).await?;
    Ok((Staged { dir: staging.dir }, moved))
}

pub(super) fn head_of(header: &Header) -> SnapshotHead {
    SnapshotHead { at: header.head.0, members: header.head.1.clone() }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use headwater_core::ids::StreamId;
    use headwater_core::stream::{BlockIndex, BlockIndexBuilder};
    use headwater_storage::disk::{Disk as _, Fault, RealDisk, SimDisk, publish, read_file};
    use tokio::net::TcpListener;

    use tokio::net::TcpStream;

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

    async fn transfer(
        entries: Vec<FileEntry>,
        breaks: Option<usize>,
        dir: &Path,
        own: Option<&Path>,
    ) -> io::Result<Moved> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let body: Arc<Box<dyn Outgoing>> = Arc::new(Box::new(Files { entries: entries.clone(), breaks }));
        let sender = tokio::spawn(async move { send(&mut TcpStream::connect(address).await?, body).await });
        let (mut socket, _) = listener.accept().await?;
        let staging = Staging { disk: Arc::new(RealDisk), dir: dir.to_owned() };
        let mut reuse = Reuse::checking(|disk, path| {
            let bytes = read_file(disk, path)?;
            if bytes.iter().all(|byte| *byte == bytes[0]) { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
        });
        let moved = receive(
            &mut socket,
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
        for answer in [&b"{\"files\":[9]}"[..], b"{}", b"nonsense"] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let body: Arc<Box<dyn Outgoing>> = Arc::new(Box::new(Files { entries: entries(), breaks: None }));
            let sender = tokio::spawn(async move { send(&mut TcpStream::connect(address).await?, body).await });
            let (mut socket, _) = listener.accept().await.unwrap();
            socket.write_u32_le(answer.len() as u32).await.unwrap();
            socket.write_all(answer).await.unwrap();
            assert!(sender.await.unwrap().is_err());
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let body: Arc<Box<dyn Outgoing>> = Arc::new(Box::new(Files { entries: entries(), breaks: None }));
        let sender = tokio::spawn(async move { send(&mut TcpStream::connect(address).await?, body).await });
        let (mut socket, _) = listener.accept().await.unwrap();
        socket.write_u32_le(u32::MAX).await.unwrap();
        assert!(sender.await.unwrap().unwrap_err().to_string().contains("an answer of"));
    }
}
