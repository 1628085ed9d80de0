use std::time::Duration;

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
fn a_peers_reserve_is_shared_and_a_claim_outlasts_the_next_reading() {
    let (reading, age) = (Reading { pressure: Critical, used: 860, limit: 1000, rejections: 0 }, Duration::ZERO);
    let left = |peer: &PeerMemory, senders: usize| (0..100).find(|bytes| !peer.has_reserve(*bytes, senders, age));
    let mut peer = PeerMemory::new(reading);
    assert_eq!([left(&peer, 1), left(&peer, 2)], [Some(60), Some(30)]);
    peer.claim_reserve(20);
    for expected in [10, 10, 30] {
        assert_eq!(left(&peer, 2), Some(expected));
        peer.update(reading);
    }
}

#[test]
fn a_reading_that_is_old_or_from_a_lost_link_shows_no_reserve() {
    let mut peer = PeerMemory::new(Reading { pressure: Normal, used: 0, limit: 1000, rejections: 0 });
    assert_eq!([1, 3].map(|secs| peer.has_reserve(1, 1, Duration::from_secs(secs))), [true, false]);
    peer.went_down(0);
    assert!(!peer.has_reserve(1, 1, Duration::ZERO));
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

#[test]
fn waiting_requests_get_backpressure_and_then_rejections_by_kind() {
    let budget = MemoryBudget::new(192 << 20, Limits::default());
    let (held, api) = (RequestBytes::new(&budget), RequestBytes::new(&budget));
    held.add(4 << 20);
    assert!(held.needs_backpressure(usize::MAX) && held.admit(usize::MAX));
    held.add(8 << 20);
    assert!(!held.admit(usize::MAX) && api.admit(usize::MAX));
    held.remove(12 << 20);
    assert_eq!((budget.charged(Pool::Requests), budget.rejections(Growth::Request)), (0, 1));
}

#[test]
fn a_stream_can_be_read_and_reconfigured_at_any_pressure() {
    let group = GroupBudget::new(MemoryBudget::new(1000, Limits::default()));
    group.node().observe(1000);
    assert!(group.admit_consumer(7, false, 500).is_ok() && group.admit_consumer(8, false, 500).is_err());
    assert!(group.admit_consumer_update(500, 900).is_ok() && group.admit_consumer_update(500, 9000).is_err());
    assert!(group.node().admit_stream_update(9000, 9010).is_ok() && group.node().admit_stream_update(0, 9000).is_err());
}

#[test]
fn many_consumers_leave_memory_for_elections_and_checkpoints() {
    let group = GroupBudget::new(MemoryBudget::new(256 << 20, Limits::default()));
    group.node().observe(150 << 20);
    let admits = |is_durable| [1_000, 30_000, 50_000].map(|count| group.admit_consumer(count, is_durable, 500).is_ok());
    assert_eq!((admits(true), admits(false)), ([true, false, false], [true, true, false]));
    assert_eq!([Growth::Consumer, Growth::Reader].map(|growth| group.node().rejections(growth)), [2, 1]);
}

#[test]
fn the_reserve_for_dead_letter_targets_ends_before_the_limit() {
    let budget = MemoryBudget::new(100 << 20, Limits::default());
    let has_reserve = |(used, groups): (u64, usize)| {
        assert_eq!(budget.observe(used << 20), Critical);
        Reading::of(&budget).has_reserve_for_target(groups)
    };
    assert_eq!([(90, 10), (90, 100), (93, 0)].map(has_reserve), [true, false, false]);
}

#[test]
fn sleeping_groups_leave_memory_for_waking_at_once() {
    let budget = MemoryBudget::new(256 << 20, Limits::default());
    let admits = |groups: usize| {
        budget.observe((20 << 20) + groups as u64 * (64 << 10));
        budget.admit_raft_group(groups).is_ok()
    };
    assert_eq!([1_000, 2_000].map(admits), [true, false]);
    assert!(budget.pressure() < High, "the measured use alone would admit it");
    assert_eq!(budget.rejections(Growth::Stream), 1);
}

#[test]
fn headroom_for_copies_stops_growth_at_the_leaders_but_not_readers() {
    let budget = MemoryBudget::new(1000, Limits::default());
    let (first, mut second) = (Headroom::new(&budget, 200), Headroom::new(&budget, 200));
    budget.observe(300);
    assert_eq!((Reading::of(&budget).pressure, budget.used()), (High, 300));
    second.set(5000);
    assert_eq!([300, 850].map(|used| budget.observe(used)), [High, Critical]);
    drop((first, second));
    assert_eq!(budget.observe(300), Normal);
}

#[test]
fn large_stream_configurations_leave_headroom_for_the_catalog_and_for_those_in_flight() {
    let budget = MemoryBudget::new(100 << 20, Limits::default());
    budget.observe(40 << 20);
    let mut catalog = Headroom::new(&budget, 20 << 20);
    let in_flight: Vec<_> = (0..100).filter_map(|_| budget.admit_stream_config(0, 100 << 10).ok()).collect();
    assert_eq!(in_flight.len(), 13);
    drop(in_flight);
    assert!(budget.admit_stream_config(0, 100 << 10).is_ok());
    catalog.set(30 << 20);
    let changes = [(0, 100 << 10), (1000, 100 << 10), (0, 1000), (100_000, 100_010), (100_000, 1000)];
    assert_eq!(
        changes.map(|(old, new)| budget.admit_stream_config(old, new).is_ok()),
        [false, false, true, true, true]
    );
    assert!(budget.admit_stream(0).is_ok());
    catalog.set(45 << 20);
    assert!(budget.admit_stream(0).is_err());
    drop(catalog);
    budget.set_peer_pressure(High);
    assert_eq!([1000, 100 << 10].map(|new| budget.admit_stream_config(0, new).is_ok()), [true, false]);
}

#[test]
fn large_consumer_configurations_leave_headroom_for_their_copies() {
    let group = GroupBudget::new(MemoryBudget::new(100 << 20, Limits::default()));
    group.node().observe(30 << 20);
    let admits = |is_durable| [1000, 100 << 10].map(|bytes| group.admit_consumer(300, is_durable, bytes).is_ok());
    assert_eq!(admits(true), [true, true]);
    let _replicas = Headroom::new(group.node(), 60 << 20);
    assert_eq!([true, false].map(admits), [[true, false]; 2]);
    assert_eq!([100_010, 200_000].map(|new| group.admit_consumer_update(100_000, new).is_ok()), [true, false]);
}

#[test]
fn many_consumers_make_a_full_node_critical_earlier() {
    let pressure_at = |used_mib: u64, consumers: usize| {
        let budget = MemoryBudget::new(256 << 20, Limits::default());
        let mut headroom = Headroom::new(&budget, 0);
        headroom.set_consumers(consumers, 0);
        let with_them = budget.observe(used_mib << 20);
        drop(headroom);
        assert_eq!(budget.consumer_copy_bytes(), 0);
        with_them
    };
    assert_eq!([170, 185, 200].map(|used| pressure_at(used, 17_000)), [Elevated, High, Critical]);
    assert_eq!(pressure_at(200, 1_000), High);
    assert_eq!(pressure_at(170, 100_000), Elevated);
}

#[test]
fn pending_messages_beyond_their_share_leave_headroom_for_their_copies() {
    let pressure_at = |used_mib: u64, pending: usize| {
        let budget = MemoryBudget::new(256 << 20, Limits::default());
        let mut headroom = Headroom::new(&budget, 0);
        headroom.set_consumers(1, pending);
        let with_them = budget.observe(used_mib << 20);
        drop(headroom);
        assert_eq!((budget.copy_bytes(), budget.consumer_copy_bytes()), (0, 0));
        with_them
    };
    assert_eq!([500_000, 800_000, 1_500_000].map(|pending| pressure_at(130, pending)), [Normal, Elevated, High]);
    assert_eq!([100_000, 500_000].map(|pending| pressure_at(190, pending)), [High, Critical]);
}
