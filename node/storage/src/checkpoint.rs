//! Checkpoints: the state of a stream, or of the catalog, at one Raft log position.
//!
//! A stream's checkpoint defines its persisted state: unlisted blocks, and bytes beyond a listed length, are not part
//! of it. The checkpoint is published by rename, so switching to another set of blocks is atomic too. After a restart
//! the stream is loaded from it, and replays what follows from the WAL or, with a single replica (R1), from its blocks.
//!
//! A checkpoint lets the Raft log be purged up to `applied`, so the listed blocks are synced before it is published. So
//! is the Raft log, which must not end before it after a power loss (`blocks/job.rs`).
//!
//! Body of a stream checkpoint (magic `HWSTRCKP`, version 1; see `envelope.rs` for the wrapping):
//!
//! | size | field |
//! |---|---|
//! | 8 | `group` |
//! | 8 | `stream` |
//! | 8, 8 | `applied`: index, term |
//! | 8 | `digest` of the stream's state |
//! | 8 + … | `membership`, opaque |
//! | 8 + … | `snapshot`, opaque |
//! | 8 + … | `image` of the stream's state, opaque |
//! | 4 | number of blocks |
//! | 8, 8 each | block number, valid length in bytes, header page included |
//!
//! Body of the catalog's checkpoint (magic `HWMETCKP`, version 1): `applied` (index, term), `membership`,
//! `snapshot`, `image`, each as above.

mod without_image;

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use headwater_core::ids::{GroupId, LogIndex, LogPosition, StreamId, Term};

pub use crate::block_number::BlockNumber;
use crate::disk::{Disk, publish_with};
use crate::envelope::{Fields, FileError, header, put_bytes, read_if_exists, unseal};

const STREAM_MAGIC: &[u8; 8] = b"HWSTRCKP";
const META_MAGIC: &[u8; 8] = b"HWMETCKP";
const VERSION: u32 = 1;
/// The file's name in the directory of its stream, or of the catalog.
pub const CHECKPOINT_FILE: &str = "checkpoint";

/// A block as a checkpoint lists it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockExtent {
    /// Its number.
    pub block: BlockNumber,
    /// The length that the checkpoint covers, header page included.
    pub valid_bytes: u64,
}

/// A checkpoint without its list of blocks: the stream's state after exactly the frames (operations) that were pushed
/// to its block store so far.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckpointImage {
    /// The Raft group whose entries produced this state.
    pub group: GroupId,
    /// Last applied entry.
    pub applied: LogPosition,
    /// Membership at `applied`, opaque.
    pub membership: Bytes,
    /// Metadata that accompanies a snapshot, opaque here. The block store keeps its record of securely deleted messages
    /// in it (`blocks/erasure.rs`). Empty if there were none.
    pub snapshot: Bytes,
    /// The serialized state of the stream, `StreamState::image()`. The messages themselves are in the blocks.
    pub image: Bytes,
    /// A hash of the live messages, sequences and configuration, `StreamState::digest()`. Equal states have equal ones.
    pub digest: u64,
}

/// A stream's checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checkpoint {
    /// The stream.
    pub stream: StreamId,
    /// Its state.
    pub state: CheckpointImage,
    /// Its blocks, ascending.
    pub blocks: Vec<BlockExtent>,
}

impl Checkpoint {
    /// The path of the checkpoint of the stream in `dir`.
    #[must_use]
    pub fn path(dir: &Path) -> PathBuf {
        dir.join(CHECKPOINT_FILE)
    }

    /// The file's content.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        self.with_parts(&[], |parts| parts.concat())
    }

    /// Passes the file's bytes to `consume` without copying the image, which can be a large part of the node's memory.
    /// The image continues in `rest`.
    fn with_parts<T>(&self, rest: &[Bytes], consume: impl FnOnce(&[&[u8]]) -> T) -> T {
        let Self { stream, state, blocks } = self;
        let CheckpointImage { group, applied, membership, snapshot, image, digest } = state;
        let mut before = Vec::with_capacity(128 + membership.len());
        for number in [group.get(), stream.get(), applied.index.get(), applied.term.get(), *digest] {
            before.extend_from_slice(&number.to_le_bytes());
        }
        for bytes in [membership, snapshot] {
            put_bytes(&mut before, bytes);
        }
        let image_len = image.len() + rest.iter().map(Bytes::len).sum::<usize>();
        before.extend_from_slice(&(image_len as u64).to_le_bytes());
        let mut after = Vec::with_capacity(4 + 16 * blocks.len());
        after.extend_from_slice(&(blocks.len() as u32).to_le_bytes());
        for BlockExtent { block, valid_bytes } in blocks {
            after.extend_from_slice(&block.get().to_le_bytes());
            after.extend_from_slice(&valid_bytes.to_le_bytes());
        }
        let mut body = vec![&before[..], &image[..]];
        body.extend(rest.iter().map(|part| &part[..]).chain([&after[..]]));
        let header = header(STREAM_MAGIC, VERSION, &body);
        consume(&[&[&header[..]], &body[..]].concat())
    }

    /// Reads what [`encode`](Self::encode) wrote; `path` is for error messages.
    ///
    /// # Errors
    /// [`FileError::Damaged`].
    pub fn decode(path: &Path, bytes: Vec<u8>) -> Result<Self, FileError> {
        let mut fields = Fields::new(path, unseal(path, STREAM_MAGIC, VERSION, bytes)?);
        let group = GroupId::new(fields.u64("group")?);
        let stream = StreamId::new(fields.u64("stream")?);
        let applied = position(&mut fields)?;
        let digest = fields.u64("digest")?;
        let membership = fields.bytes("membership")?;
        let snapshot = fields.bytes("snapshot")?;
        let image = fields.bytes("image")?;
        let count = fields.u32("block count")?;
        let mut blocks: Vec<BlockExtent> = Vec::new();
        for _ in 0..count {
            let block = BlockNumber::new(fields.u64("block number")?);
            let valid_bytes = fields.u64("valid length")?;
            if let Some(last) = blocks.last().filter(|last| last.block.place() >= block.place()) {
                let expected = format!("a block above {}", last.block);
                return Err(FileError::damaged(path, 0, expected, format!("block {block}")));
            }
            if !block.is_countable() {
                return Err(FileError::damaged(path, 0, "a block number in the valid range", format!("block {block}")));
            }
            blocks.push(BlockExtent { block, valid_bytes });
        }
        fields.end()?;
        let state = CheckpointImage { group, applied, membership, snapshot, image, digest };
        Ok(Self { stream, state, blocks })
    }

    /// Reads the checkpoint of the stream in `dir`; `None` if there is none.
    ///
    /// # Errors
    /// If the disk fails or the file is damaged.
    pub fn load(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, FileError> {
        let path = Self::path(dir);
        read_if_exists(disk, &path)?.map(|bytes| Self::decode(&path, bytes)).transpose()
    }

    /// Atomically replaces the stream's checkpoint: a crash leaves either the old one or the new one. Durable on
    /// return. The listed blocks must be synced first.
    ///
    /// # Errors
    /// Whatever the disk reports.
    pub fn publish(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        self.publish_in_parts(&[], disk, dir)
    }

    /// As [`publish`](Self::publish), for an image that continues in `rest`.
    pub(crate) fn publish_in_parts(&self, rest: &[Bytes], disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        self.with_parts(rest, |parts| {
            let slices: Vec<_> = parts.iter().copied().map(io::IoSlice::new).collect();
            publish_with(disk, &Self::path(dir), |file| file.write_vectored_at(0, &slices))
        })
    }
}

/// The checkpoint of the catalog, which is the cluster's metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetaCheckpoint {
    /// The last applied entry of the catalog's Raft group.
    pub applied: LogPosition,
    /// Membership at `applied`, opaque.
    pub membership: Bytes,
    /// Snapshot metadata, opaque. The catalog leaves it empty.
    pub snapshot: Bytes,
    /// The serialized catalog, opaque.
    pub image: Bytes,
}

impl MetaCheckpoint {
    /// The file's content.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        self.encode_in_parts().concat()
    }

    /// The file's content: what precedes the image, and the image itself, which is shared and not copied.
    #[doc(hidden)]
    #[must_use]
    pub fn encode_in_parts(&self) -> [Bytes; 2] {
        let Self { applied, membership, snapshot, image } = self;
        let mut body = Vec::new();
        body.extend_from_slice(&applied.index.get().to_le_bytes());
        body.extend_from_slice(&applied.term.get().to_le_bytes());
        for bytes in [membership, snapshot] {
            put_bytes(&mut body, bytes);
        }
        body.extend_from_slice(&(image.len() as u64).to_le_bytes());
        let mut start = header(META_MAGIC, VERSION, &[&body, image]);
        start.extend_from_slice(&body);
        [start.into(), image.clone()]
    }

    /// Reads what [`encode`](Self::encode) wrote; `path` is for error messages.
    ///
    /// # Errors
    /// [`FileError::Damaged`].
    pub fn decode(path: &Path, bytes: Vec<u8>) -> Result<Self, FileError> {
        let mut fields = Fields::new(path, unseal(path, META_MAGIC, VERSION, bytes)?);
        let applied = position(&mut fields)?;
        let membership = fields.bytes("membership")?;
        let snapshot = fields.bytes("snapshot")?;
        let image = fields.bytes("image")?;
        fields.end()?;
        Ok(Self { applied, membership, snapshot, image })
    }

    /// Reads the checkpoint in `dir`; `None` if there is none.
    ///
    /// # Errors
    /// If the disk fails or the file is damaged.
    pub fn load(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, FileError> {
        let path = dir.join(CHECKPOINT_FILE);
        read_if_exists(disk, &path)?.map(|bytes| Self::decode(&path, bytes)).transpose()
    }

    /// Atomically replaces the checkpoint in `dir`, which must exist. The catalog's Raft log must first be synced up to
    /// `applied`, because a start takes a log that ends before its checkpoint for one that has lost entries.
    ///
    /// # Errors
    /// Whatever the disk reports.
    pub fn publish(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let [start, image] = self.encode_in_parts();
        let slices = [io::IoSlice::new(&start), io::IoSlice::new(&image)];
        publish_with(disk, &dir.join(CHECKPOINT_FILE), |file| file.write_vectored_at(0, &slices))
    }
}

fn position(fields: &mut Fields<'_>) -> Result<LogPosition, FileError> {
    let index = LogIndex::new(fields.u64("applied index")?);
    let term = Term::new(fields.u64("applied term")?);
    let position = LogPosition { index, term };
    if !position.is_countable() {
        return Err(fields.bad("an applied position that a log can reach", format_args!("{index} of term {term}")));
    }
    Ok(position)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::disk::{SimDisk, read_file};
    use crate::envelope::seal;

    pub(crate) fn sample() -> Checkpoint {
        Checkpoint {
            stream: StreamId::new(7),
            state: CheckpointImage {
                group: GroupId::new(9),
                applied: LogPosition { index: LogIndex::new(42), term: Term::new(3) },
                membership: Bytes::from_static(b"members"),
                snapshot: Bytes::from_static(b"snap"),
                image: Bytes::from_static(b"image"),
                digest: 0x0102_0304_0506_0708,
            },
            blocks: vec![
                BlockExtent { block: BlockNumber::new(2), valid_bytes: 5000 },
                BlockExtent { block: BlockNumber::new(5), valid_bytes: 4096 },
            ],
        }
    }

    fn meta() -> MetaCheckpoint {
        MetaCheckpoint {
            applied: LogPosition { index: LogIndex::new(42), term: Term::new(3) },
            membership: Bytes::from_static(b"m"),
            snapshot: Bytes::new(),
            image: Bytes::from_static(b"catalogue"),
        }
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn golden_bytes() {
        let stream = [
            "4857535452434b50", // HWSTRCKP
            "01000000",         // version
            "f7879ca6",         // crc
            "7400000000000000", // body length
            "0900000000000000", // group
            "0700000000000000", // stream
            "2a00000000000000", // applied index
            "0300000000000000", // applied term
            "0807060504030201", // digest
            "07000000000000006d656d62657273",
            "0400000000000000736e6170",
            "0500000000000000696d616765",
            "02000000", // blocks
            "02000000000000008813000000000000",
            "05000000000000000010000000000000",
        ];
        assert_eq!(hex(&sample().encode()), stream.concat());
        let meta_bytes = [
            "48574d4554434b50", // HWMETCKP
            "01000000",
            "1d778555",
            "3200000000000000",
            "2a00000000000000",
            "0300000000000000",
            "01000000000000006d",
            "0000000000000000",
            "0900000000000000636174616c6f677565",
        ];
        assert_eq!(hex(&meta().encode()), meta_bytes.concat());
    }

    #[test]
    fn stream_and_catalog_checkpoints_round_trip() {
        let path = Path::new("checkpoint");
        assert_eq!(Checkpoint::decode(path, sample().encode()).unwrap(), sample());
        assert_eq!(MetaCheckpoint::decode(path, meta().encode()).unwrap(), meta());
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_damage() {
        let path = Path::new("checkpoint");
        let good = sample().encode();
        for at in 0..good.len() {
            for bit in 0..8 {
                let mut bad = good.clone();
                bad[at] ^= 1 << bit;
                let error = Checkpoint::decode(path, bad).unwrap_err();
                assert!(matches!(error, FileError::Damaged { .. }), "byte {at} bit {bit}: {error}");
            }
            assert!(Checkpoint::decode(path, good[..at].to_vec()).is_err());
        }
        assert!(MetaCheckpoint::decode(path, good).is_err(), "one kind does not pass for the other");
        let newer = seal(STREAM_MAGIC, VERSION + 1, b"of a later build");
        assert!(matches!(Checkpoint::decode(path, newer), Err(FileError::Newer { found: 2, known: 1, .. })));
    }

    #[test]
    fn a_missing_checkpoint_loads_as_none() {
        let disk = SimDisk::new();
        disk.create_dir_all(Path::new("/s")).unwrap();
        assert!(Checkpoint::load(&disk, Path::new("/s")).unwrap().is_none());
        sample().publish(&disk, Path::new("/s")).unwrap();
        assert_eq!(Checkpoint::load(&disk, Path::new("/s")).unwrap(), Some(sample()));
    }

    #[test]
    fn the_catalogs_checkpoint_is_written_without_a_copy_of_its_image() {
        let (disk, dir, checkpoint) = (SimDisk::new(), Path::new("/m"), meta());
        assert_eq!(checkpoint.encode_in_parts()[1].as_ptr(), checkpoint.image.as_ptr());
        disk.create_dir_all(dir).unwrap();
        checkpoint.publish(&disk, dir).unwrap();
        assert_eq!(read_file(&disk, &dir.join(CHECKPOINT_FILE)).unwrap(), checkpoint.encode());
    }
}
