//! Whether a schedule stays suspended for a Restore.
//!
//! A backup of a cluster that lacks its data would become the newest, and its retention would prune the backups that
//! have the data. So a failed Restore releases a schedule only on evidence that the cluster lacks nothing.

use headwater_crds::{ConditionType, Restore};
use serde::Deserialize;

use super::{Task, holds_schedules};
use crate::conditions::holding;
use crate::split_qualified;

/// A stream in the catalog, as `GET /v1/inventory` lists it.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct StoredStream {
    account: String,
    name: String,
    restore_id: Option<String>,
}

/// What a cluster holds.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct ClusterContents {
    /// Every stream.
    pub streams: Vec<StoredStream>,
    /// Whether any of them has a message.
    pub has_messages: bool,
    /// Kind and name of an object that waits for a Restore to bring back its stream.
    pub awaiting: Option<String>,
}

/// Why a schedule is suspended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Hold {
    /// The cause, and what to do.
    pub why: String,
    /// Whether only an administrator can end it.
    pub is_stalled: bool,
}

/// Whether the Restore will not run unless an administrator acts.
#[doc(hidden)]
pub fn is_stalled(restore: &Restore) -> bool {
    restore.status.as_ref().is_some_and(|status| holding(&status.conditions, ConditionType::Stalled).is_some())
}

/// The hold on a scheduled task. `contents` matters only for a stalled Restore, and is `None` if no node tells.
#[doc(hidden)]
pub fn schedule_hold(task: &Task<'_>, restores: &[Restore], contents: Option<&ClusterContents>) -> Option<Hold> {
    let holds = restores.iter().filter(|restore| holds_schedules(restore, task.cluster)).filter_map(|restore| {
        let name = restore.metadata.name.as_deref().unwrap_or_default();
        if !is_stalled(restore) {
            return Some(Hold {
                why: format!("suspended until Restore {name} succeeds or is deleted"),
                is_stalled: false,
            });
        }
        let why = format!(
            "suspended, because Restore {name} has failed and {}; fix what its status names and retry it, \
             or delete it to back up the cluster as it is, which can prune the backups that it needs",
            risk(task, restore, contents)?
        );
        Some(Hold { why, is_stalled: true })
    });
    holds.max_by_key(|hold| hold.is_stalled)
}

/// Why the cluster may lack what the Restore was to bring back.
fn risk(task: &Task<'_>, restore: &Restore, contents: Option<&ClusterContents>) -> Option<String> {
    let Some(ClusterContents { streams, has_messages, awaiting }) = contents else {
        return Some("the nodes do not list their streams".to_owned());
    };
    if streams.iter().any(|stream| stream.restore_id.is_some() && stream.restore_id == restore.metadata.uid) {
        return Some("may have restored only some streams".to_owned());
    }
    if !has_messages {
        return Some("the cluster has no messages".to_owned());
    }
    let is_absent = |name: &&String| streams.iter().all(|it| split_qualified(name) != (&*it.account, &*it.name));
    if let Some(name) = restore.spec.streams.iter().flatten().find(is_absent) {
        return Some(format!("stream {name} does not exist"));
    }
    let is_empty = |account: &&String| streams.iter().all(|stream| stream.account != **account);
    if let Some(account) = restore.spec.accounts.iter().flatten().find(is_empty) {
        return Some(format!("account {account} has no streams"));
    }
    if let Some(object) = awaiting {
        return Some(format!("{object} waits for it"));
    }
    let backed_up = usize::try_from(task.status.last_success.as_ref()?.streams?).ok()?;
    (streams.len() < backed_up).then(|| "the cluster has fewer streams than the last backup".to_owned())
}
