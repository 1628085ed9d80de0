//! Limits on the number of things that clients create.

/// What a limit counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Streams in the cluster.
    Streams,
    /// Consumers of one stream.
    Consumers,
    /// Subscriptions of one connection.
    Subscriptions,
    /// Message ids in the duplicate window of one stream.
    MessageIds,
    /// Client connections to one node.
    Connections,
}

impl Limit {
    /// Every limit, in declaration order.
    pub const ALL: [Self; 5] =
        [Self::Streams, Self::Consumers, Self::Subscriptions, Self::MessageIds, Self::Connections];

    /// The name in metrics and the admin API.
    pub fn label(self) -> &'static str {
        match self {
            Self::Streams => "streams",
            Self::Consumers => "consumers",
            Self::Subscriptions => "subscriptions",
            Self::MessageIds => "message_ids",
            Self::Connections => "connections",
        }
    }

    fn default_max(self) -> usize {
        match self {
            Self::Streams => 100_000,
            Self::Consumers => 1_000_000,
            Self::Subscriptions => 50_000_000,
            Self::MessageIds => 500_000_000,
            Self::Connections => 65_536,
        }
    }
}

/// The value of each [`Limit`]. Limits apply to new requests only, never to stored state or to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits([usize; Limit::ALL.len()]);

impl Default for Limits {
    fn default() -> Self {
        Self(Limit::ALL.map(Limit::default_max))
    }
}

impl Limits {
    /// The highest count that `limit` allows.
    pub fn max(&self, limit: Limit) -> usize {
        self.0[limit as usize]
    }

    /// These limits with one of them changed.
    pub fn with(mut self, limit: Limit, max: usize) -> Self {
        self.0[limit as usize] = max;
        self
    }
}
