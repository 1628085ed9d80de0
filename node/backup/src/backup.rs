//! A stored backup, which is complete or partial.

use std::collections::BTreeSet;
use std::sync::Arc;

use headwater_protocol::count::counted;
use serde::{Deserialize, Serialize};

use crate::{Error, Reason, Result, StreamName, Summary};

/// How many streams an error message names.
const NAMED_MAX: usize = 5;

#[derive(Debug)]
#[non_exhaustive]
pub struct Backup {
    pub summary: Summary,
    /// Empty if the backup is complete.
    pub missing: Vec<Missing>,
    /// The dead letters that its streams hold. The summary does not count them.
    #[doc(hidden)]
    pub dead_letters_held: u64,
    /// The id that the command asked for, which all attempts of a run share.
    pub(crate) run: String,
    pub(crate) streams: Arc<BTreeSet<StreamName>>,
}

/// A selected stream that could not be copied, and why.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Missing {
    pub stream: StreamName,
    pub reason: Reason,
    pub message: String,
}

impl Backup {
    #[doc(hidden)]
    pub fn is_partial(&self) -> bool {
        !self.missing.is_empty()
    }

    /// Fails if the backup is partial.
    #[doc(hidden)]
    pub fn require_complete(&self) -> Result<()> {
        let lacks = counted(self.missing.len(), "stream");
        failure(&self.missing).map_or(Ok(()), |error| {
            Err(error.about(format_args!("backup {} is partial, without {lacks}", self.summary.id)))
        })
    }

    pub(crate) fn has(&self, cluster: &str, stream: &StreamName) -> bool {
        self.summary.cluster == cluster && self.streams.contains(stream)
    }
}

/// One error for all missing streams. It is transient if a retry may copy any of them.
pub(crate) fn failure(missing: &[Missing]) -> Option<Error> {
    let Missing { stream, reason, message } = missing.iter().min_by_key(|each| !each.reason.is_transient())?;
    let all =
        if missing.len() > 1 { format!("{}; ", names(missing.iter().map(|each| &each.stream))) } else { String::new() };
    Some(reason.error(format_args!("{all}stream {stream}: {message}")))
}

pub(crate) fn names<'a>(streams: impl ExactSizeIterator<Item = &'a StreamName>) -> String {
    let count = streams.len();
    let named: Vec<_> = streams.take(NAMED_MAX).map(StreamName::to_string).collect();
    match count - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}
