//! Stream configurations in each durability setting.

use headwater_core::durability::{ALLOW_ASYNC_FLUSH_KEY, FlushMode, SYNC_INTERVAL_KEY, SYNC_MODE_KEY, SyncMode};
use headwater_protocol::api::in_memory::KEY as IN_MEMORY_KEY;
use headwater_protocol::api::stream_config::{Storage, StreamConfig};

use crate::machine::SYNC_INTERVAL_MS;

pub(crate) type Mode = (SyncMode, FlushMode);

pub(crate) const ALWAYS: Mode = (SyncMode::Always, FlushMode::Async);
pub(crate) const INTERVAL: Mode = (SyncMode::Interval, FlushMode::Async);
pub(crate) const NO_WAIT: Mode = (SyncMode::NoWait, FlushMode::Async);
/// Every setting that acts differently.
pub(crate) const MODES: [Mode; 5] =
    [ALWAYS, (SyncMode::Always, FlushMode::Sync), INTERVAL, (SyncMode::Interval, FlushMode::Sync), NO_WAIT];

pub(crate) fn config(mode: Mode) -> StreamConfig {
    let mut config = StreamConfig { duplicate_window: 3_600_000_000_000, ..StreamConfig::default() };
    set_mode(&mut config, mode);
    config
}

/// A stream that lives in memory. Its sync mode has no effect.
pub(crate) fn in_memory(mode: Mode) -> StreamConfig {
    let mut config = StreamConfig { storage: Storage::Memory, ..config(mode) };
    config.metadata.insert(IN_MEMORY_KEY.into(), "true".into());
    config
}

pub(crate) fn set_mode(config: &mut StreamConfig, (sync, flush): Mode) {
    config.metadata.retain(|key, _| key == IN_MEMORY_KEY);
    config.metadata.insert(SYNC_MODE_KEY.into(), sync.to_string());
    config.metadata.insert(ALLOW_ASYNC_FLUSH_KEY.into(), (flush == FlushMode::Async).to_string());
    if sync == SyncMode::Interval {
        config.metadata.insert(SYNC_INTERVAL_KEY.into(), format!("{SYNC_INTERVAL_MS}ms"));
    }
}

pub(crate) fn set_max_age(config: &mut StreamConfig, ms: i64) {
    (config.max_age, config.duplicate_window) = (ms * 1_000_000, ms * 1_000_000);
}
