//! What holds a node's memory.

use std::collections::BTreeMap;

use headwater_broker::Broker;
use headwater_core::memory::{MemoryBudget, Pool, Purpose};

use crate::runtime::TimeSlice;
use crate::shard::LocalStreams;

/// An idle replica.
const REPLICA_BYTES: usize = 100 << 10;
/// The same without a Raft group.
const R1_BYTES: usize = 24 << 10;
/// An idle connection.
const CONNECTION_BYTES: usize = 6 << 10;

/// Bytes by holder. Caches and queues are counted, the others are estimates, and `other` is the rest of the measured
/// use.
pub(crate) async fn holders(
    budget: &MemoryBudget,
    broker: &Broker,
    streams: &LocalStreams,
) -> BTreeMap<&'static str, u64> {
    let mut holders = BTreeMap::new();
    let mut add = |holder: &'static str, bytes: usize| *holders.entry(holder).or_insert(0) += bytes as u64;
    for pool in Pool::ALL.into_iter().filter(|pool| *pool != Pool::Reserved) {
        add(pool.label(), budget.charged(pool));
    }
    for purpose in [Purpose::LookAhead, Purpose::Pages, Purpose::Pulls, Purpose::Acks, Purpose::Gets, Purpose::LogReads]
    {
        add(purpose.label(), budget.reserved(purpose));
    }
    add(Purpose::LookAhead.label(), budget.reserved(Purpose::FirstLookAhead));
    add("subscriptions", broker.subscription_bytes());
    add("connections", broker.client_count() * CONNECTION_BYTES);
    let mut sums = [0; 6];
    let mut slice = TimeSlice::start();
    for replica in streams.replicas().all() {
        let (state, stored) = replica.read(|view| (view.state.memory_use(replica.leads()), view.state.bytes()));
        let in_memory = if replica.keeps_messages_in_memory() { stored as usize } else { 0 };
        let idle = if replica.is_replicated() { REPLICA_BYTES } else { R1_BYTES };
        let own = [idle, state.subjects, state.message_ids, state.consumers, state.dead_letters, in_memory];
        sums.iter_mut().zip(own).for_each(|(sum, bytes)| *sum += bytes);
        slice.yield_if_spent().await;
    }
    let names = ["streams", "subjects", "message_ids", "consumers", "dead_letters", "in_memory_messages"];
    let uncounted = budget.used().saturating_sub(holders.values().sum());
    holders.extend(names.into_iter().zip(within(sums.map(|bytes| bytes as u64), uncounted)));
    let rest = budget.used().saturating_sub(holders.values().sum());
    // A reply reserves for its peak. Permits for deliveries and letters are left out, because those do not exist yet.
    let replies = rest.min((budget.reserved(Purpose::Replies) + budget.reserved(Purpose::ShortReplies)) as u64);
    holders.extend([(Purpose::Replies.label(), replies), ("other", rest - replies)]);
    holders
}

/// Scales estimates down alike if they add up to more than was `measured`.
fn within<const N: usize>(estimates: [u64; N], measured: u64) -> [u64; N] {
    let sum = estimates.iter().sum::<u64>();
    if sum <= measured {
        return estimates;
    }
    estimates.map(|bytes| (u128::from(bytes) * u128::from(measured) / u128::from(sum)) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimates_never_exceed_the_measured_use() {
        assert_eq!(
            [500, 400, 100].map(|used| within([300, 100, 0], used)),
            [[300, 100, 0], [300, 100, 0], [75, 25, 0]]
        );
    }
}
