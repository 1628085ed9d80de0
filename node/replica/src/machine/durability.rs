//! The durability mode that a replica acknowledges by, and its part in changing that mode.

use headwater_core::durability::{Durability, FlushMode, SyncMode};
use headwater_core::frame::FrameKind;
use headwater_core::ids::{Generation, LogIndex};
use headwater_core::replica::ack_gate::Need;
use headwater_core::replica::is_stricter;

use super::{Effect, Effects, Log, Machine};

/// A weak mode is recorded on disk before it is used. Otherwise a loss could go unnoticed after a crash.
pub(super) struct WeakModes {
    /// The weakest mode that the replica's file and the node's hard state are known to show in this boot.
    recorded: SyncMode,
    requested: SyncMode,
}

impl WeakModes {
    pub(super) const NONE: Self = Self { recorded: SyncMode::Always, requested: SyncMode::Always };
}

impl Machine {
    /// What `mode` comes to for this kind of stream.
    pub(crate) fn effective(&self, mode: Durability) -> Durability {
        mode.effective(self.log.has_peers(), self.state.settings().storage).durability
    }

    fn configured_mode(&self) -> Durability {
        self.effective(self.state.durability().effective(self.spec.raft_id))
    }

    /// The configured mode, or `always` until that is recorded.
    pub(super) fn acting_mode(&self) -> Durability {
        let mode = self.configured_mode();
        if mode.sync <= self.weak_modes.recorded {
            mode
        } else {
            Durability { sync: SyncMode::Always, interval_ms: 0, ..mode }
        }
    }

    pub(super) fn need(&self, kind: FrameKind) -> Need {
        self.log.need(self.state.settings().storage, self.acting_mode(), kind)
    }

    /// Must follow everything that can change the configuration or the durability mode.
    pub(crate) fn adopt_settings(&mut self, fx: &mut Effects) {
        let wanted = self.configured_mode().sync;
        if wanted > self.weak_modes.requested {
            self.weak_modes.requested = wanted;
            fx.push(Effect::RecordWeakMode(wanted));
        }
        fx.push(Effect::SetLogMode(self.acting_mode()));
        let config: serde_json::Value = serde_json::from_str(self.state.config_json()).unwrap_or_default();
        self.allows_direct = config["allow_direct"] == true;
    }

    pub(crate) fn weak_mode_recorded(&mut self, mode: SyncMode, fx: &mut Effects) {
        if !self.lifecycle.has_ended() {
            self.weak_modes.recorded = self.weak_modes.recorded.max(mode);
            self.adopt_settings(fx);
            self.open_gate(fx);
        }
    }

    /// The generation of a granted change, once everything before its barrier is as durable as the new mode requires.
    /// Requests the checkpoint that this waits for.
    pub(crate) fn poll_drained(&mut self, wal_synced: impl FnOnce() -> Option<LogIndex>) -> Option<Generation> {
        let change = self.state.durability();
        let own = change.replicas().get(&self.spec.raft_id)?;
        let (generation, from, to, barrier) = (change.generation(), own.effective, change.desired(), change.barrier());
        if own.granted != Some(generation) {
            let has_moved = from == to && own.generation == generation;
            if has_moved && to.flush == FlushMode::Sync && self.log.has_peers() {
                // A relaxation completes with its grant, but the planner still waits to see this replica pass the barrier.
                self.flush.require_persisted(barrier);
            }
            return None;
        }
        if !is_stricter(to, from) {
            return Some(generation);
        }
        let is_drained = self.flush.require_persisted(barrier)
            && match self.log {
                Log::Raft(_) => wal_synced() >= Some(barrier),
                Log::Local(_) => true,
            };
        is_drained.then_some(generation)
    }
}
