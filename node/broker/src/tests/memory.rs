//! The broker stays within its share of the memory budget.

use headwater_core::memory::{Growth, Limit, Limits, MemoryBudget, Pool};

use super::*;
use crate::client::tests::serve;
use crate::memory::{RESERVED_CONNECTIONS, RESERVED_SUBSCRIPTIONS, Use};

pub(super) fn limited(mib: u64) -> (Server, Arc<MemoryBudget>) {
    let budget = MemoryBudget::new(mib << 20, Limits::default());
    (serve(ServerInfo { budget: Arc::clone(&budget), ..ServerInfo::new("SID", "one") }), budget)
}

#[tokio::test]
async fn slow_readers_are_closed_while_a_healthy_one_gets_everything() {
    let (server, budget) = limited(64);
    let mut clients = Vec::new();
    for _ in 0..101 {
        let mut client = Client::new(&server).await;
        client.send("SUB a 1\r\n").await;
        client.expect_nothing().await;
        clients.push(client);
    }
    let (healthy, body) = (&mut clients[100], "x".repeat(20_000));
    for _ in 0..150 {
        healthy.send(&format!("PUB a 20000\r\n{body}\r\n")).await;
        healthy.expect(&format!("MSG a 1 20000\r\n{body}\r\n")).await;
        assert!(budget.charged(Pool::Clients) <= 2 * budget.capacity(Pool::Clients) + (1 << 20));
    }
    assert!(server.broker.stats().slow_consumers >= 90);
    clients.drain(..100);
    until("the idle client holds nothing", || budget.charged(Pool::Clients) == 0).await;
}

#[tokio::test]
async fn the_largest_outbox_is_evicted_first() {
    let (server, _) = limited(64);
    let conns = [("a", 1), ("b", 6), ("c", 2)].map(|(subject, count)| {
        let conn = detached(&server.broker).unwrap();
        subscribe(&conn, subject, None, 1);
        // Equal payloads would share their memory.
        let crowded = (0..count)
            .map(|n| vec![16 * count + n; 1 << 20])
            .filter(|payload| server.broker.global.deliver(subject.as_bytes(), &message(subject, payload)).crowded);
        assert_eq!(crowded.count() > 0, subject != "a");
        conn
    });
    until("an eviction", || server.broker.stats().slow_consumers > 0).await;
    assert_eq!(conns.map(|conn| conn.stopped().is_cancelled()), [false, true, false]);
}

#[tokio::test]
async fn large_publishes_take_turns_for_read_buffers() {
    let (server, _) = limited(128);
    let mut clients = Vec::new();
    for _ in 0..40 {
        let mut client = Client::new(&server).await;
        client.send("PING\r\nPUB a 1000000\r\n").await;
        client.expect("PONG\r\n").await;
        clients.push(client);
    }
    Client::new(&server).await.expect_nothing().await;
    assert!(server.broker.inner.memory.used(Use::Input) < 5 << 20);
    let body = "x".repeat(1_000_000) + "\r\n";
    futures::future::join_all(clients.iter_mut().map(|client| client.send(&body))).await;
    until("all arrive", || server.broker.stats().in_msgs == 40).await;
    until("the buffers are freed", || server.broker.inner.memory.used(Use::Input) == 0).await;
}

#[tokio::test]
async fn a_node_out_of_memory_keeps_a_reserve_of_connections_and_subscriptions() {
    let (server, budget) = limited(256);
    let _earlier: Vec<_> = (0..100).map(|_| detached(&server.broker).unwrap()).collect();
    budget.observe(250 << 20);
    let conns: Vec<_> = (0..100).filter_map(|_| detached(&server.broker)).collect();
    assert_eq!(conns.len(), RESERVED_CONNECTIONS);
    assert_eq!((0..100).filter(|n| subscribe(&conns[0], "_INBOX.a.*", None, *n)).count(), RESERVED_SUBSCRIPTIONS);
    assert_eq!([Growth::Connection, Growth::Subscription].map(|growth| budget.rejections(growth)), [36, 84]);
    Client::raw(&server).await.0.expect_end("-ERR 'maximum connections exceeded'\r\n").await;
    server.broker.disconnect(&conns[0]);
    let mut client = Client::new(&server).await;
    client.send("SUB a 1\r\nPUB a 0\r\n\r\n").await;
    client.expect("MSG a 1 0\r\n\r\n").await;
}

#[tokio::test]
async fn remote_interest_counts_against_the_share_for_subscriptions() {
    let (server, _) = limited(4);
    let (broker, peer, mut body) = (&server.broker, NodeId::new(9), Vec::new());
    (0..3000).for_each(|n| peer_wire::put_interest(&mut body, true, n.to_string().as_bytes(), None));
    broker.on_peer_message(peer, &Account::GLOBAL, Kind::InterestSync, body.into());
    let conn = detached(broker).unwrap();
    let admitted = || (0..3000).filter(|n| subscribe(&conn, "a", None, *n)).count();
    assert_eq!(admitted(), RESERVED_SUBSCRIPTIONS);
    broker.peer_down(peer);
    until("a quarter of 4 MiB is free", || admitted() == (1 << 20) / state::subscription::cost_bytes(b"a", None)).await;
    let (total, page) = broker.list_subscriptions(None, None, stats::Paging::default());
    assert!(total > 2000 && (100..500).contains(&page.len()), "a page is bounded too");
}

#[tokio::test]
async fn queues_of_the_nodes_own_messages_are_bounded() {
    let (server, _) = limited(256);
    let (broker, payload) = (&server.broker, vec![0; 1 << 20]);
    let conn = detached(broker).unwrap();
    assert!((0..20).all(|n| subscribe(&conn, "fan", None, n)));
    broker.global.add_stream(headwater_core::ids::StreamId::new(1), &["stored".to_owned()]);
    for subject in ["fan", "stored"] {
        assert_eq!(
            (0..100).filter(|_| broker.global.emit(subject.as_bytes(), &message(subject, &payload)).any).count(),
            8
        );
    }
}

#[tokio::test]
async fn the_connection_limit_can_be_raised() {
    let budget = MemoryBudget::new(u64::MAX, Limits::default().with(Limit::Connections, 200_000));
    assert_eq!(Broker::new(ServerInfo { budget, ..ServerInfo::new("SID", "one") }).limits().connections_max, 200_000);
}

#[tokio::test]
async fn a_burst_from_a_peer_waits_for_its_fanout_instead_of_being_dropped() {
    const SUBSCRIBERS: usize = 40;
    const MESSAGES: usize = 30_000;
    let nodes = joined(2).await;
    let (near, far) = (&nodes[0].server.broker, &nodes[1].server.broker);
    // The backlog may hold 4 MiB, which is about a third of the burst.
    far.inner.memory.budget().set_limit(128 << 20);
    let mut reader = Client::new(&nodes[1].server).await;
    reader.send(&(0..SUBSCRIBERS).map(|n| format!("SUB a {n:02}\r\n")).collect::<String>()).await;
    reader.expect_nothing().await;
    interest_everywhere(&nodes, "a").await;
    for _ in 0..MESSAGES {
        assert!(near.global.publish(&message("a", b"")));
    }
    let fanout: String = (0..SUBSCRIBERS).map(|n| format!("MSG a {n:02} 0\r\n\r\n")).collect();
    for _ in 0..MESSAGES {
        reader.expect(&fanout).await;
    }
}
