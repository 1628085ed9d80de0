//! The durability mode in which a replica acknowledges entries, and the replica's part in changing that mode.
//!
//! A change is rolled out one replica at a time, through the log. The leader logs the desired mode, whose entry is the
//! *barrier*, and later a *grant* for each replica. A replica that is granted a stricter mode uses it at once, and then
//! *drains*: it persists everything up to the barrier and records the mode in its *member file*. Only then is its
//! change complete.
//!
//! After a crash, the mode in that file tells whether the replica may have lost acknowledged entries. So a *weak* mode,
//! which acknowledges before fsync, is used only after the file shows it, and stays in the file until everything that
//! was acknowledged in it is persisted (I-15).

use headwater_core::durability::{Durability, FlushMode, SYNC_INTERVAL_MS_MAX, SyncMode};
use headwater_core::frame::FrameKind;
use headwater_core::ids::{Generation, LogIndex};
use headwater_core::recovery::Phase;
use headwater_core::replica::ack_gate::Need;
use headwater_core::replica::is_stricter;
use headwater_core::replica::weakest_mode::{Tightening, WeakestMode};
use headwater_protocol::api::{linearizable_reads, replay_limit};
use headwater_protocol::copy::{DEFERS_EXPIRY_KEY, IMPORT_API};

use super::{Effect, Effects, Log, Machine};

impl Machine {
    /// `mode` as it acts on this stream. For example, an R1 stream has no log to flush behind, so its flush mode is
    /// `Sync`.
    pub(crate) fn effective(&self, mode: Durability) -> Durability {
        mode.effective(self.log.has_peers(), self.state.settings().storage).durability
    }

    /// The mode that the log assigns to this replica. A stricter mode applies from its grant on, so that nothing is
    /// acknowledged weakly while the replica drains.
    fn configured_mode(&self) -> Durability {
        let (change, own) = (self.state.durability(), self.spec.raft_id);
        let is_granted = change.replicas().get(&own).is_some_and(|own| own.granted.is_some());
        self.effective(if is_granted { change.desired() } else { change.effective(own) })
    }

    /// The mode that holds for everything this replica has acknowledged, and that a restart would assume.
    pub(crate) fn promised_mode(&self) -> Durability {
        let mode = self.state.durability().effective(self.spec.raft_id);
        self.effective(match self.weakest_mode.lagging().filter(|in_file| *in_file > mode.sync) {
            None => mode,
            // The member file does not record the interval, so assume the longest.
            Some(sync @ SyncMode::Interval) => Durability { sync, interval_ms: SYNC_INTERVAL_MS_MAX, ..mode },
            Some(sync) => Durability { sync, interval_ms: 0, ..mode },
        })
    }

    /// The mode in use: the configured one, but with sync mode `always` until a weak one is recorded in the member
    /// file. An in-memory replica has nothing to wait for, and is replaced after any stop.
    pub(super) fn acting_mode(&self) -> Durability {
        let mode = self.configured_mode();
        if self.is_in_memory {
            Durability { sync: SyncMode::NoWait, interval_ms: 0, ..mode }
        } else if self.weakest_mode.allows(mode.sync) {
            mode
        } else {
            Durability { sync: SyncMode::Always, interval_ms: 0, ..mode }
        }
    }

    /// How durable the store must have made an entry of this kind before it is answered.
    pub(super) fn need(&self, kind: FrameKind) -> Need {
        self.log.need(self.state.settings().storage, self.acting_mode(), kind)
    }

    /// The first turn. The member file shows `in_file` as its weakest mode.
    pub(crate) fn start(&mut self, in_file: SyncMode, fx: &mut Effects) {
        self.weakest_mode = WeakestMode::new(in_file);
        self.adopt_settings(fx);
    }

    /// Must follow everything that can change the configuration or the durability mode.
    pub(super) fn adopt_settings(&mut self, fx: &mut Effects) {
        let wanted = self.configured_mode().sync;
        if self.weakest_mode.want(wanted) {
            fx.push(Effect::RecordWeakMode(wanted));
        }
        fx.push(Effect::SetLogMode(self.acting_mode()));
        let config: serde_json::Value = serde_json::from_str(self.state.config_json()).unwrap_or_default();
        self.allows_direct = config["allow_direct"] == true;
        self.defers_expiry =
            config["mirror"]["external"]["api"] == IMPORT_API && config["metadata"][DEFERS_EXPIRY_KEY].is_string();
        self.reads.is_linearizable = config["metadata"][linearizable_reads::KEY] == linearizable_reads::ON;
        self.flush.max_replay_bytes = config["metadata"][replay_limit::KEY].as_str().and_then(replay_limit::parse);
    }

    /// The write that records `mode` has ended, and the member file shows `in_file`.
    pub(crate) fn mode_recorded(&mut self, mode: SyncMode, in_file: SyncMode, fx: &mut Effects) {
        if !self.lifecycle.has_ended() {
            self.weakest_mode.written(mode, in_file);
            self.adopt_settings(fx);
            self.open_gate(fx);
        }
    }

    /// Works towards recording a stricter mode: first persists every entry that the log held when that mode took
    /// effect, and then has the member file written. Must run on the stream's thread, between two appends to the log.
    ///
    /// The checkpoint that this waits for also covers the entry that made the mode stricter, so a replay does not
    /// return to the weaker one.
    pub(crate) fn tick_weakest_mode(&mut self, wal_end: impl FnOnce() -> Option<LogIndex>, fx: &mut Effects) {
        // Until a possible loss is resolved and saved, the weak mode stays in the file, so that the next start detects
        // the loss again.
        let has_unsettled_loss =
            self.health.has_unsaved_losses || matches!(self.health.phase.phase(), Phase::Quarantined { .. });
        if self.weakest_mode.lagging().is_none() || has_unsettled_loss || self.lifecycle.has_ended() {
            return;
        }
        let applied = self.applied();
        let log_end = self.log.raft().and_then(|_| wal_end()).unwrap_or_default().max(applied);
        match self.weakest_mode.tighten(log_end, self.flush.persisted()) {
            Tightening::Persist(index) if index <= applied => {
                self.flush.require_persisted(index);
            }
            Tightening::Persist(_) | Tightening::Wait => {}
            Tightening::Write(mode) => fx.push(Effect::RecordStricterMode(mode)),
        }
    }

    /// The generation (the version) of a granted change, once this replica has drained: everything up to the barrier is
    /// as durable as the new mode requires, and the member file shows that mode. Requests the checkpoint that this
    /// waits for.
    pub(crate) fn poll_drained(&mut self, wal_synced: impl FnOnce() -> Option<LogIndex>) -> Option<Generation> {
        let change = self.state.durability();
        let own = change.replicas().get(&self.spec.raft_id)?;
        let (generation, from, to, barrier) = (change.generation(), own.effective, change.desired(), change.barrier());
        if own.granted != Some(generation) {
            let has_moved = from == to && own.generation == generation;
            if has_moved && to.flush == FlushMode::Sync && self.log.has_peers() {
                // A change to a weaker mode completes with its grant, but the planner still waits to see this replica
                // pass the barrier.
                self.flush.require_persisted(barrier);
            }
            return None;
        }
        if !is_stricter(to, from) {
            return Some(generation);
        }
        // The checkpoint for a stricter sync mode covers the barrier too.
        let is_drained = self.weakest_mode.lagging().is_none()
            && self.flush.require_persisted(barrier)
            && match self.log {
                Log::Raft(_) => wal_synced() >= Some(barrier),
                Log::Local(_) => true,
            };
        is_drained.then_some(generation)
    }
}
