//! Blocking work on a replica's files. None of it runs during a turn.

pub(crate) mod at_stake;
pub(crate) mod claim;
pub(crate) mod export;
pub mod folders;
pub(crate) mod load;
pub mod log_check;
pub(crate) mod outgoing;
mod regroup;
pub(crate) mod snapshot;
pub(crate) mod stale_mode;

use std::io;
use std::path::PathBuf;

use headwater_core::ids::LogIndex;

use self::at_stake::AtStake;
use crate::panics::Panic;
use crate::ports::PortError;

/// Why a replica's files could not be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("the stream was closed")]
    Cancelled,
    #[error(transparent)]
    FormatLevel(PortError),
    #[error(transparent)]
    Panic(#[from] Panic),
    #[error(transparent)]
    File(#[from] headwater_storage::FileError),
    #[error(
        "{cause}; the stream opens when the device can read it again, or when the error has lasted a minute and you \
         have accepted the loss of {at_stake}"
    )]
    Unreadable { cause: headwater_storage::FileError, at_stake: AtStake },
    #[error("the checkpoint of {0} does not parse: {1}")]
    Image(String, String),
    #[error("the blocks of {stream} hold {what} {found}, its checkpoint says {expected}")]
    Blocks { stream: String, what: &'static str, expected: u64, found: u64 },
    #[error("replaying {stream} failed at operation {index}: message {seq} cannot be read")]
    Replay { stream: String, index: LogIndex, seq: headwater_core::ids::StreamSeq },
    #[error("the membership in the checkpoint of {0} does not parse")]
    Members(String),
    #[error(
        "{path} is gone, and with it the R1 stream {stream}: restore the directory, or delete the stream", path = .dir.display()
    )]
    Gone { stream: String, dir: PathBuf },
    #[error("{} cannot be used: {}", .0.display(), .1)]
    Directory(PathBuf, io::Error),
    #[error("the Raft log of {0} could not be cleared: {1}")]
    Log(String, io::Error),
    #[error("the Raft log and the checkpoint of {0} could not be moved to its new group: {1}")]
    Regroup(String, io::Error),
    #[error("{0} was to be recovered from this node's replica, which is missing: restore the data directory")]
    NotTheSource(String),
    #[error("an interrupted snapshot install of {0} could not be cleaned up: {1}")]
    InterruptedInstall(String, io::Error),
}

impl OpenError {
    /// Whether only a peer's copy can help.
    pub(crate) fn is_corruption(&self) -> bool {
        match self {
            OpenError::File(error) => matches!(error, headwater_storage::FileError::Damaged { .. }),
            OpenError::Image(..) | OpenError::Blocks { .. } | OpenError::Replay { .. } | OpenError::Members(_) => true,
            OpenError::Cancelled
            | OpenError::FormatLevel(_)
            | OpenError::Panic(_)
            | OpenError::Unreadable { .. }
            | OpenError::Gone { .. }
            | OpenError::Directory(..)
            | OpenError::Log(..)
            | OpenError::Regroup(..)
            | OpenError::NotTheSource(_)
            | OpenError::InterruptedInstall(..) => false,
        }
    }
}
