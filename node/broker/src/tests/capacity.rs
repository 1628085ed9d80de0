//! Senders that can wait reserve capacity at their receivers.

use headwater_core::memory::{Capacity, Pool};

use super::memory::limited;
use super::*;
use crate::payloads::SEARCHES;
use crate::state::eviction::STALL_TIMEOUT;

const MIB: usize = 1 << 20;

/// A client that never reads.
fn stalled(broker: &Broker, filter: &str) -> ConnHandle {
    let conn = detached(broker).unwrap();
    assert!(subscribe(&conn, filter, None, 1));
    conn
}

fn has_capacity(router: &Router, to: &str, bytes: usize) -> bool {
    matches!(router.reserve(to.as_bytes(), bytes, bytes), Capacity::Reserved(_))
}

/// Sends different messages of 256 KiB while there is capacity, and returns how many.
fn fill(router: &Router, to: &str) -> usize {
    let send = |number: &usize| {
        let mut payload = format!("{to} {number}").into_bytes();
        payload.resize(MIB / 4, 0);
        has_capacity(router, to, payload.len()) && router.deliver(to.as_bytes(), &message(to, &payload)).any
    };
    (0..1000).take_while(send).count()
}

#[tokio::test]
async fn receivers_of_one_large_message_share_its_bytes() {
    let (server, budget) = limited(256);
    let conns: Vec<_> = (0..100).map(|n| stalled(&server.broker, &format!("in.{n}"))).collect();
    for n in 0..100 {
        let (to, payload) = (format!("in.{n}"), vec![7; 8 * MIB]);
        assert!(server.broker.global.deliver(to.as_bytes(), &message(&to, &payload)).any);
    }
    assert!((8 * MIB..9 * MIB).contains(&budget.charged(Pool::Clients)));
    assert!(conns.iter().all(|conn| !conn.stopped().is_cancelled()));
}

#[tokio::test]
async fn a_client_that_does_not_read_leaves_capacity_for_others() {
    let (server, _) = limited(256);
    let (router, conns) = (&server.broker.global, ["slow", "other"].map(|it| stalled(&server.broker, it)));
    assert!((8..32).contains(&fill(router, "slow")));
    assert!(has_capacity(router, "other", MIB) && !conns[0].stopped().is_cancelled());
}

#[tokio::test]
async fn an_observer_of_all_subjects_neither_speaks_for_a_receiver_nor_delays_it() {
    let (server, _) = limited(256);
    let (router, _slow) = (&server.broker.global, stalled(&server.broker, "slow.*"));
    fill(router, "slow.1");
    let _observer = stalled(&server.broker, ">");
    assert!(!has_capacity(router, "slow.1", 100));
    fill(router, "anything");
    let _idle = stalled(&server.broker, "idle.*");
    assert!(has_capacity(router, "idle.1", 100));
}

#[tokio::test]
async fn one_account_cannot_take_all_capacity() {
    let (server, _) = limited(256);
    let (greedy, other) = (&server.broker.global, server.broker.router(&Account::new("other")));
    let _conns: Vec<_> = (0..100).map(|n| stalled(&server.broker, &n.to_string())).collect();
    (0..100).for_each(|n| _ = fill(greedy, &n.to_string()));
    let offered = |router: &Router| offer::Offer::decode(&router.offer()).unwrap().0.bytes;
    assert_eq!((offered(greedy), offered(&other) >= MIB), (0, true));
}

#[tokio::test(start_paused = true)]
async fn clients_that_hold_memory_without_reading_lose_it_when_another_waits() {
    let (server, _) = limited(256);
    let router = &server.broker.global;
    let conns: Vec<_> = (0..100).map(|n| stalled(&server.broker, &n.to_string())).collect();
    let holders = (0..100).filter(|n| fill(router, &n.to_string()) > 0).count();
    let (next, started) = (stalled(&server.broker, "next"), tokio::time::Instant::now());
    while !has_capacity(router, "next", MIB) {
        assert!(started.elapsed() < 2 * STALL_TIMEOUT);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(started.elapsed() >= STALL_TIMEOUT && !next.stopped().is_cancelled());
    assert_eq!(conns.iter().filter(|conn| conn.stopped().is_cancelled()).count(), holders);
}

#[tokio::test(start_paused = true)]
async fn subscribers_that_do_not_read_do_not_keep_the_links_paused() {
    let (server, _) = limited(256);
    let (broker, started) = (&server.broker, tokio::time::Instant::now());
    let _conns: Vec<_> = (0..200).map(|_| stalled(broker, "fan")).collect();
    for number in 0..150 {
        broker.global.deliver(b"fan", &message("fan", &vec![number; 100_000]));
        while broker.is_behind() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    assert!(started.elapsed() < Duration::from_secs(1), "{:?}", started.elapsed());
}

#[tokio::test]
async fn large_messages_for_many_subscribers_pause_the_links_for_few_turns() {
    let (server, _) = limited(256);
    let _conns: Vec<_> = (0..500).map(|_| stalled(&server.broker, "fan")).collect();
    for number in 0..15 {
        server.broker.global.deliver(b"fan", &message("fan", &vec![number; MIB]));
    }
    let mut turns = 0;
    while server.broker.is_behind() {
        tokio::task::yield_now().await;
        turns += 1;
    }
    assert!((1..=4).contains(&turns), "{turns} turns");
}

#[tokio::test(start_paused = true)]
async fn a_backlog_stops_waiting_for_compression_once_it_would_pause_the_links() {
    let (server, _) = limited(256);
    let conns: Vec<_> = (0..200).map(|_| stalled(&server.broker, "fan")).collect();
    conns.iter().for_each(|conn| conn.0.out.set_held_up(true));
    let deliver = |number| server.broker.global.deliver(b"fan", &message("fan", &vec![number; MIB]));
    deliver(0);
    tokio::time::sleep(Duration::from_millis(20)).await;
    (1..12).for_each(|number| _ = deliver(number));
    assert!(server.broker.is_behind());
    tokio::time::sleep(Duration::from_millis(20)).await;
    assert!(!server.broker.is_behind());
}

#[tokio::test]
async fn a_large_message_that_closes_its_subscribers_is_fanned_out_in_turns() {
    let (server, _) = limited(256);
    let (broker, payload) = (&server.broker, vec![7; 8 * MIB]);
    let conns: Vec<_> = (0..100).map(|_| stalled(broker, "fan")).collect();
    let closed = || conns.iter().filter(|conn| conn.stopped().is_cancelled()).count();
    for _ in 0..20 {
        let before = closed();
        broker.global.deliver(b"fan", &message("fan", &payload));
        assert!(closed() - before <= 1, "{} closed in one turn", closed() - before);
        while broker.is_behind() {
            tokio::task::yield_now().await;
        }
    }
    assert_eq!(closed(), conns.len());
}

#[tokio::test]
async fn a_large_message_that_closes_a_whole_queue_group_is_looked_up_once() {
    let (server, _) = limited(256);
    let (broker, payload) = (&server.broker, vec![7; 8 * MIB]);
    let conns: Vec<_> = (0..100).map(|_| stalled(broker, "fill")).collect();
    assert!(conns.iter().all(|conn| subscribe(conn, "jobs", Some("workers"), 2)));
    // This client is one message ahead, so it is closed when the others are at their limit.
    let gauge = stalled(broker, "fill");
    assert!(subscribe(&gauge, "ahead", None, 2));
    broker.global.deliver(b"ahead", &message("ahead", &payload));
    while !gauge.stopped().is_cancelled() {
        broker.global.deliver(b"fill", &message("fill", &payload));
        while broker.is_behind() {
            tokio::task::yield_now().await;
        }
    }
    let closed = || conns.iter().filter(|conn| conn.stopped().is_cancelled()).count();
    let before = (closed(), SEARCHES.get());
    broker.global.deliver(b"jobs", &message("jobs", &payload));
    assert_eq!((before.0, closed(), SEARCHES.get() - before.1), (0, conns.len(), 1));
}
