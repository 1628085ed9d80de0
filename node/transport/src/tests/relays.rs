use super::*;

const TWO: NodeId = NodeId::new(2);
const THREE: NodeId = NodeId::new(3);

fn secret(text: &str) -> Option<Arc<ClusterSecret>> {
    Some(Arc::new(ClusterSecret::parse(text).unwrap()))
}

fn member(name: &str, node_id: u64) -> Node {
    let node = node(name, node_id);
    node.handler.hello.lock().format_level = FormatLevel::FIVE;
    *node.handler.secret.lock() = secret("the secret of the cluster");
    let task = node.transport.add_link_thread();
    std::thread::spawn(|| tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(task));
    node
}

/// The first node dials the second at an address that never answers, and may use the third as its relay.
async fn triangle() -> ([Node; 3], std::net::TcpListener) {
    let [one, two, three] = [member("one", 1), member("two", 2), member("three", 3)];
    let (black_hole, nowhere) = listener();
    one.transport.set_targets(vec![target("two", nowhere), target("three", three.addr)]);
    three.transport.set_targets(vec![target("one", one.addr), target("two", two.addr)]);
    until("the relay's links", || three.transport.peers().len() == 2 && one.transport.is_up(THREE)).await;
    *one.handler.relays.lock() = vec![THREE];
    ([one, two, three], black_hole)
}

#[tokio::test]
async fn a_relay_carries_the_link_and_bulk_connections_and_the_link_leaves_it_without_a_break() {
    let ([one, two, three], black_hole) = triangle().await;
    until("the relayed link", || one.transport.first_hop(TWO) == Some(THREE)).await;
    assert!(three.transport.is_relaying(TWO) && three.transport.is_relaying(NodeId::new(1)));
    let mut bulk = one.transport.open_bulk(TWO, Bytes::from_static(b"echo")).await.unwrap();
    bulk.write_u32(7).await.unwrap();
    assert_eq!(bulk.read_u32().await.unwrap(), 7);
    assert!(three.handler.events().iter().all(|event| matches!(event, Event::Up(_))));

    one.transport.set_targets(vec![target("two", two.addr), target("three", three.addr)]);
    drop(black_hole);
    let (mut sent, began) = (Vec::new(), Instant::now());
    let mut exchange = async || {
        sent.push(Bytes::from(vec![sent.len() as u8; 100_000]));
        one.transport.send(TWO, Kind::Service, &sent[sent.len() - 1..]).unwrap();
        assert_eq!(one.transport.request(TWO, Kind::Usage, &[], PATIENCE).await.unwrap(), "echo:");
    };
    while one.transport.first_hop(TWO) != Some(TWO) {
        assert!(began.elapsed() < PATIENCE, "the link keeps its relay");
        exchange().await;
    }
    drop(bulk);
    until("the relay is idle", || !three.transport.is_relaying(TWO)).await;
    three.transport.shutdown();
    until("the relay is gone", || !one.transport.is_up(THREE)).await;
    exchange().await;
    assert!(two.handler.messages() == sent);
    assert_eq!(one.handler.count(&Event::Down(TWO)), 0);
}

#[tokio::test]
async fn a_relay_does_not_link_nodes_that_share_no_secret() {
    let ([one, two, _three], _black_hole) = triangle().await;
    *two.handler.secret.lock() = secret("the secret of another cluster");
    sleep(Duration::from_millis(600)).await;
    assert!(!one.transport.is_up(TWO));
    *two.handler.secret.lock() = one.handler.secret();
    until("the relayed link", || one.transport.first_hop(TWO) == Some(THREE)).await;
}

#[tokio::test]
async fn a_relayed_link_ends_when_the_direct_address_refuses_it() {
    let ([one, _two, three], black_hole) = triangle().await;
    until("the relayed link", || one.transport.first_hop(TWO) == Some(THREE)).await;
    let strict = member("two", 2);
    *strict.handler.refuse.lock() = Some(Refusal::Temporary("not this node".to_owned()));
    one.transport.set_targets(vec![target("two", strict.addr), target("three", three.addr)]);
    drop(black_hole);
    until("the link is down", || one.handler.count(&Event::Down(TWO)) == 1).await;
    sleep(Duration::from_millis(600)).await;
    assert_eq!(one.handler.count(&Event::Up(TWO)), 1);
}
