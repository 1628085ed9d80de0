//! What a seed does.

use std::fmt;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::client::{Reading, Transport};

/// One seed in this many has the last multiplier, which takes long to prepare.
const RARE_EVERY: u64 = 20;
const TIME: Duration = Duration::from_secs(4);
/// Millions of deliveries and a checkpoint of them take this long.
const RARE_TIME: Duration = Duration::from_secs(15);

macro_rules! multipliers {
    ($($name:ident,)*) => {
        /// Something that clients can ask for many times over.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Multiplier {
            $($name,)*
        }

        const ALL: &[Multiplier] = &[$(Multiplier::$name,)*];
    };
}

multipliers! {
    Pulls, Pushes, OrderKeys, DeadLetters, WaitingPulls, Watchers, Acks,
    ApiGets, DirectGets, DirectBatches, Listings, Monitoring, Snapshots, Restores, LargeRequests,
    FanOut, Subscriptions, Connections, Publishes, AtomicBatches, Purges,
    Subjects, MessageIds, Schedules, Streams, Durables, Mirrors, IdleConsumers,
}

impl Multiplier {
    /// Whether it leaves something in memory that only its owner can remove.
    pub(super) fn stores(self) -> bool {
        use Multiplier as M;
        matches!(
            self,
            M::Subjects | M::MessageIds | M::Schedules | M::Streams | M::Durables | M::Mirrors | M::IdleConsumers
        )
    }
}

#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) multipliers: Vec<Multiplier>,
    /// Of payloads, and as far as their limits allow, of subjects, ids and metadata.
    pub(super) size: usize,
    pub(super) replicas: usize,
    pub(super) is_in_memory: bool,
    /// The streams compress, and the payloads are compressible.
    pub(super) is_compressed: bool,
    pub(super) reading: Reading,
    pub(super) transport: Transport,
    /// For each multiplier.
    pub(super) connections: usize,
    /// The node that all clients use. `None` spreads them.
    pub(super) node: Option<usize>,
}

impl Plan {
    /// `only` lists multipliers to use instead of the seed's.
    pub(super) fn of(seed: u64, only: Option<&str>) -> Self {
        let random = &mut StdRng::seed_from_u64(seed);
        let count = random.random_range(2..=3);
        let (rare, common) = ALL.split_last().unwrap();
        let mut drawn: Vec<_> = common.sample(random, count).copied().collect();
        if seed.is_multiple_of(RARE_EVERY) {
            drawn[0] = *rare;
        }
        let named =
            |name| *ALL.iter().find(|it| format!("{it:?}") == name).unwrap_or_else(|| panic!("{name}? {ALL:?}"));
        Self {
            seed,
            multipliers: only.map_or(drawn, |names| names.split(',').map(named).collect()),
            size: pick(random, [200, 16 << 10, 100_000, 1_000_000, 1_000_000, 8 << 20]),
            replicas: pick(random, [1, 3, 3]),
            is_in_memory: random.random_ratio(1, 8),
            is_compressed: random.random_ratio(1, 4),
            reading: pick(random, [Reading::Fast, Reading::Slow, Reading::Never]),
            connections: pick(random, [2, 20, 200]),
            node: pick(random, [None, Some(0), Some(1), Some(2)]),
            transport: pick(random, [Transport::Tcp, Transport::Tcp, Transport::WebSocket, Transport::Compressed]),
        }
    }

    pub(super) fn time(&self) -> Duration {
        if self.multipliers.contains(&Multiplier::IdleConsumers) { RARE_TIME } else { TIME }
    }

    /// Fewer consumers than a node admits leave more memory for their pending messages.
    pub(super) fn idle_consumers_max(&self) -> usize {
        if self.seed.is_multiple_of(2 * RARE_EVERY) { 6000 } else { usize::MAX }
    }
}

fn pick<T: Copy, const N: usize>(random: &mut StdRng, options: [T; N]) -> T {
    options[random.random_range(0..N)]
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { multipliers, size, replicas, reading, connections, transport, .. } = self;
        let memory = if self.is_in_memory { ", in memory" } else { "" };
        let compressed = if self.is_compressed { ", compressed" } else { "" };
        let nodes = self.node.map_or("all nodes".to_owned(), |node| format!("n{}", node + 1));
        write!(
            f,
            "{multipliers:?}, {size} bytes, R{replicas}{memory}{compressed}, {connections} {transport:?} clients of {nodes}, reading {reading:?}"
        )
    }
}
