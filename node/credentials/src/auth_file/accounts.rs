//! The `[accounts.NAME]` tables.

use serde::Deserialize;
use toml::{Spanned, Value};

use super::errors::Problem;

/// The account of users that name none.
pub const GLOBAL_ACCOUNT: &str = "$G";
/// The account that monitors and manages the cluster.
pub const SYSTEM_ACCOUNT: &str = "$SYS";

/// What an account may use in the whole cluster. `None` is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AccountLimits {
    /// The JetStream API rejects its requests.
    pub lacks_jetstream: bool,
    /// Client connections.
    pub max_connections: Option<u64>,
    /// Bytes in file streams, counting every replica.
    pub max_storage: Option<u64>,
    /// Bytes in memory streams, counting every replica.
    pub max_memory: Option<u64>,
    /// Streams.
    pub max_streams: Option<u64>,
    /// Consumers of each stream.
    pub max_consumers: Option<u64>,
}

impl AccountLimits {
    /// The limits of an account without a table.
    pub fn of(account: &str) -> Self {
        Self { lacks_jetstream: account == SYSTEM_ACCOUNT, ..Self::default() }
    }

    /// The limit on memory streams, or that on file streams.
    pub fn max_bytes(&self, in_memory: bool) -> Option<u64> {
        if in_memory { self.max_memory } else { self.max_storage }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an [accounts.NAME] table")]
pub(super) struct Entry {
    jetstream: Option<bool>,
    max_connections: Option<Spanned<Value>>,
    max_storage: Option<Spanned<Value>>,
    max_memory: Option<Spanned<Value>>,
    max_streams: Option<Spanned<Value>>,
    max_consumers: Option<Spanned<Value>>,
}

impl Entry {
    pub(super) fn validate(self, name: &Spanned<String>) -> Result<AccountLimits, Problem> {
        let is_system = name.get_ref() == SYSTEM_ACCOUNT;
        if is_system && self.jetstream == Some(true) {
            return Err(Problem::at(name.span(), "accounts: $SYS cannot have JetStream"));
        }
        let limits = AccountLimits {
            lacks_jetstream: is_system || self.jetstream == Some(false),
            max_connections: count("max_connections", self.max_connections)?,
            max_storage: size("max_storage", self.max_storage)?,
            max_memory: size("max_memory", self.max_memory)?,
            max_streams: count("max_streams", self.max_streams)?,
            max_consumers: count("max_consumers", self.max_consumers)?,
        };
        let for_streams = [limits.max_storage, limits.max_memory, limits.max_streams, limits.max_consumers];
        if limits.lacks_jetstream && for_streams.iter().any(Option::is_some) {
            return Err(Problem::at(name.span(), "accounts: an account without JetStream takes only max_connections"));
        }
        Ok(limits)
    }
}

/// SDKs read counts as 32-bit integers. In nats-server, 0 means no limit for some and nothing allowed for others.
fn count(key: &str, given: Option<Spanned<Value>>) -> Result<Option<u64>, Problem> {
    let Some(given) = given else { return Ok(None) };
    let count = given.get_ref().as_integer().filter(|n| (1..=i64::from(i32::MAX)).contains(n));
    let why = || format!("{key}: use a number from 1 to {}, or omit it for no limit", i32::MAX);
    count.map(|n| Some(n.unsigned_abs())).ok_or_else(|| Problem::at(given.span(), why()))
}

fn size(key: &str, given: Option<Spanned<Value>>) -> Result<Option<u64>, Problem> {
    let Some(given) = given else { return Ok(None) };
    let bytes = match given.get_ref() {
        Value::Integer(bytes) => u64::try_from(*bytes).ok(),
        Value::String(text) => headwater_protocol::size::parse(text).filter(|bytes| i64::try_from(*bytes).is_ok()),
        _ => None,
    };
    let why = || format!("{key}: use a number of bytes or a size like \"512MiB\", or omit it for no limit");
    bytes.map(Some).ok_or_else(|| Problem::at(given.span(), why()))
}

/// Whether an account can have this name. It becomes a token of subjects and a segment of URLs.
pub fn is_account_name(name: &str) -> bool {
    let is_plain =
        (1..=64).contains(&name.len()) && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b));
    is_plain || name == GLOBAL_ACCOUNT || name == SYSTEM_ACCOUNT
}

pub(super) fn name(name: Spanned<String>) -> Result<String, Problem> {
    if !is_account_name(name.get_ref()) {
        return Err(Problem::at(name.span(), "account: use 1 to 64 letters, digits, '-' or '_', or $G or $SYS"));
    }
    Ok(name.into_inner())
}
