//! Stream names with their account, for lists that mix accounts.

use crate::wire::GroupReport;

/// `ACCOUNT/NAME`, or `NAME` in the global account. Neither name can contain a slash.
pub fn qualified_name(account: &str, stream: &str) -> String {
    if account == "$G" || stream.is_empty() { stream.to_owned() } else { format!("{account}/{stream}") }
}

impl GroupReport {
    /// Its stream's [`qualified_name`]. Empty for the catalog.
    pub fn qualified_name(&self) -> String {
        qualified_name(&self.account, &self.stream)
    }
}
