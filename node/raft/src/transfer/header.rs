//! What a sender says first: whose snapshot this is, and which files it has.
//!
//! The transport limits a header to 1 MiB, which holds about 13,000 files. For a receiver of format level 4, the header
//! therefore only counts the files, and their list follows in *pages*. An older receiver rejects such a header, because
//! it has no `files`.

use std::io;

use bytes::Bytes;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{GroupId, RaftNodeId, Term};
use headwater_storage::arrivals::FileEntry;
use serde::{Deserialize, Serialize};

use super::connection::{Connection, with_length};
use crate::types::{LogPos, Members, SnapshotHead};

/// The limit of a header, in every release, and of a page.
const BYTES_MAX: usize = 1 << 20;
const PAGE_FILES: usize = 1024;
/// The most files of a snapshot, which is 256 TiB in full blocks. It keeps a bad count from filling the memory.
const FILES_MAX: usize = 1 << 22;

#[derive(Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) group: GroupId,
    pub(crate) target: RaftNodeId,
    /// The sender's vote: its term, its id, and whether a quorum has granted it.
    pub(crate) vote: (u64, u64, bool),
    head: (LogPos, Members),
    /// A header has either this or `file_count`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) files: Option<Vec<FileEntry>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    file_count: Option<usize>,
}

impl Header {
    /// A header that a receiver of this format `level` can read.
    pub(crate) fn new(
        (group, target): (GroupId, RaftNodeId),
        vote: (u64, u64, bool),
        head: SnapshotHead,
        files: &[FileEntry],
        level: FormatLevel,
    ) -> Self {
        let is_paged = level >= FormatLevel::PAGED_SNAPSHOTS;
        let (files, file_count) = ((!is_paged).then(|| files.to_vec()), is_paged.then_some(files.len()));
        Self { group, target, vote, head: (head.at, head.members), files, file_count }
    }

    pub(crate) fn is_paged(&self) -> bool {
        self.file_count.is_some()
    }

    pub(crate) fn head(&self) -> SnapshotHead {
        SnapshotHead { at: self.head.0, members: self.head.1.clone() }
    }

    /// Fails if the header lists more files than fit into it.
    pub(crate) fn encode(&self) -> io::Result<Bytes> {
        let json = serde_json::to_vec(self)?;
        match &self.files {
            Some(files) if json.len() > BYTES_MAX => Err(io::Error::other(format!(
                "a snapshot of {} files needs a receiver of format level 4: upgrade that node, and start it without a \
                 lower --format-level",
                files.len()
            ))),
            _ => Ok(json.into()),
        }
    }

    /// Reads what [`encode`](Self::encode) wrote.
    pub(crate) fn decode(bytes: &[u8]) -> io::Result<Self> {
        let header: Self = serde_json::from_slice(bytes).map_err(io::Error::other)?;
        // openraft increments terms and indexes, which must not overflow.
        if !header.head.0.is_countable() || !Term::new(header.vote.0).is_countable() {
            return Err(io::Error::other("the snapshot's term or index is out of range"));
        }
        match (&header.files, header.file_count) {
            (Some(_), None) | (None, Some(0..=FILES_MAX)) => Ok(header),
            _ => Err(io::Error::other("the snapshot's header has neither a list of files nor a valid count")),
        }
    }

    /// At the sender: sends the list of `files`, unless the header has it.
    pub(crate) async fn write_files(&self, connection: &mut Connection, files: &[FileEntry]) -> io::Result<()> {
        if self.is_paged() {
            for page in files.chunks(PAGE_FILES) {
                let page = with_length(&serde_json::to_vec(page)?)?;
                connection.write(&page).await?;
            }
        }
        Ok(())
    }

    /// At the receiver: takes the list of files from the header, or reads its pages.
    pub(crate) async fn read_files(&mut self, connection: &mut Connection) -> io::Result<Vec<FileEntry>> {
        let (mut files, count) = (self.files.take().unwrap_or_default(), self.file_count.unwrap_or(0));
        while files.len() < count {
            let page = connection.read_message(BYTES_MAX).await?;
            let page: Vec<FileEntry> = serde_json::from_slice(&page)?;
            if page.is_empty() || page.len() > count - files.len() {
                return Err(io::Error::other(format!("the snapshot's pages do not list {count} files")));
            }
            files.extend(page);
        }
        Ok(files)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transfer::connection::pair;
    use crate::types::log_pos;

    const OLDER: FormatLevel = FormatLevel::STREAM_FEATURES;

    fn blocks(count: u64) -> Vec<FileEntry> {
        let block =
            |n| FileEntry { name: format!("blocks/{n:010}.blk"), bytes: 64 << 20, identity: Some(u64::MAX - n) };
        (0..count).map(block).collect()
    }

    fn header(files: &[FileEntry], level: FormatLevel) -> Header {
        let head = SnapshotHead { at: log_pos(3, 42), members: Members::default() };
        Header::new((GroupId::new(9), RaftNodeId::new(78)), (3, 77, true), head, files, level)
    }

    #[tokio::test]
    async fn a_list_of_files_arrives_whole_in_either_protocol() {
        for (count, level) in [(20_000, FormatLevel::FOUR), (1024, FormatLevel::FOUR), (10, OLDER)] {
            let files = blocks(count);
            let sent = header(&files, level);
            let mut received = Header::decode(&sent.encode().unwrap()).unwrap();
            let (mut sender, mut receiver) = pair(received.is_paged());
            let (written, read) =
                futures::join!(sent.write_files(&mut sender, &files), received.read_files(&mut receiver));
            written.unwrap();
            assert!(read.unwrap() == files, "{count} files at level {level}");
        }
    }

    #[test]
    fn a_list_that_is_too_long_for_an_older_receiver_names_the_remedy() {
        let error = header(&blocks(20_000), OLDER).encode().unwrap_err().to_string();
        assert!(error.starts_with("a snapshot of 20000 files needs a receiver of format level 4"), "{error}");
    }

    /// An older receiver needs `files`, and would install an empty list as an empty stream.
    #[test]
    fn golden_bytes() {
        let start = r#"{"group":9,"target":78,"vote":[3,77,true],"head":[{"term":3,"index":42},{"at":null,"configs":[],"nodes":[]}],"#;
        let files = [FileEntry { name: "checkpoint".into(), bytes: 50, identity: None }];
        let older = r#""files":[{"name":"checkpoint","bytes":50,"identity":null}]}"#;
        for (level, end) in [(FormatLevel::FOUR, r#""file_count":1}"#), (OLDER, older)] {
            let expected = format!("{start}{end}");
            assert_eq!(header(&files, level).encode().unwrap(), expected.as_bytes());
            assert!(include_str!("../../../../docs/formats/raft.md").contains(&expected), "the page shows it");
        }
    }

    #[tokio::test]
    async fn pages_that_do_not_match_the_count_are_rejected() {
        for listed in [0, 3] {
            let (mut sender, mut receiver) = pair(true);
            sender.write(&with_length(&serde_json::to_vec(&blocks(listed)).unwrap()).unwrap()).await.unwrap();
            let error = header(&blocks(2), FormatLevel::FOUR).read_files(&mut receiver).await.unwrap_err();
            assert_eq!(error.to_string(), "the snapshot's pages do not list 2 files");
        }
        for file_count in [None, Some(FILES_MAX + 1)] {
            let invalid = Header { file_count, ..header(&[], FormatLevel::FOUR) };
            assert!(Header::decode(&invalid.encode().unwrap()).is_err(), "{file_count:?}");
        }
    }
}
