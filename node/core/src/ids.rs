//! Identities and positions, each its own type so that they cannot be mixed.
//!
//! No arithmetic crosses kinds: a sequence plus an index does not compile. Conversions are
//! `new` and `get`, spelled where they happen.

use serde::{Deserialize, Serialize};

pub use crate::clock::Timestamp;

/// The account of clients that are assigned to no other.
pub const GLOBAL_ACCOUNT: &str = "$G";

/// An account: a namespace of subjects and streams. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Account(Option<std::sync::Arc<str>>);

impl Account {
    /// The account named [`GLOBAL_ACCOUNT`].
    pub const GLOBAL: Self = Self(None);

    /// The account with this name.
    pub fn new(name: &str) -> Self {
        Self((name != GLOBAL_ACCOUNT).then(|| name.into()))
    }

    /// Its name.
    pub fn as_str(&self) -> &str {
        self.0.as_deref().unwrap_or(GLOBAL_ACCOUNT)
    }
}

impl std::fmt::Display for Account {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

macro_rules! id {
    ($(#[$meta:meta])* $name:ident) => {
        $(#[$meta])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(u64);

        impl $name {
            /// Wraps a raw number.
            pub const fn new(raw: u64) -> Self {
                Self(raw)
            }

            /// The raw number.
            pub const fn get(self) -> u64 {
                self.0
            }

            /// The next value. It cannot overflow, because decoders refuse values that are not
            /// [countable](Self::is_countable).
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }

            /// Whether the value is low enough to have been reached by counting. Decoders must check this for every
            /// value that is later incremented. Half of the range lasts 292 years at one increment per nanosecond.
            pub const fn is_countable(self) -> bool {
                self.0 <= u64::MAX / 2
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

id!(
    /// Sequence of a message within its stream; the first is [`StreamSeq::FIRST`].
    StreamSeq
);
id!(
    /// Sequence of a delivery within its consumer.
    ConsumerSeq
);
id!(
    /// Index of an entry in a group's Raft log (an R1 stream counts its operations).
    LogIndex
);
id!(
    /// Raft term.
    Term
);
id!(
    /// The consecutive number that a leader gives each proposal of its term. An entry whose ordinal is not the next one
    /// is void: every replica applies it as a no-op.
    Ordinal
);
id!(
    /// A Raft group.
    GroupId
);
id!(
    /// A stream: the catalog's log index at its creation, never reused.
    StreamId
);
id!(
    /// A member of one Raft group. The id is random, independent of the node's name, and never reused.
    RaftNodeId
);
id!(
    /// A node, by its *incarnation*: the random id of its store. A node that starts on an empty disk gets a new one.
    ///
    /// A replica that rejoins gets a new [`RaftNodeId`] on the same node, so a member's node must be looked up, with a
    /// `node_of` method:
    ///
    /// ```compile_fail,E0308
    /// # use headwater_core::catalog::{Catalog, Replica};
    /// fn is_registered(catalog: &Catalog, replica: &Replica) -> bool {
    ///     catalog.node_by_id(replica.raft_id).is_some()
    /// }
    /// ```
    ///
    /// Released signatures and fields cannot change their types, and carry an [`UntypedNodeId`]. Convert where such a
    /// value enters or leaves, and use this type in between. The transport and the broker know no members, and stay
    /// untyped inside.
    #[doc(hidden)]
    NodeId
);
id!(
    /// Version of a desired configuration; an older one is refused.
    Generation
);
id!(
    /// A length in bytes.
    ByteLen
);

/// A [`NodeId`] in a released signature or field, where the compiler cannot tell it from a member's id.
#[doc(hidden)]
pub type UntypedNodeId = RaftNodeId;

impl NodeId {
    /// Takes a node's id from a released signature or field.
    pub const fn from_untyped(id: UntypedNodeId) -> Self {
        Self(id.0)
    }

    /// Passes the id to a released signature or field.
    pub const fn untyped(self) -> UntypedNodeId {
        RaftNodeId(self.0)
    }

    /// The node's Raft id in the catalog's group, and the first Raft id of each replica that is placed on it with a new
    /// stream or a new store.
    pub const fn member_id(self) -> RaftNodeId {
        RaftNodeId(self.0)
    }

    /// The inverse of [`member_id`](Self::member_id). Wrong for a replica that has rejoined.
    pub const fn from_member_id(id: RaftNodeId) -> Self {
        Self(id.0)
    }
}

impl std::fmt::LowerHex for NodeId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::LowerHex::fmt(&self.0, f)
    }
}

impl std::fmt::UpperHex for NodeId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::UpperHex::fmt(&self.0, f)
    }
}

impl std::fmt::LowerHex for RaftNodeId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::LowerHex::fmt(&self.0, f)
    }
}

impl std::fmt::UpperHex for RaftNodeId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::UpperHex::fmt(&self.0, f)
    }
}

impl LogIndex {
    /// How many entries this index is behind `other`; zero if it is not.
    pub const fn lag_behind(self, other: Self) -> u64 {
        other.0.saturating_sub(self.0)
    }
}

impl StreamSeq {
    /// Sequence of the first message of a fresh stream.
    pub const FIRST: Self = Self(1);
    /// "Before the first": the last sequence of a stream that never stored anything.
    pub const ZERO: Self = Self(0);
}

/// The position of an entry in its group's Raft log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LogPosition {
    /// Term under which the entry was appended to the log.
    pub term: Term,
    /// Its index.
    pub index: LogIndex,
}

impl LogPosition {
    /// Whether term and index are both [countable](LogIndex::is_countable). Decoders must check this for every position
    /// that is later incremented.
    pub const fn is_countable(self) -> bool {
        self.term.is_countable() && self.index.is_countable()
    }
}

#[cfg(test)]
mod tests {
    use super::{LogIndex, StreamSeq};

    #[test]
    fn ids_print_and_serialize_as_their_number() {
        assert_eq!(StreamSeq::FIRST.next().to_string(), "2");
        assert_eq!(serde_json::to_string(&LogIndex::new(7)).unwrap(), "7");
        assert_eq!(serde_json::from_str::<LogIndex>("7").unwrap(), LogIndex::new(7));
    }
}
