//! Format levels: which of the formats on disk and between nodes a cluster uses.
//!
//! A build reads every level up to its [`FormatLevel::NEWEST`]. It writes at the cluster's level
//! ([`crate::catalog::Catalog::format_level`]), which rises once every node supports a higher one, and never falls.
//! Until it rises, each node can be rolled back to its previous build.

use serde::{Deserialize, Serialize};

/// One version number for all formats. Each level includes the formats of the levels below it.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FormatLevel(u16);

impl FormatLevel {
    /// The formats of builds without format levels.
    pub const ONE: Self = Self(1);
    /// Frames may hold messages with a compressed payload.
    pub const COMPRESSED_PAYLOADS: Self = Self(2);
    /// Streams and consumers may use the features that level 2 rejects: push delivery, retention by consumers, TTLs,
    /// counters, schedules and the others in `docs/formats/README.md`.
    pub const STREAM_FEATURES: Self = Self(3);
    /// Entries may follow the rules that `docs/formats/README.md` lists for this level.
    pub const FOUR: Self = Self(4);
    /// Entries may follow the rules that `docs/formats/README.md` lists for this level.
    #[doc(hidden)]
    pub const FIVE: Self = Self(5);
    /// The highest that this build reads.
    pub const NEWEST: Self = Self::FIVE;

    /// Wraps a raw level from a file, a peer or a flag.
    pub const fn new(raw: u16) -> Self {
        Self(raw)
    }

    /// The raw number.
    pub const fn get(self) -> u16 {
        self.0
    }

    /// Whether this is the first level, which older builds write without naming it.
    pub fn is_one(&self) -> bool {
        *self == Self::ONE
    }
}

impl Default for FormatLevel {
    fn default() -> Self {
        Self::ONE
    }
}

impl std::fmt::Display for FormatLevel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// The level that a cluster may rise to from `current`, given the highest level that each member supports. A member
/// that is down has not reported one, and is `None`.
pub fn next_level(current: FormatLevel, members: impl IntoIterator<Item = Option<FormatLevel>>) -> Option<FormatLevel> {
    // `None` is less than any level.
    members.into_iter().min().flatten().filter(|all| *all > current)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_rises_to_the_highest_level_that_all_nodes_support() {
        let next = |current, members: &[u16]| {
            // 0 stands for a node that is down.
            let members = members.iter().map(|level| (*level > 0).then_some(FormatLevel::new(*level)));
            next_level(FormatLevel::new(current), members).map(FormatLevel::get)
        };
        assert_eq!(next(1, &[2, 2, 2]), Some(2));
        assert_eq!(next(1, &[2, 1, 2]), None, "one is old");
        assert_eq!(next(1, &[2, 0, 2]), None, "one is down, and may return with any build");
        assert_eq!(next(1, &[4, 3, 5]), Some(3));
        assert_eq!(next(3, &[3, 4]), None);
        assert_eq!(next(3, &[2, 2]), None, "never down");
        assert_eq!(next(1, &[]), None);
    }
}
