//! Checks a stream's configuration against the limits of its account.

use headwater_core::catalog::{Catalog, StreamKey};
use headwater_credentials::auth_file::AccountLimits;
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::api::stream_config::{Storage, StreamConfig};

/// Whether the account has limits that its streams share, so that two streams must not be checked concurrently.
pub(super) fn are_shared(limits: &AccountLimits) -> bool {
    limits.max_streams.or(limits.max_storage).or(limits.max_memory).is_some()
}

/// `current` is `None` for a new stream. An update that reserves no more than before passes even above a limit.
pub(super) fn check(
    catalog: &Catalog,
    key: &StreamKey,
    limits: &AccountLimits,
    current: Option<&StreamConfig>,
    next: &StreamConfig,
) -> Result<(), ApiError> {
    let others = || catalog.streams_of(&key.account).filter(|entry| entry.key != *key);
    if current.is_none() && limits.max_streams.is_some_and(|max| others().count() as u64 >= max) {
        return Err(error::MAXIMUM_STREAMS_LIMIT);
    }
    let in_memory = next.storage == Storage::Memory;
    let Some(limit) = limits.max_bytes(in_memory) else { return Ok(()) };
    let wanted = reservation(next.max_bytes, next.num_replicas);
    if current.is_some_and(|current| wanted <= reservation(current.max_bytes, current.num_replicas)) {
        return Ok(());
    }
    // A stream without `max_bytes` needs at least one byte of the limit.
    let mut reserved = wanted.max(1);
    for entry in others() {
        let other = &catalog.config_in(entry)?.api;
        if other.storage == next.storage {
            reserved = reserved.saturating_add(reservation(other.max_bytes, other.num_replicas));
        }
    }
    match reserved > limit {
        true if in_memory => Err(error::MEMORY_RESOURCES_EXCEEDED),
        true => Err(error::STORAGE_RESOURCES_EXCEEDED),
        false => Ok(()),
    }
}

fn reservation(max_bytes: i64, replicas: i64) -> u64 {
    u64::try_from(max_bytes).unwrap_or(0).saturating_mul(replicas.max(1).unsigned_abs())
}
