//! The memory budget and the count limits.

use std::collections::BTreeMap;

use headwater_core::memory::{Growth, Limit, MemoryBudget, Pool, Purpose};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{gauge, whole};

type Labeled<M> = Family<[(&'static str, &'static str); 1], M>;

pub(super) fn register(budget: &MemoryBudget, holders: BTreeMap<&'static str, u64>, registry: &mut Registry) {
    let limit = Some(budget.limit()).filter(|limit| *limit != u64::MAX).unwrap_or(0);
    gauge(registry, "memory_limit_bytes", "Memory limit of the node; 0 if it has none", limit);
    gauge(registry, "memory_used_bytes", "Memory that counts against the limit", budget.used());
    let help = "0 normal, 1 caches shrink, 2 stored state may not grow, 3 readers may not grow";
    gauge(registry, "memory_pressure", help, budget.pressure().code());

    let pools = Labeled::<Gauge>::default();
    for pool in Pool::ALL {
        pools.get_or_create(&[("pool", pool.label())]).set(whole(budget.charged(pool)));
    }
    for purpose in Purpose::ALL {
        pools.get_or_create(&[("pool", purpose.label())]).set(whole(budget.reserved(purpose)));
    }
    registry.register("memory_pool_bytes", "Bytes that each kind of cache or queue holds or has reserved", pools);

    let by_holder = Labeled::<Gauge>::default();
    for (holder, bytes) in holders {
        by_holder.get_or_create(&[("holder", holder)]).set(whole(bytes));
    }
    registry.register("memory_holder_bytes", "What holds the memory that counts against the limit", by_holder);
    gauge(
        registry,
        "memory_headroom_bytes",
        "Memory kept free for copies of large state, and for consumers that have yet to deliver",
        budget.copy_bytes() + budget.first_use_bytes(),
    );
    gauge(
        registry,
        "memory_waiters",
        "Consumers and replies that wait for capacity at their receivers",
        budget.waiters(),
    );

    let rejections = Labeled::<Counter>::default();
    for growth in Growth::ALL {
        rejections.get_or_create(&[("kind", growth.label())]).inc_by(budget.rejections(growth));
    }
    registry.register("memory_rejections", "Requests rejected because this node or a peer lacked memory", rejections);

    let (maxima, rejections) = (Labeled::<Gauge>::default(), Labeled::<Counter>::default());
    for limit in Limit::ALL {
        maxima.get_or_create(&[("limit", limit.label())]).set(whole(budget.limits().max(limit)));
        rejections.get_or_create(&[("limit", limit.label())]).inc_by(budget.limit_rejections(limit));
    }
    registry.register("limit_max", "Value of each count limit", maxima);
    registry.register("limit_rejections", "Requests rejected by a count limit", rejections);
}
