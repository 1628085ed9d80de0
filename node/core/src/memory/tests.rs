use super::Pressure::{Critical, Elevated, High, Normal};
use super::*;

#[test]
fn a_level_ends_below_where_it_began() {
    let budget = MemoryBudget::new(1000, Limits::default());
    let levels = [549, 699, 700, 660, 659, 690, 2000, 810, 809, 0].map(|used| budget.observe(used));
    assert_eq!(levels, [Normal, Elevated, High, High, Elevated, Elevated, Critical, Critical, High, Normal]);
    assert_eq!(MemoryBudget::unlimited().observe(1 << 50), Normal);
}

#[test]
fn full_pools_alone_cause_no_pressure() {
    let budget = MemoryBudget::new(256 << 20, Limits::default());
    let total: usize = Pool::ALL.iter().map(|pool| budget.capacity(*pool)).sum();
    assert_eq!(budget.observe(total as u64), Normal);
}

#[test]
fn charges_share_a_pool_that_shrinks_under_pressure() {
    let budget = MemoryBudget::new(8000, Limits::default());
    let (mut first, mut second) = (budget.charge(Pool::ReadCache), budget.charge(Pool::ReadCache));
    first.set(900);
    second.set(100);
    assert!(budget.is_full(Pool::ReadCache));
    first.set(400);
    assert!(!budget.is_full(Pool::ReadCache));
    budget.observe(5000);
    assert!(budget.is_full(Pool::ReadCache));
    drop(first);
    assert_eq!(budget.charged(Pool::ReadCache), 100);
}

#[test]
fn the_fullest_node_of_a_stream_decides() {
    let group = GroupBudget::new(MemoryBudget::unlimited());
    group.set_peer_pressure(High);
    assert!(!group.admit(Growth::Consumer) && group.admit(Growth::Reader));
    assert_eq!([Growth::Consumer, Growth::Reader].map(|growth| group.node().rejections(growth)), [1, 0]);
}

#[test]
fn a_reading_round_trips_and_an_older_build_has_none() {
    let (reading, mut bytes) = (Reading { pressure: High, used: 1, limit: 2, rejections: 3 }, Vec::new());
    reading.encode(&mut bytes);
    assert_eq!(Reading::decode(&bytes), Some(reading));
    assert!((0..bytes.len()).all(|len| Reading::decode(&bytes[..len]).is_none()));
}

#[test]
fn a_peer_that_is_down_stops_writes_only_if_it_could_not_catch_up() {
    let mut small = PeerMemory::new(Reading { pressure: Normal, used: 200, limit: 1000, rejections: 0 });
    small.went_down(5000);
    assert_eq!([5000, 5499, 5500, 9000].map(|own| small.pressure(own)), [Normal, Elevated, High, High]);

    let mut overrun = PeerMemory::new(Reading { pressure: Critical, used: 990, limit: 1000, rejections: 0 });
    assert_eq!(overrun.pressure(100), Critical);
    overrun.went_down(100);
    assert_eq!(overrun.pressure(100), Normal);
}
