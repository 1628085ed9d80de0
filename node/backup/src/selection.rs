//! Which streams a command applies to.

use std::fmt;
use std::str::FromStr;

use headwater_core::ids::GLOBAL_ACCOUNT;
use headwater_protocol::subject::is_valid_name;
use serde::{Deserialize, Serialize};

use crate::{Reason, Result};

/// Written `ACCOUNT/NAME`, or `NAME` in the global account.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StreamName {
    pub account: String,
    pub name: String,
}

impl StreamName {
    pub(crate) fn new(account: &str, name: &str) -> Self {
        Self { account: account.to_owned(), name: name.to_owned() }
    }
}

impl FromStr for StreamName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (account, name) = text.split_once('/').unwrap_or((GLOBAL_ACCOUNT, text));
        let is_valid = is_valid_name(account) && is_valid_name(name);
        is_valid.then(|| Self::new(account, name)).ok_or("expected NAME or ACCOUNT/NAME")
    }
}

impl fmt::Display for StreamName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.account != GLOBAL_ACCOUNT {
            write!(f, "{}/", self.account.escape_debug())?;
        }
        self.name.escape_debug().fmt(f)
    }
}

/// The named streams and all streams of the named accounts; everything if both lists are empty.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Selection {
    pub streams: Vec<StreamName>,
    pub accounts: Vec<String>,
    pub excluded: Vec<StreamName>,
}

impl Selection {
    /// An exclusion that matches nothing is only a warning, because scheduled backups must continue after an excluded
    /// stream is deleted.
    pub(crate) fn warn_of_unknown_exclusions(&self, exists: impl Fn(&StreamName) -> bool) {
        for name in self.excluded.iter().filter(|name| !exists(name)) {
            tracing::warn!("--exclude {name} matches no stream");
        }
    }

    /// Fails if a name matches nothing in `place`, or if nothing is selected.
    pub(crate) fn pick<T>(&self, mut all: Vec<T>, name: fn(&T) -> &StreamName, place: &str) -> Result<Vec<T>> {
        all.retain(|item| !self.excluded.contains(name(item)));
        let names = || all.iter().map(name);
        let missing = if let Some(stream) = self.streams.iter().find(|stream| names().all(|it| it != *stream)) {
            let namesake = names().find(|it| it.name == stream.name);
            format!("stream {stream}{}", namesake.map(|it| format!(", but it has {it}")).unwrap_or_default())
        } else if let Some(account) = self.accounts.iter().find(|account| names().all(|it| it.account != **account)) {
            format!("stream in account {account}")
        } else if all.is_empty() {
            "streams".to_owned()
        } else {
            if !self.streams.is_empty() || !self.accounts.is_empty() {
                all.retain(|item| self.streams.contains(name(item)) || self.accounts.contains(&name(item).account));
            }
            return Ok(all);
        };
        Err(Reason::NotFound.error(format_args!("{place} has no {missing}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_stream_is_reported_with_its_namesake_in_another_account() {
        let error = |name| {
            let selection =
                Selection { streams: vec![StreamName::new("$G", name)], accounts: vec![], excluded: vec![] };
            selection.pick(vec![StreamName::new("SHOP", "A")], |it| it, "the cluster").unwrap_err().message
        };
        assert_eq!(error("A"), "the cluster has no stream A, but it has SHOP/A");
        assert_eq!(error("B"), "the cluster has no stream B");
    }
}
