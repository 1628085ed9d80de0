//! Format levels: which of the formats on disk and between nodes a cluster uses.
//!
//! A build reads every level up to its [`FormatLevel::NEWEST`]. It writes at the cluster's level
//! ([`crate::catalog::Catalog::format_level`]), which rises once every node supports a higher one, and never falls.
//! Until it rises, each node can be rolled back to its previous build.

use serde::{Deserialize, Serialize};

/// One version number for all formats. Each level includes the formats of the levels below it.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize, derive_more::Display)]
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

/// The features of levels 4 and 5. Code asks for a feature by its name, and never for a number.
#[doc(hidden)]
impl FormatLevel {
    /// Frames name the retention and consumer rules that they follow, and consumers may have a backfill.
    pub const ENTRY_RULES: Self = Self::FOUR;
    /// Order per key, dead letters and linearizable reads.
    pub const WORKER_FEATURES: Self = Self::FOUR;
    /// A stream's settings list the sources that it has dropped.
    pub const REPLACED_SOURCES: Self = Self::FOUR;
    /// A counter stream may have sources.
    pub const COUNTER_SOURCES: Self = Self::FOUR;
    /// A leader may set its stream's time back.
    pub const TIME_REWINDS: Self = Self::FOUR;
    /// Messages above 32 MiB, batches above 16 MiB, and frames that cross a link in pieces.
    pub const LARGE_MESSAGES: Self = Self::FOUR;
    /// A stream may limit how much it has to replay.
    pub const REPLAY_LIMITS: Self = Self::FOUR;
    /// A stream may live in memory.
    pub const IN_MEMORY_STREAMS: Self = Self::FOUR;
    /// The catalog remembers a group's first voters.
    pub const FIRST_VOTERS: Self = Self::FOUR;
    /// A leader confirms that it has removed a learner only once that is committed.
    pub const COMMITTED_REMOVALS: Self = Self::FOUR;
    /// Followers save a copy of their leader's loss reports.
    pub const LOSS_COPIES: Self = Self::FOUR;
    /// No node runs a release that leaves an outdated sync mode in a replica's member file.
    pub const CURRENT_MEMBER_FILES: Self = Self::FOUR;
    /// A snapshot transfer lists its files in pages.
    pub const PAGED_SNAPSHOTS: Self = Self::FOUR;
    /// A planned leadership transfer carries the waiting pulls.
    pub const CARRIED_PULLS: Self = Self::FOUR;
    /// Nodes probe each other on connections of their own.
    pub const LIVENESS_PROBES: Self = Self::FOUR;
    /// The WAL and a store may begin a file before the one before it is fsynced.
    pub const UNSYNCED_ROLLS: Self = Self::FOUR;
    /// The WAL may refer to entries in a stream's blocks.
    pub const SIDELOADING: Self = Self::FOUR;
    /// `STREAM.SNAPSHOT` sends nats-server's format.
    pub const NATS_ARCHIVES: Self = Self::FOUR;
    /// A dead letter may refer to a removed message on disk, instead of copying it.
    pub const RETAINED_LETTERS: Self = Self::FIVE;
    /// Frames that remove messages name their rules, and consumers record superseded messages.
    pub const SUPERSEDED_MESSAGES: Self = Self::FIVE;
    /// Followers verify their blocks before their group shrinks.
    pub const VERIFIED_FOLLOWERS: Self = Self::FIVE;
    /// The catalog rejects an outdated placement, and a replica on a node that has left.
    pub const CHECKED_PLACEMENTS: Self = Self::FIVE;
    /// The catalog records which in-memory streams have started empty.
    pub const EMPTY_STARTS: Self = Self::FIVE;
    /// Appends have tags, and nodes settle the requests that a failover has left in doubt.
    pub const REQUESTS_IN_DOUBT: Self = Self::FIVE;
    /// A link may pass through a third node.
    pub const RELAYED_LINKS: Self = Self::FIVE;
}

impl Default for FormatLevel {
    fn default() -> Self {
        Self::ONE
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
