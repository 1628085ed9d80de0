//! How close a node is to its memory limit, and what it rejects there.

/// A level ends this many percent of the limit below where it begins, so that it does not flap.
const HYSTERESIS_PERCENT: u64 = 4;

/// How close a node is to its memory limit. Each level includes the measures of the lower ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    /// Nothing is restricted.
    #[default]
    Normal = 0,
    /// Caches shrink.
    Elevated = 1,
    /// Stored state may not grow. The remaining memory is for readers, queues, checkpoints and restarts.
    High = 2,
    /// Readers may not grow either, and queues shrink.
    Critical = 3,
}

impl Pressure {
    const ALL: [Self; 4] = [Self::Normal, Self::Elevated, Self::High, Self::Critical];

    /// The use in bytes at which this level begins.
    pub fn threshold(self, limit: u64) -> u64 {
        let percent = match self {
            Self::Normal => 0,
            Self::Elevated => 55,
            Self::High => 70,
            Self::Critical => 85,
        };
        limit / 100 * percent
    }

    /// The level that follows this one when `used` of `limit` bytes are in use.
    pub fn next(self, used: u64, limit: u64) -> Self {
        let holds = |level: &Self| {
            let margin = if *level <= self { limit / 100 * HYSTERESIS_PERCENT } else { 0 };
            used.saturating_add(margin) >= level.threshold(limit)
        };
        Self::ALL.into_iter().rfind(holds).unwrap_or_default()
    }

    /// Whether `growth` is admitted at this level.
    pub fn admits(self, growth: Growth) -> bool {
        match growth {
            Growth::Message | Growth::Stream | Growth::Consumer => self < Self::High,
            Growth::Reader | Growth::Pull | Growth::Request | Growth::Subscription | Growth::Connection => {
                self < Self::Critical
            }
        }
    }

    /// The level's number in metrics and between nodes.
    pub fn code(self) -> u8 {
        self as u8
    }

    /// The inverse of [`code`](Self::code). An unknown number is the highest level.
    pub fn from_code(code: u8) -> Self {
        Self::ALL.get(usize::from(code)).copied().unwrap_or(Self::Critical)
    }
}

/// Something that a client asks for and that takes memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Growth {
    /// A message that adds to its stream's state.
    Message,
    /// A stream, or a further replica of one.
    Stream,
    /// A consumer that stays until it is deleted.
    Consumer,
    /// A consumer that expires when idle, as clients create for reading.
    Reader,
    /// A further waiting pull on a consumer that already has several.
    Pull,
    /// A request that has to wait in a queue.
    Request,
    /// A subscription.
    Subscription,
    /// A client connection.
    Connection,
}

impl Growth {
    /// Every kind, in declaration order.
    pub const ALL: [Self; 8] = [
        Self::Message,
        Self::Stream,
        Self::Consumer,
        Self::Reader,
        Self::Pull,
        Self::Request,
        Self::Subscription,
        Self::Connection,
    ];

    /// The name in metrics and the admin API.
    pub fn label(self) -> &'static str {
        match self {
            Self::Message => "message",
            Self::Stream => "stream",
            Self::Consumer => "consumer",
            Self::Reader => "ephemeral_consumer",
            Self::Pull => "pull",
            Self::Request => "request",
            Self::Subscription => "subscription",
            Self::Connection => "connection",
        }
    }
}
