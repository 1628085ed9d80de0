//! API levels: what a request needs, what this server supports, and the metadata that says so.

use std::collections::BTreeMap;

use crate::api::backup::{META_RESTORE, META_RESTORED_FROM};
use crate::api::error::{self, ApiError};
use crate::api::stream_config::SETTING_KEYS;
use crate::headers::{HeaderBlock, name};
use crate::info::{API_LEVEL, REPORTED_VERSION};

/// Level that a stream's or consumer's configuration needs; stored.
pub const META_REQUIRED_LEVEL: &str = "_nats.req.level";
/// Level of the answering server; only in responses.
pub const META_LEVEL: &str = "_nats.level";
/// Version of the answering server; only in responses.
pub const META_VERSION: &str = "_nats.ver";
/// Keys that belong to the server and never count when configurations are compared.
pub const META_SERVER_PREFIX: &str = "_nats.";

/// Free-form key-value pairs of a stream or consumer.
pub type Metadata = BTreeMap<String, String>;

/// Whether a request's `Nats-Required-Api-Level`, if any, is within [`API_LEVEL`]. An unreadable one is not.
pub fn is_supported(headers: &[u8]) -> bool {
    let Some(required) = HeaderBlock(headers).get(name::REQUIRED_API_LEVEL) else {
        return true;
    };
    match std::str::from_utf8(required) {
        Ok("") => true,
        Ok(text) => text.parse::<i64>().is_ok_and(|required| required <= i64::from(API_LEVEL)),
        Err(_) => false,
    }
}

/// The same, as an API error.
///
/// # Errors
/// `10185 JetStream minimum api level required`.
pub fn check(headers: &[u8]) -> Result<(), ApiError> {
    if is_supported(headers) { Ok(()) } else { Err(error::REQUIRED_API_LEVEL) }
}

/// Records the level a configuration needs and drops the response-only keys, for storing.
pub fn stamp_stored(metadata: &mut Metadata, required: u32) {
    metadata.remove(META_LEVEL);
    metadata.remove(META_VERSION);
    metadata.insert(META_REQUIRED_LEVEL.to_owned(), required.to_string());
}

/// Adds the response-only keys, for showing.
pub fn stamp_response(metadata: &mut Metadata) {
    metadata.insert(META_LEVEL.to_owned(), API_LEVEL.to_string());
    metadata.insert(META_VERSION.to_owned(), REPORTED_VERSION.to_owned());
}

/// The pairs that users set.
pub fn user_entries(metadata: &Metadata) -> impl Iterator<Item = (&str, &str)> {
    metadata
        .iter()
        .filter(|(key, _)| !key.starts_with(META_SERVER_PREFIX))
        .map(|(key, value)| (key.as_str(), value.as_str()))
}

/// Bytes of the keys and values, without those that the server adds: a configuration at the limit must still be valid
/// when it comes back in an update or a restore.
pub(crate) fn size(metadata: &Metadata) -> usize {
    let is_added = |key: &str, value: &str| {
        [META_REQUIRED_LEVEL, META_LEVEL, META_VERSION].contains(&key)
            || SETTING_KEYS.contains(&key)
            || ([META_RESTORE, META_RESTORED_FROM].contains(&key) && value.len() <= RESTORE_VALUE_BYTES_MAX)
    };
    metadata.iter().filter(|(key, value)| !is_added(key, value)).map(|(key, value)| key.len() + value.len()).sum()
}

/// Enough for a backup's id and its time. Clients can set these keys too.
const RESTORE_VALUE_BYTES_MAX: usize = 256;
/// Most bytes of metadata.
pub(crate) const METADATA_BYTES_MAX: usize = 128 * 1024;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::headers::HeaderBuilder;

    #[test]
    fn what_a_restore_adds_does_not_count_toward_the_limit() {
        let with =
            |value: &str| Metadata::from([META_RESTORE, META_RESTORED_FROM].map(|key| (key.into(), value.into())));
        assert_eq!(size(&with("nightly 2026-01-01T00:00:00Z")), 0);
        assert!(size(&with(&"x".repeat(1000))) > 2000);
    }

    #[test]
    fn levels_up_to_ours_pass() {
        let with = |value: &str| {
            let mut builder = HeaderBuilder::new();
            builder.add(name::REQUIRED_API_LEVEL, value);
            check(&builder.finish())
        };
        assert_eq!(check(b""), Ok(()));
        for level in ["0", "3", "4", "5", "", "-1"] {
            assert_eq!(with(level), Ok(()), "{level}");
        }
        for level in ["6", "9", "x", "1.5"] {
            assert_eq!(with(level), Err(error::REQUIRED_API_LEVEL), "{level}");
        }
    }
}
