//! The messages that a stream has lost, as this node's replica knows them. The file is `replicas/<stream id>.losses` in
//! the store directory, and exists only if there are losses.
//!
//! It holds the line `headwater-losses 1 <crc32c of the rest, 8 hex digits>` and then JSON, and is replaced atomically.

use std::path::{Path, PathBuf};

use headwater_core::ids::StreamId;
use headwater_core::loss::Losses;

use crate::disk::{Disk, publish, unpublish};
use crate::envelope::{FileError, read_if_exists};
use crate::replica_file::REPLICAS_DIR;
use crate::signed_json;

/// The suffix of these files' names.
pub(crate) const SUFFIX: &str = ".losses";
const PREFIX: &str = "headwater-losses 1 ";

fn path(store: &Path, stream: StreamId) -> PathBuf {
    store.join(REPLICAS_DIR).join(format!("{stream}{SUFFIX}"))
}

/// The file's content.
#[must_use]
pub fn encode(losses: &Losses) -> Vec<u8> {
    signed_json::encode(PREFIX, losses)
}

/// Reads what [`encode`] wrote; `path` is for error messages.
///
/// # Errors
/// [`FileError::Damaged`].
pub fn decode(path: &Path, bytes: &[u8]) -> Result<Losses, FileError> {
    signed_json::decode(PREFIX, "losses version 1", path, bytes)
}

/// Reads the losses of a stream; none if there is no file.
///
/// # Errors
/// If the disk fails or the file is damaged.
pub fn load(disk: &dyn Disk, store: &Path, stream: StreamId) -> Result<Losses, FileError> {
    let path = path(store, stream);
    read_if_exists(disk, &path)?.map_or_else(|| Ok(Losses::default()), |bytes| decode(&path, &bytes))
}

/// Replaces a stream's losses; durable on return. The stream must have a [replica file](crate::replica_file) here.
///
/// # Errors
/// Whatever the disk reports.
pub fn save(losses: &Losses, disk: &dyn Disk, store: &Path, stream: StreamId) -> Result<(), FileError> {
    let path = path(store, stream);
    if !losses.is_empty() {
        return publish(disk, &path, &encode(losses)).map_err(|error| FileError::io("publish", &path, error));
    }
    unpublish(disk, &path).map_err(|error| FileError::io("remove", &path, error))
}

#[cfg(test)]
pub(crate) mod tests {
    use headwater_core::ids::{StreamSeq, Timestamp};
    use headwater_core::loss::{Loss, LossKind};

    use super::*;
    use crate::disk::SimDisk;

    pub(crate) fn sample() -> Losses {
        let mut losses = Losses::default();
        losses.add(Loss {
            kind: LossKind::Damaged,
            first: StreamSeq::new(7),
            last: StreamSeq::new(7),
            messages: 1,
            since: Timestamp::new(1_700_000_000_000_000_000),
            why: "1.blk is damaged at offset 4096".to_owned(),
            accepted: false,
        });
        losses
    }

    #[test]
    fn golden_text_and_round_trip() {
        let text = String::from_utf8(encode(&sample())).unwrap();
        let (head, json) = text.split_once('\n').unwrap();
        assert_eq!(head.len(), PREFIX.len() + 8);
        let expected = "[\n  {\n    \"kind\": \"damaged\",\n    \"first\": 7,\n    \"last\": 7,\n    \
            \"messages\": 1,\n    \"since\": 1700000000000000000,\n    \
            \"why\": \"1.blk is damaged at offset 4096\"\n  }\n]";
        assert_eq!(json, expected);
        let (disk, store, stream) = (SimDisk::new(), Path::new("/d"), StreamId::new(5));
        disk.create_dir_all(&store.join(REPLICAS_DIR)).unwrap();
        let load = || load(&disk, store, stream).unwrap();
        assert_eq!(load(), Losses::default());
        save(&sample(), &disk, store, stream).unwrap();
        assert_eq!(load(), sample());
        for _again in 0..2 {
            save(&Losses::default(), &disk, store, stream).unwrap();
            assert_eq!(load(), Losses::default());
        }
        let mut bytes = encode(&sample());
        *bytes.last_mut().unwrap() ^= 1;
        assert!(decode(Path::new("x"), &bytes).is_err());
    }
}
