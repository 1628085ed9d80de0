//! A stream's durability setting, and how two settings compare.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Storage, SyncMode, config};

/// A durability setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Durability {
    /// When a publish is acknowledged.
    pub sync_mode: SyncMode,
    /// Time between syncs, with `interval` only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sync_interval_ms: Option<u64>,
    /// Whether the store may lag behind the log.
    pub allow_async_flush: bool,
}

impl Durability {
    /// The setting in a JetStream configuration's metadata; absent keys mean the defaults.
    pub fn from_config(config: &Value) -> Self {
        let sync_mode = config::sync_mode(config);
        Self {
            sync_mode,
            sync_interval_ms: match sync_mode {
                SyncMode::Interval => config::sync_interval_ms(config),
                SyncMode::Always | SyncMode::NoWait => None,
            },
            allow_async_flush: config::allow_async_flush(config),
        }
    }

    /// The setting that a stream with this configuration moves to from the one in its log. Releases up to 0.2.0 moved
    /// some streams with the async persist mode to `always`. They stay there, so that an upgrade weakens nothing.
    #[doc(hidden)]
    pub fn target(config: &Value, logged: Self) -> Self {
        let configured = Self::from_config(config);
        let stays = logged.sync_mode == SyncMode::Always && config::has_implied_sync_mode(config);
        if stays { Self { sync_mode: SyncMode::Always, ..configured } } else { configured }
    }

    /// The effective setting on a stream with that storage and replica count.
    ///
    /// Settings that differ only where they have no effect have the same effective setting.
    #[must_use]
    pub fn acting(self, storage: Storage, replicas: usize) -> Self {
        let allow_async_flush = if storage == Storage::Memory || replicas <= 1 {
            false
        } else {
            self.allow_async_flush || self.sync_mode == SyncMode::NoWait
        };
        let sync_interval_ms = match self.sync_mode {
            SyncMode::Interval => self.sync_interval_ms,
            SyncMode::Always | SyncMode::NoWait => None,
        };
        Self { sync_mode: self.sync_mode, sync_interval_ms, allow_async_flush }
    }

    /// Rank per promise; smaller is stronger.
    fn ranks(self) -> (u8, u64, u8) {
        let mode = match self.sync_mode {
            SyncMode::Always => 0,
            SyncMode::Interval => 1,
            SyncMode::NoWait => 2,
        };
        (mode, self.sync_interval_ms.unwrap_or(0), u8::from(self.allow_async_flush))
    }

    /// Whether moving from `self` to `to` strengthens any promise, so that a replica must drain
    /// before the new setting holds there. A pure relaxation holds at once.
    pub fn tightens_to(self, to: Self) -> bool {
        let (mode, interval, flush) = self.ranks();
        let (to_mode, to_interval, to_flush) = to.ranks();
        to_mode < mode || to_flush < flush || (to_mode == mode && to_interval < interval)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn durability(sync_mode: SyncMode, ms: Option<u64>, allow_async_flush: bool) -> Durability {
        Durability { sync_mode, sync_interval_ms: ms, allow_async_flush }
    }

    #[test]
    fn any_strengthening_is_a_tightening() {
        let strict = durability(SyncMode::Always, None, false);
        let fast = durability(SyncMode::Always, None, true);
        let slow = durability(SyncMode::Interval, Some(1_000), false);
        let quick = durability(SyncMode::Interval, Some(100), false);
        let loose = durability(SyncMode::NoWait, None, true);
        for (from, to, tightens) in [
            (strict, fast, false),
            (fast, strict, true),
            (slow, quick, true),
            (quick, slow, false),
            (strict, loose, false),
            (loose, slow, true),
            (fast, slow, true),
            (strict, strict, false),
            (strict, slow, false),
        ] {
            assert_eq!(from.tightens_to(to), tightens, "{from} to {to}");
        }
    }

    #[test]
    fn a_setting_without_effect_equals_its_opposite() {
        let (yes, no) = (durability(SyncMode::Always, None, true), durability(SyncMode::Always, None, false));
        assert_eq!(yes.acting(Storage::File, 1), no.acting(Storage::File, 1));
        assert_eq!(yes.acting(Storage::Memory, 3), no.acting(Storage::Memory, 3));
        assert_ne!(yes.acting(Storage::File, 3), no.acting(Storage::File, 3));
    }
}
