//! Large operations advance in bounded steps, counted by a task that shares their thread.

use super::*;
use crate::stats::Paging;

const MANY: usize = 20_000;

/// Waits until `count` is `end`, and returns the most that it changed between two turns of this task.
async fn largest_step(start: usize, end: usize, count: impl Fn() -> usize) -> usize {
    let (mut last, mut largest) = (start, 0);
    let watch = async {
        while last != end {
            let now = count();
            (largest, last) = (largest.max(now.abs_diff(last)), now);
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), watch).await.unwrap_or_else(|_| panic!("{} is not {end}", count()));
    largest
}

fn index_is_empty(broker: &Broker) -> bool {
    let index = &broker.global.inner.interest.lock().index;
    index.bytes == 0 && index.filters.is_empty()
}

#[tokio::test]
async fn subscribing_unsubscribing_and_disconnecting_are_sliced_on_every_node() {
    let nodes = joined(2).await;
    let (near, far) = (&nodes[0].server.broker, &nodes[1].server.broker);
    let mut client = Client::new(&nodes[0].server).await;
    let count = || near.stats().subscriptions + far.peer_interest_counts()[0].1;
    let subs: String = (0..MANY)
        .map(|n| format!("SUB {} {n}\r\n", [format!("a.{n}.b"), format!("a.{n}.*"), format!("a q{n}")][n % 3]))
        .collect();
    assert!(tokio::join!(client.send(&subs), largest_step(0, 2 * MANY, count)).1 < 2_500);
    let unsubs: String = (0..MANY / 2).map(|n| format!("UNSUB {n}\r\n")).collect();
    assert!(tokio::join!(client.send(&unsubs), largest_step(2 * MANY, MANY, count)).1 < 2_500);
    let conn = Arc::downgrade(&near.inner.all_conns()[0]);
    drop(client);
    assert!(largest_step(MANY, 0, count).await < 2_500);
    until("all is freed", || index_is_empty(near) && index_is_empty(far) && conn.strong_count() == 0).await;
}

#[tokio::test]
async fn a_peer_learns_and_forgets_interest_in_slices_while_it_changes() {
    let nodes = cluster(2);
    let (near, far) = (&nodes[0].server.broker, &nodes[1].server.broker);
    let conn = detached(near).unwrap();
    assert!((0..MANY).all(|n| subscribe(&conn, &format!("a.{n:05}"), None, MANY + n)));
    let known = || far.peer_interest_counts().first().map_or(0, |(_, count)| *count);
    while known() < MANY / 4 {
        tokio::task::yield_now().await;
    }
    assert!(known() < MANY / 2);
    // One filter moves behind the sync's cursor, one ends behind it and one ends ahead of it.
    subscribe(&conn, "a.19999", None, 0);
    ["39999", "20000", "39998"].iter().for_each(|sid| near.global.unsubscribe(&conn, sid.as_bytes(), None));
    let request = Inbound { reply: Some(b"a.19997"), ..message("service", b"") };
    near.global.publish_from(&mut Default::default(), &conn, &request);
    nodes[0].transport.ping(nodes[1].id).unwrap().answer(Duration::from_secs(10)).await.unwrap();
    assert!(
        far.global.has_interest(b"a.19997") && !far.global.has_interest(b"a.19996"),
        "a reply's interest goes first"
    );
    assert!(largest_step(known(), MANY - 2, known).await < 5_000);
    assert_eq!(
        [b"a.19999", b"a.00000", b"a.19998"].map(|subject| far.global.has_interest(subject)),
        [true, false, false]
    );
    assert_eq!(far.peer_subscriptions(nodes[0].id).len(), MANY - 2);
    let (total, page) = near.list_subscriptions(None, None, Paging { offset: 1000, limit: 700 });
    assert_eq!((total, page.len(), page[699].1.subject.as_str()), (MANY - 2, 700, "a.01699"));
    assert_eq!(near.list_subscriptions(None, Some("a.15000"), Paging::default()).0, 1);

    let bytes = || far.global.inner.interest.lock().index.bytes;
    let before = bytes();
    far.peer_down(nodes[0].id);
    assert!(!far.global.has_interest(b"a.19999"), "it stops counting at once");
    assert!(largest_step(before, 0, bytes).await < 3 * subscribe::upkeep::SLICE_BYTES);
}

#[tokio::test]
async fn a_huge_fanout_is_sliced_keeps_its_order_and_delays_no_other_subject() {
    let server = server();
    let (broker, mut client) = (&server.broker, Client::new(&server).await);
    let conn = detached(broker).unwrap();
    for n in 0..MANY {
        subscribe(&conn, ["big.*", "big.a"][n % 2], (n % 3 == 0).then(|| n.to_string()).as_deref(), n);
    }
    client.send("SUB *.a q 1\r\nSUB other 2\r\n").await;
    client.expect_nothing().await;
    let delivered = || conn.0.out.lock().messages as usize;
    for n in b'0'..=b'9' {
        assert!(broker.global.publish(&message("big.a", &[n])));
    }
    broker.global.publish(&message("small.a", b""));
    broker.global.publish(&message("other", b""));
    subscribe(&conn, "big.a", None, MANY);
    assert!(largest_step(0, 10 * MANY, delivered).await <= state::interest::backlog::TURN_UNITS);
    let big: String = (0..10).map(|n| format!("MSG big.a 1 1\r\n{n}\r\n")).collect();
    client.expect(&format!("MSG other 2 0\r\n\r\n{big}MSG small.a 1 0\r\n\r\n")).await;
    // A client's next operation waits for its fan-out.
    client.send("PUB big.a 0\r\n\r\nPING\r\n").await;
    client.expect("MSG big.a 1 0\r\n\r\nPONG\r\n").await;
    for (_, detail) in broker.list_subscriptions(None, None, Paging { offset: 2, limit: usize::MAX }).1 {
        let detail = serde_json::json!(detail);
        assert_eq!(detail["msgs"], if detail["sid"] == "20000" { 1 } else { 11 }, "{detail}");
    }
}

#[tokio::test]
async fn a_session_yields_while_its_socket_is_full() {
    let server = server();
    let mut client = Client::new(&server).await;
    let flood = "PUB a 0\r\n\r\n".repeat(200_000);
    let step = largest_step(0, 200_000, || server.broker.stats().in_msgs as usize);
    assert!(tokio::join!(client.send(&flood), step).1 < 17_000);
}
