//! The weakest sync mode and the fewest replicas that a stream may have. Nodes and the operator apply the same rule.
//!
//! A stream that is already below a floor takes every change that does not weaken it further, so raising the floor
//! interrupts nobody.

use serde_json::Value;

use crate::SyncMode;
use crate::config::is_in_memory;
use crate::wire::Durability;
use crate::wire::streams::ListedStream;

/// The default has no limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Floor {
    pub sync_mode: Option<SyncMode>,
    pub replicas: Option<usize>,
}

/// The settings of a stream that a floor limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Strength {
    pub durability: Durability,
    /// Such a stream counts as `noWait`, whatever its settings are.
    pub in_memory: bool,
    pub replicas: usize,
}

/// One way in which a stream is below a floor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortfall {
    SyncMode { has: SyncMode, floor: SyncMode },
    InMemory { floor: SyncMode },
    Replicas { has: usize, floor: usize },
}

impl Strength {
    /// Of a JetStream configuration.
    pub fn of(config: &Value) -> Self {
        let replicas = config["num_replicas"].as_u64().and_then(|count| usize::try_from(count).ok());
        let (durability, in_memory) = (Durability::from_config(config), is_in_memory(config));
        Self { durability, in_memory, replicas: replicas.unwrap_or(1).max(1) }
    }
}

impl From<&ListedStream> for Strength {
    fn from(stream: &ListedStream) -> Self {
        Self { durability: stream.durability, in_memory: stream.in_memory, replicas: stream.replicas }
    }
}

impl Floor {
    /// That of the sync mode comes first.
    pub fn shortfalls(self, stream: Strength) -> impl Iterator<Item = Shortfall> {
        let has = if stream.in_memory { SyncMode::NoWait } else { stream.durability.sync_mode };
        let floor = self.sync_mode.filter(|floor| weakness(has) > weakness(*floor));
        let of_mode = floor.map(|floor| match stream.in_memory {
            true => Shortfall::InMemory { floor },
            false => Shortfall::SyncMode { has, floor },
        });
        let floor = self.replicas.filter(|floor| stream.replicas < *floor);
        of_mode.into_iter().chain(floor.map(|floor| Shortfall::Replicas { has: stream.replicas, floor }))
    }

    /// The shortfalls that a new stream would have, or that a change from `current` would cause or increase.
    pub fn forbids(self, current: Option<Strength>, next: Strength) -> impl Iterator<Item = Shortfall> {
        self.shortfalls(next).filter(move |shortfall| {
            current.is_none_or(|current| match shortfall {
                Shortfall::SyncMode { .. } => is_weaker(next.durability, current.durability),
                Shortfall::InMemory { .. } => !current.in_memory,
                Shortfall::Replicas { has, .. } => *has < current.replicas,
            })
        })
    }
}

/// Whether a fault can lose more under `durability` than under `other`. Async flush makes no difference to that.
pub fn is_weaker(durability: Durability, other: Durability) -> bool {
    let rank =
        |it: Durability| (weakness(it.sync_mode), it.sync_interval_ms.filter(|_| it.sync_mode == SyncMode::Interval));
    rank(durability) > rank(other)
}

/// Higher is weaker.
fn weakness(mode: SyncMode) -> u8 {
    match mode {
        SyncMode::Always => 0,
        SyncMode::Interval => 1,
        SyncMode::NoWait => 2,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const FLOOR: Floor = Floor { sync_mode: Some(SyncMode::Always), replicas: Some(3) };

    /// `REPLICAS MODE [INTERVAL]`, where the mode may be `memory`.
    fn stream(text: &str) -> Strength {
        let words: Vec<&str> = text.split(' ').collect();
        let metadata = match words[1] {
            "memory" => json!({"headwater.in_memory": "true"}),
            mode => json!({"headwater.sync_mode": mode, "headwater.sync_interval": words.get(2)}),
        };
        Strength::of(&json!({"num_replicas": words[0].parse::<u64>().unwrap(), "metadata": metadata}))
    }

    #[test]
    fn a_new_stream_is_forbidden_for_each_shortfall() {
        let forbidden = |text| FLOOR.forbids(None, stream(text)).collect::<Vec<_>>();
        let floor = SyncMode::Always;
        assert_eq!(forbidden("3 always"), []);
        assert_eq!(forbidden("5 memory"), [Shortfall::InMemory { floor }]);
        let both = [Shortfall::SyncMode { has: SyncMode::NoWait, floor }, Shortfall::Replicas { has: 1, floor: 3 }];
        assert_eq!(forbidden("0 noWait"), both);
        assert_eq!(Floor::default().forbids(None, stream("1 memory")).count(), 0);
    }

    #[test]
    fn a_change_is_forbidden_only_where_it_weakens_below_the_floor() {
        for (current, next, is_forbidden) in [
            ("5 always", "3 always", false),
            ("3 always", "2 always", true),
            ("3 always", "5 interval 1s", true),
            ("1 noWait", "1 noWait", false),
            ("1 noWait", "2 interval 1s", false),
            ("2 noWait", "1 always", true),
            ("1 interval 1s", "3 interval 2s", true),
            ("1 interval 2s", "1 interval 1s", false),
            ("1 memory", "1 memory", false),
        ] {
            let forbidden = FLOOR.forbids(Some(stream(current)), stream(next)).next();
            assert_eq!(forbidden.is_some(), is_forbidden, "from {current} to {next}");
        }
    }

    #[test]
    fn the_async_persist_mode_counts_as_no_wait_unless_a_sync_mode_overrides_it() {
        let mode =
            |metadata| Strength::of(&json!({"persist_mode": "async", "metadata": metadata})).durability.sync_mode;
        assert_eq!(mode(json!({})), SyncMode::NoWait);
        assert_eq!(mode(json!({"headwater.sync_mode": "always"})), SyncMode::Always);
    }
}
