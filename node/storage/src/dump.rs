//! Renders a store directory, or one of its files, as text: for `headwater inspect`, and as an oracle in tests.
//!
//! It only reads, and also works on corrupt files: it reports what is wrong and where, and continues with the next
//! file.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use headwater_core::text::{chain, is_invisible};

use crate::arrivals::ARRIVALS_FILE;
use crate::blocks::format as block_format;
use crate::blocks::spans::Span;
use crate::checkpoint::{CHECKPOINT_FILE, Checkpoint};
use crate::disk::{Disk, read_file};
use crate::failure_note::FAILURE_NOTE_FILE;
use crate::hard_state::{HARD_STATE_FILE, LOCK_FILE};
use crate::loss_file;
use crate::replica_file;
use crate::wal::link::LinkId;
use crate::wal::segment::{self, FileName};

mod checkpoint;
mod files;
mod log;

/// A store, or a part of one, as text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dump {
    /// The text.
    pub text: String,
    /// Whether anything is corrupt. A torn tail, which a crash may leave, is not corruption.
    pub is_damaged: bool,
}

/// The part of a [`Dump`] that describes one file or directory.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Section {
    /// Relative to the inspected directory, which itself is `.`.
    pub path: String,
    /// `None` for a directory.
    pub bytes: Option<u64>,
    /// Whether this part reports damage. For WAL segments, their directory does.
    pub is_damaged: bool,
    /// Its range in [`Dump::text`].
    pub text: Range<usize>,
}

/// Why there is nothing to show.
#[derive(Debug, thiserror::Error)]
pub enum DumpError {
    /// The path cannot be read.
    #[error("{} cannot be read", path.display())]
    Io {
        /// The path.
        path: PathBuf,
        /// The error.
        #[source]
        source: io::Error,
    },
    /// The file is not one that a store contains.
    #[error("{} is not a store file: neither its name nor its first bytes identify it", path.display())]
    UnknownFile {
        /// The file.
        path: PathBuf,
    },
    /// The directory contains no store files.
    #[error("{} contains no store files; name a node's --store-dir or a path inside it", path.display())]
    UnknownFolder {
        /// The directory.
        path: PathBuf,
    },
}

/// Renders a store directory, or any part of one: `wal`, `meta`, `streams`, a stream's directory or a single file.
///
/// # Errors
/// If there is nothing at `path` to show. Corruption is not an error: it is part of the text.
pub fn inspect(disk: &dyn Disk, path: &Path) -> Result<Dump, DumpError> {
    inspect_sections(disk, path).map(|(dump, _)| dump)
}

/// Like [`inspect`], and divides the text by file.
///
/// # Errors
/// As for [`inspect`].
pub fn inspect_sections(disk: &dyn Disk, path: &Path) -> Result<(Dump, Vec<Section>), DumpError> {
    let unreadable = |source| DumpError::Io { path: path.to_owned(), source };
    let mut page = Page::default();
    if disk.list(path).is_ok() {
        page.begin(".", None);
        directory(disk, path, "", &mut page);
        if page.files == 0 {
            return Err(DumpError::UnknownFolder { path: path.to_owned() });
        }
    } else {
        let Content { bytes, checkpoint } = read(disk, path).map_err(unreadable)?;
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let kind = Kind::of_name(&name).filter(|kind| *kind != Kind::Leftover);
        let kind = kind.or_else(|| Kind::of_bytes(&bytes)).or_else(|| Kind::of_name(&name));
        let kind = kind.ok_or_else(|| DumpError::UnknownFile { path: path.to_owned() })?;
        page.begin(&name, Some(bytes.len() as u64));
        page.line(&format!("{name} ({} bytes)", bytes.len()));
        file(disk, path, kind, Content { bytes, checkpoint }, &mut page);
    }
    let is_damaged = page.sections.iter().any(|section| section.is_damaged);
    Ok((Dump { text: page.text, is_damaged }, page.sections))
}

/// The kinds of files that a store has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Segment,
    Spare,
    Link,
    Block,
    /// A block that still has its temporary name.
    NewBlock,
    BlockIndex,
    BlockSummary,
    Checkpoint,
    HardState,
    Replica,
    FailureNote,
    Losses,
    Recoveries,
    Arrivals,
    Erased,
    Doubts,
    Mark,
    Installed,
    Lock,
    WalMark,
    WalOwner,
    /// A temporary file that was never renamed.
    Leftover,
}

impl Kind {
    fn of_name(name: &str) -> Option<Self> {
        match segment::parse_name(name) {
            Some(FileName::Live(_)) => return Some(Self::Segment),
            Some(FileName::Spare(_)) => return Some(Self::Spare),
            None if LinkId::of_file_name(name).is_some() => return Some(Self::Link),
            None if block_format::parse_name(name).is_some() => return Some(Self::Block),
            None if block_format::parse_temporary_name(name).is_some() => return Some(Self::NewBlock),
            None if block_format::parse_index_name(name).is_some() => return Some(Self::BlockIndex),
            None if Span::of_name(name).is_some() => return Some(Self::BlockSummary),
            None => {}
        }
        match name {
            CHECKPOINT_FILE => Some(Self::Checkpoint),
            HARD_STATE_FILE => Some(Self::HardState),
            LOCK_FILE => Some(Self::Lock),
            crate::wal_volume::MARK_FILE => Some(Self::WalMark),
            crate::wal_owner::FILE => Some(Self::WalOwner),
            FAILURE_NOTE_FILE => Some(Self::FailureNote),
            ARRIVALS_FILE => Some(Self::Arrivals),
            crate::recovery_file::FILE => Some(Self::Recoveries),
            crate::wal::erasure::FILE => Some(Self::Erased),
            crate::wal::doubts::FILE => Some(Self::Doubts),
            "snapshot" => Some(Self::Mark),
            "installed" => Some(Self::Installed),
            _ if name.ends_with(replica_file::SUFFIX) => Some(Self::Replica),
            _ if name.ends_with(loss_file::SUFFIX) => Some(Self::Losses),
            _ if name.ends_with(".replica.tmp") || name.ends_with(".losses.tmp") => Some(Self::Leftover),
            "checkpoint.tmp" | "hard-state.tmp" | "arrived.tmp" | "erased.tmp" | "doubts.tmp" | "recoveries.tmp"
            | "snapshot.new" | "wal-mark.tmp" | "owner.tmp" => Some(Self::Leftover),
            _ => None,
        }
    }

    /// Identifies a file by its first bytes, for when it was renamed.
    fn of_bytes(bytes: &[u8]) -> Option<Self> {
        let kinds: [(&[u8], Self); 15] = [
            (b"HWWALSEG", Self::Segment),
            (b"HWSBLOCK", Self::Block),
            (b"HWBI", Self::BlockIndex),
            (b"HWBS", Self::BlockSummary),
            (b"HWSTRCKP", Self::Checkpoint),
            (b"HWMETCKP", Self::Checkpoint),
            (b"headwater-hard-state ", Self::HardState),
            (b"headwater-replica ", Self::Replica),
            (b"headwater-losses ", Self::Losses),
            (b"headwater-recoveries ", Self::Recoveries),
            (b"headwater-arrived ", Self::Arrivals),
            (b"headwater-doubts ", Self::Doubts),
            (b"headwater-erased ", Self::Erased),
            (b"headwater-wal-owner ", Self::WalOwner),
            (b"HWSM", Self::Mark),
        ];
        kinds.iter().find(|(magic, _)| bytes.starts_with(magic)).map(|(_, kind)| *kind)
    }
}

/// Explains a directory that a snapshot transfer has left, judging by its name.
fn directory_note(name: &str) -> Option<&'static str> {
    let (stem, extension) = name.rsplit_once('.')?;
    let of_stream = !stem.is_empty() && stem.bytes().all(|byte| byte.is_ascii_digit());
    match extension {
        "incoming" if of_stream => Some("an interrupted snapshot transfer; the next one reuses its complete files"),
        "incoming" if stem == "meta" => Some("the last catalog snapshot received; the next one replaces it"),
        "replaced" if of_stream => {
            Some("the files that a snapshot replaces; restored at startup if the snapshot's are incomplete")
        }
        _ => None,
    }
}

/// The text so far.
#[derive(Debug, Default)]
struct Page {
    text: String,
    sections: Vec<Section>,
    /// The number of store files seen.
    files: usize,
    /// Whether the current directory is a snapshot's staging directory, where incomplete files are expected.
    unfinished: bool,
}

impl Page {
    fn begin(&mut self, path: &str, bytes: Option<u64>) {
        let text = self.text.len()..self.text.len();
        self.sections.push(Section { path: path.to_owned(), bytes, is_damaged: false, text });
    }

    fn section(&mut self) -> &mut Section {
        self.sections.last_mut().expect("a section begins before the first line")
    }

    fn line(&mut self, text: &str) {
        // Names come from users and file systems. They must neither control the terminal nor pose as other names.
        for c in text.chars() {
            if is_invisible(c) { self.text.extend(c.escape_default()) } else { self.text.push(c) }
        }
        self.text.push('\n');
        self.section().text.end = self.text.len();
    }

    /// Reports corruption, unless incomplete files are expected here.
    fn damage(&mut self, what: &str) {
        if self.unfinished {
            return self.line(&format!("  incomplete: {what}"));
        }
        self.section().is_damaged = true;
        self.line(&format!("  DAMAGED: {what}"));
    }
}

fn directory(disk: &dyn Disk, dir: &Path, prefix: &str, page: &mut Page) {
    let entries = match disk.list(dir) {
        Ok(entries) => entries,
        Err(error) => return page.damage(&format!("{prefix} cannot be listed: {error}")),
    };
    if entries.iter().any(|entry| segment::parse_name(&entry.name).is_some()) {
        log::summary(disk, dir, page);
    }
    for entry in entries {
        let path = dir.join(&entry.name);
        let name = if prefix.is_empty() { entry.name.clone() } else { format!("{prefix}/{}", entry.name) };
        page.begin(&name, (!entry.is_dir).then_some(entry.len));
        if crate::set_aside::is_part(&entry.name) {
            page.line(&name);
            page.line("  part of a corrupt store that was set aside; not read");
            continue;
        }
        if entry.is_dir {
            let (note, before) = (directory_note(&entry.name), page.unfinished);
            if let Some(note) = note {
                page.line(&format!("{name}/"));
                page.line(&format!("  {note}"));
                page.unfinished |= entry.name.ends_with(".incoming");
            }
            directory(disk, &path, &name, page);
            page.unfinished = before;
            continue;
        }
        page.line(&format!("{name} ({} bytes)", entry.len));
        let Some(kind) = Kind::of_name(&entry.name) else {
            page.line("  not a store file; not read");
            continue;
        };
        page.files += 1;
        match kind {
            // Their content is never used, and they may be large.
            Kind::Spare | Kind::Link | Kind::Installed | Kind::Lock | Kind::Leftover => {
                file(disk, &path, kind, Content::default(), page);
            }
            _ => match read(disk, &path) {
                Ok(content) => file(disk, &path, kind, content, page),
                Err(error) => page.damage(&format!("cannot be read: {error}")),
            },
        }
    }
}

/// A file's bytes and, for a block, the checkpoint that gives its valid length.
#[derive(Debug, Default)]
struct Content {
    bytes: Vec<u8>,
    /// Loaded before the block is read, because a running node may append to the block and then publish a newer
    /// checkpoint.
    checkpoint: Option<Checkpoint>,
}

fn read(disk: &dyn Disk, path: &Path) -> io::Result<Content> {
    let dir = path.parent().filter(|dir| dir.ends_with("blocks")).and_then(Path::parent);
    let checkpoint = dir.and_then(|dir| Checkpoint::load(disk, dir).ok()?);
    Ok(Content { bytes: read_file(disk, path)?, checkpoint })
}

fn file(disk: &dyn Disk, path: &Path, kind: Kind, content: Content, page: &mut Page) {
    let Content { bytes, checkpoint } = content;
    match kind {
        Kind::Segment => log::segment(&bytes, page),
        Kind::Block => files::block(path, checkpoint.as_ref(), bytes, page),
        Kind::NewBlock => files::new_block(path, bytes, page),
        Kind::BlockIndex => files::block_index(path, &bytes, page),
        Kind::BlockSummary => files::block_summary(&bytes, page),
        Kind::Checkpoint => checkpoint::checkpoint(disk, path, bytes, page),
        Kind::Replica => files::replica(path, &bytes, page),
        Kind::HardState => files::hard_state(path, &bytes, page),
        Kind::FailureNote => files::failure_note(&bytes, page),
        Kind::Losses => files::losses(path, &bytes, page),
        Kind::Recoveries => files::recoveries(path, &bytes, page),
        Kind::Arrivals => files::arrivals(path, &bytes, page),
        Kind::Erased => files::erased(path, &bytes, page),
        Kind::Doubts => files::doubts(path, &bytes, page),
        Kind::WalOwner => files::wal_owner(path, &bytes, page),
        Kind::Mark => files::mark(&bytes, page),
        Kind::Spare => page.line("  a recycled segment; not read"),
        Kind::Link => page.line("  a block for the payloads of sideloaded entries; the WAL summary checks them"),
        Kind::Installed => {
            page.line("  the state was installed from a peer's snapshot; the Raft log may end before it")
        }
        Kind::Lock => page.line("  locked while a process uses the store; holds nothing"),
        Kind::WalMark => page.line("  a counter that shows whether the store is as new as its WAL in --wal-dir"),
        Kind::Leftover => page.line("  a temporary file left by a crash; never read"),
    }
}

#[cfg(test)]
mod tests;
