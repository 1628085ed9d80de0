mod relays;

use std::net::SocketAddr;

use headwater_core::ban::Ban;
use headwater_core::format_level::FormatLevel;
use rand::Rng as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::test_support::*;
use super::*;

fn quick() -> Timing {
    Timing {
        ping_after: Duration::from_millis(50),
        backoff_min: Duration::from_millis(10),
        backoff_max: Duration::from_millis(50),
        ..Timing::default()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Event {
    Up(NodeId),
    Down(NodeId),
    Message(NodeId, Kind, Bytes),
    TurnEnd(NodeId),
    Bulk(NodeId, Bytes),
    Banned(Ban),
}

struct Recorder {
    hello: Mutex<LocalHello>,
    events: Mutex<Vec<Event>>,
    held: Mutex<Vec<Respond>>,
    refuse: Mutex<Option<Refusal>>,
    secret: Mutex<Option<Arc<ClusterSecret>>>,
    is_behind: Mutex<bool>,
    relays: Mutex<Vec<NodeId>>,
}

impl Recorder {
    fn new(name: &str, node_id: NodeId, addr: SocketAddr) -> Arc<Recorder> {
        let hello = LocalHello {
            cluster_id: None,
            node_name: name.to_owned(),
            node_id,
            boot_epoch: 1,
            last_boot_epoch: None,
            log_end: None,
            client_addr: "c".to_owned(),
            cluster_addr: addr.to_string(),
            http_addr: "h".to_owned(),
            empty: true,
            version: "1".to_owned(),
            format_level: FormatLevel::ONE,
        };
        Arc::new(Recorder {
            hello: Mutex::new(hello),
            events: Mutex::default(),
            held: Mutex::default(),
            refuse: Mutex::default(),
            secret: Mutex::default(),
            is_behind: Mutex::default(),
            relays: Mutex::default(),
        })
    }

    fn events(&self) -> Vec<Event> {
        self.events.lock().clone()
    }

    fn messages(&self) -> Vec<Bytes> {
        let bodies = |event: &Event| if let Event::Message(_, _, body) = event { Some(body.clone()) } else { None };
        self.events.lock().iter().filter_map(bodies).collect()
    }

    fn count(&self, wanted: &Event) -> usize {
        self.events.lock().iter().filter(|event| *event == wanted).count()
    }
}

impl PeerHandler for Recorder {
    fn local_hello(&self) -> LocalHello {
        self.hello.lock().clone()
    }
    fn secret(&self) -> Option<Arc<ClusterSecret>> {
        self.secret.lock().clone()
    }
    fn on_hello(&self, _: &PeerHello) -> Result<(), Refusal> {
        self.refuse.lock().clone().map_or(Ok(()), Err)
    }
    fn on_banned(&self, ban: &Ban) {
        self.events.lock().push(Event::Banned(ban.clone()));
    }
    fn on_called(&self, _: &PeerHello) {}
    fn on_up(&self, peer: &PeerHello) {
        self.events.lock().push(Event::Up(peer.node_id));
    }
    fn on_down(&self, node_id: NodeId) {
        self.events.lock().push(Event::Down(node_id));
    }
    fn on_message(&self, from: NodeId, kind: Kind, body: Bytes) {
        self.events.lock().push(Event::Message(from, kind, body));
    }
    fn on_request(&self, _: NodeId, kind: Kind, body: Bytes, respond: Respond) {
        match kind {
            Kind::Usage => respond.send(Ok(vec![Bytes::from_static(b"echo:"), body])),
            Kind::Join => respond.send(Err(Rejection::failed("no such thing"))),
            Kind::Vote => drop(respond),
            _ => self.held.lock().push(respond),
        }
    }
    fn on_turn_end(&self, from: NodeId) {
        self.events.lock().push(Event::TurnEnd(from));
    }
    fn is_behind(&self) -> bool {
        *self.is_behind.lock()
    }
    fn behind_wait_max(&self) -> Duration {
        PATIENCE
    }
    fn relays_to(&self, _: &str) -> Vec<NodeId> {
        self.relays.lock().clone()
    }
    fn on_bulk(&self, from: NodeId, bulk: BulkStream) {
        self.events.lock().push(Event::Bulk(from, bulk.header));
        tokio::spawn(async move {
            let (mut read, mut write) = tokio::io::split(bulk.stream);
            tokio::io::copy(&mut read, &mut write).await
        });
    }
}

struct Node {
    handler: Arc<Recorder>,
    transport: Transport,
    addr: SocketAddr,
}

fn node(name: &str, node_id: u64) -> Node {
    let (listener, addr) = listener();
    let handler = Recorder::new(name, NodeId::new(node_id), addr);
    let transport = Transport::start_with(listener, Arc::clone(&handler) as Arc<dyn PeerHandler>, quick());
    Node { handler, transport, addr }
}

async fn pair() -> (Node, Node) {
    link(node("one", 1), node("two", 2)).await
}

async fn link(one: Node, two: Node) -> (Node, Node) {
    one.transport.set_targets(vec![target("two", two.addr)]);
    two.transport.set_targets(vec![target("one", one.addr)]);
    until("both links up", || one.transport.is_up(NodeId::new(2)) && two.transport.is_up(NodeId::new(1))).await;
    (one, two)
}

/// Only the first has link threads, and so has one on each end of a link.
async fn pair_with_link_threads() -> (Node, Node) {
    let (one, two) = (node("one", 1), node("two", 2));
    for task in [one.transport.add_link_thread(), one.transport.add_link_thread()] {
        std::thread::spawn(|| {
            tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(task)
        });
    }
    link(one, two).await
}

#[tokio::test]
async fn link_threads_carry_frames_in_order_in_both_directions_and_up_to_a_shutdown() {
    let (one, two) = pair_with_link_threads().await;
    let bodies: Vec<Bytes> = (0..300u32).map(|n| vec![n as u8; n as usize % 4 * 70_000].into()).collect();
    for (from, to, id) in [(&two, &one, 1), (&one, &two, 2)] {
        let answer = from.transport.request(NodeId::new(id), Kind::Usage, &bodies[3..4], PATIENCE).await.unwrap();
        assert_eq!(answer[5..], bodies[3]);
        bodies.chunks(1).for_each(|body| from.transport.send(NodeId::new(id), Kind::Service, body).unwrap());
        until("all messages", || to.handler.messages().len() == bodies.len()).await;
        assert!(to.handler.messages() == bodies);
    }
    one.transport.send(NodeId::new(2), Kind::Service, &[]).unwrap();
    one.transport.shutdown();
    until("the last message", || two.handler.messages().len() > bodies.len()).await;
    until("the link is down", || !two.transport.is_up(NodeId::new(1))).await;
}

/// The test blocks the thread that both transports run on.
#[tokio::test]
async fn a_link_thread_sends_while_the_transports_thread_is_blocked_but_not_for_long() {
    let (one, _two) = pair_with_link_threads().await;
    let (peer, began) = (NodeId::new(2), std::time::Instant::now());
    let is_sent = || {
        one.transport.send(peer, Kind::Service, &[]).unwrap();
        std::thread::sleep(quick().ping_after);
        one.transport.queued_bytes(peer) == 0
    };
    while !is_sent() {
        assert!(began.elapsed() < PATIENCE, "it does not send");
    }
    while (0..10).any(|_| is_sent()) {
        assert!(began.elapsed() < PATIENCE, "it still sends");
    }
    until("the link is replaced", || one.handler.count(&Event::Down(peer)) > 0 && one.transport.is_up(peer)).await;
}

#[tokio::test]
async fn messages_keep_their_order_and_end_in_a_turn() {
    let (one, two) = pair().await;
    for n in 0..500u32 {
        let parts = [Bytes::from(n.to_le_bytes().to_vec()), Bytes::from(vec![n as u8; (n as usize % 3) * 4000])];
        one.transport.send(NodeId::new(2), Kind::Service, &parts).unwrap();
    }
    until("all messages", || two.handler.messages().len() == 500).await;
    for (n, body) in two.handler.messages().iter().enumerate() {
        assert_eq!(body[..4], (n as u32).to_le_bytes());
        assert_eq!(body.len(), 4 + (n % 3) * 4000);
    }
    assert_eq!(two.handler.events().last(), Some(&Event::TurnEnd(NodeId::new(1))));
    until("queue drained", || one.transport.queued_bytes(NodeId::new(2)) == 0).await;
    assert_eq!(one.transport.peers().len(), 1);
    assert_eq!(one.transport.peers()[0].node_name, "two");
}

#[tokio::test]
async fn both_ends_count_the_same_traffic_and_keep_it_when_a_link_is_replaced() {
    let (one, two) = pair_with_link_threads().await;
    let (first, second, body) = (NodeId::new(1), NodeId::new(2), [Bytes::from_static(b"hi")]);
    for round in 1..=2 {
        one.transport.send(second, Kind::Service, &body).unwrap();
        one.transport.ping(second).unwrap().answer(PATIENCE).await.unwrap();
        assert_eq!(one.transport.request(second, Kind::Usage, &body, PATIENCE).await.unwrap(), "echo:hi");
        let (asked, answered) = (Tally { msgs: 2 * round, bytes: 4 * round }, Tally { msgs: round, bytes: 7 * round });
        until("the counts", || {
            one.transport.traffic_with(second) == Some((1, Traffic { sent: asked, received: answered }))
                && two.transport.traffic() == Traffic { sent: answered, received: asked }
        })
        .await;
        let lost = one.handler.count(&Event::Down(second));
        two.transport.hang_up(first);
        until("a new link", || one.handler.count(&Event::Down(second)) > lost && one.transport.is_up(second)).await;
    }
}

#[tokio::test]
async fn requests_end_in_an_answer_an_error_or_a_timeout() {
    let (one, two) = pair().await;
    let ask = |kind, limit| {
        let transport = one.transport.clone();
        async move { transport.request(NodeId::new(2), kind, &[Bytes::from_static(b"hi")], limit).await }
    };
    assert_eq!(ask(Kind::Usage, PATIENCE).await.unwrap(), "echo:hi");
    assert_eq!(ask(Kind::Join, PATIENCE).await, Err(RequestError::Remote(Rejection::failed("no such thing"))));
    assert_eq!(ask(Kind::Vote, PATIENCE).await, Err(RequestError::Remote(Rejection::Dropped)));
    assert_eq!(ask(Kind::Service, Duration::from_millis(20)).await, Err(RequestError::Timeout));
    // The late answer to the request that timed out must not reach the next one.
    two.handler.held.lock().pop().unwrap().send(Ok(vec![Bytes::from_static(b"late")]));
    assert_eq!(ask(Kind::Usage, PATIENCE).await.unwrap(), "echo:hi");
    let unknown = one.transport.request(NodeId::new(77), Kind::Usage, &[], PATIENCE).await;
    assert_eq!(unknown, Err(RequestError::Unreachable(Unreachable::Down)));
}

#[tokio::test]
async fn large_frames_pass_whole_and_longer_ones_are_refused() {
    let (one, two) = pair().await;
    let mut body = vec![0; 6 << 20];
    rand::rng().fill_bytes(&mut body);
    let body = Bytes::from(body);
    let answer =
        one.transport.request(NodeId::new(2), Kind::Usage, std::slice::from_ref(&body), PATIENCE).await.unwrap();
    assert_eq!(answer[5..], body);
    one.transport.send(NodeId::new(2), Kind::Service, &[body.slice(..10_000), body.slice(10_000..)]).unwrap();
    until("large message", || two.handler.messages().len() == 1).await;
    assert_eq!(two.handler.messages()[0], body);
    let too_long = Bytes::from(vec![0; frame::FRAME_BYTES_MAX]);
    assert_eq!(one.transport.send(NodeId::new(2), Kind::Service, &[too_long]), Err(Unreachable::TooLong));
}

#[tokio::test]
async fn a_peer_with_level_4_gets_frames_beyond_64_mib_and_an_older_one_keeps_its_link() {
    let (one, two) = (node("one", 1), node("two", 2));
    two.handler.hello.lock().format_level = FormatLevel::FOUR;
    let (one, two) = link(one, two).await;
    let mut block = vec![0; 1_000_003];
    rand::rng().fill_bytes(&mut block);
    let parts = vec![Bytes::from(block); 68];
    one.transport.send(NodeId::new(2), Kind::Routed, &parts).unwrap();
    one.transport.send(NodeId::new(2), Kind::Routed, &[]).unwrap();
    until("both messages", || two.handler.messages().len() == 2).await;
    let joined = &two.handler.messages()[0];
    assert!(joined.chunks(parts[0].len()).eq(parts.iter().map(|part| &part[..])));
    until("queue drained", || one.transport.queued_bytes(NodeId::new(2)) == 0).await;

    assert_eq!(two.transport.send(NodeId::new(1), Kind::Routed, &parts), Err(Unreachable::TooLong));
    assert!(two.transport.request(NodeId::new(1), Kind::Usage, &[], PATIENCE).await.is_ok());
    let too_large = [32 << 20, (32 << 20) + 1].map(|bytes| two.transport.is_too_large_for(NodeId::new(1), bytes));
    assert_eq!((too_large, one.transport.is_too_large_for(NodeId::new(2), 64 << 20)), ([false, true], false));
}

#[tokio::test]
async fn a_lost_peer_fails_its_requests_and_comes_back_under_a_new_id() {
    let (one, two) = pair().await;
    let transport = one.transport.clone();
    let waiting = tokio::spawn(async move { transport.request(NodeId::new(2), Kind::Service, &[], PATIENCE).await });
    until("request arrived", || two.handler.held.lock().len() == 1).await;
    two.transport.shutdown();
    assert_eq!(waiting.await.unwrap(), Err(RequestError::LinkLost));
    until("down", || one.handler.count(&Event::Down(NodeId::new(2))) == 1).await;
    assert_eq!(one.transport.send(NodeId::new(2), Kind::Usage, &[]), Err(Unreachable::Down));
    // The same address, a new incarnation.
    let listener = loop {
        match std::net::TcpListener::bind(two.addr) {
            Ok(listener) => break listener,
            Err(_) => sleep(Duration::from_millis(5)).await,
        }
    };
    let reborn = Recorder::new("two", NodeId::new(22), two.addr);
    let _transport = Transport::start_with(listener, Arc::clone(&reborn) as Arc<dyn PeerHandler>, quick());
    until("up again", || one.transport.is_up(NodeId::new(22))).await;
    assert_eq!(
        one.handler.events(),
        [Event::Up(NodeId::new(2)), Event::Down(NodeId::new(2)), Event::Up(NodeId::new(22))]
    );
}

#[tokio::test]
async fn the_link_to_a_silent_peer_is_closed() {
    let one = node("one", 1);
    // Answers the handshake and then sends nothing, like a paused process.
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = silent.local_addr().unwrap();
    one.transport.set_targets(vec![target("silent", addr)]);
    let (mut stream, _) = silent.accept().await.unwrap();
    let (_, mut hello) = hello::receive(&mut stream, NodeId::new(9), None).await.unwrap();
    hello.node_id = NodeId::new(9);
    hello::answer(&mut stream, &hello).await.unwrap();
    until("up", || one.transport.is_up(NodeId::new(9))).await;
    until("link closed", || one.handler.count(&Event::Down(NodeId::new(9))) == 1).await;
}

#[tokio::test]
async fn an_idle_link_stays_up() {
    let (one, two) = pair().await;
    sleep(quick().ping_after * (quick().silent_intervals_max + 4)).await;
    assert!(one.transport.is_up(NodeId::new(2)) && two.transport.is_up(NodeId::new(1)));
    assert_eq!(one.handler.events(), [Event::Up(NodeId::new(2))]);
}

#[tokio::test]
async fn a_link_stays_up_and_loses_nothing_while_its_receiver_is_behind() {
    let (one, two) = pair().await;
    let send = || one.transport.send(NodeId::new(2), Kind::Service, &[]).unwrap();
    *two.handler.is_behind.lock() = true;
    send();
    until("the first message", || two.handler.messages().len() == 1).await;
    send();
    for _ in 0..3 * quick().silent_intervals_max {
        sleep(quick().ping_after).await;
    }
    assert_eq!(one.handler.count(&Event::Down(NodeId::new(2))), 0);
    *two.handler.is_behind.lock() = false;
    until("the second message", || two.handler.messages().len() == 2).await;
}

#[tokio::test]
async fn a_refused_peer_is_not_linked_until_it_is_accepted() {
    let bans = [None, Some(Ban::Forgotten), Some(Ban::Quarantined("stale".to_owned()))];
    for (refusing_side_dials, ban) in bans.iter().flat_map(|ban| [(true, ban), (false, ban)]) {
        let (one, two) = (node("one", 1), node("two", 2));
        *one.handler.refuse.lock() = Some(ban.clone().map_or_else(|| "busy".to_owned().into(), Refusal::Banned));
        let (from, to) = if refusing_side_dials { (&one, &two) } else { (&two, &one) };
        from.transport.set_targets(vec![target("peer", to.addr)]);
        sleep(Duration::from_millis(150)).await;
        until("ban received", || ban.is_none() || !two.handler.events().is_empty()).await;
        assert!(from.transport.peers().is_empty());
        assert!(one.handler.events().is_empty());
        let banned = two.handler.events();
        assert!(banned.iter().all(|event| Some(event) == ban.clone().map(Event::Banned).as_ref()), "{banned:?}");
        *one.handler.refuse.lock() = None;
        until("accepted", || from.transport.peers().len() == 1).await;
    }
}

#[tokio::test]
async fn one_link_per_node_however_many_targets_lead_there() {
    let (one, two) = (node("one", 1), node("two", 2));
    let seeds = vec![target("seed-a", two.addr), target("seed-b", two.addr), target("me", one.addr)];
    one.transport.set_targets(seeds);
    until("up", || one.transport.is_up(NodeId::new(2))).await;
    sleep(Duration::from_millis(200)).await;
    assert_eq!(one.handler.events(), [Event::Up(NodeId::new(2))]);
    // Whichever seed holds the link, the target from the catalog keeps it.
    one.transport.set_targets(vec![target("two", two.addr)]);
    sleep(Duration::from_millis(200)).await;
    assert_eq!(one.handler.events(), [Event::Up(NodeId::new(2))]);
    one.transport.set_targets(vec![]);
    until("removed", || one.handler.count(&Event::Down(NodeId::new(2))) == 1).await;
}

#[tokio::test]
async fn bulk_connections_carry_a_header_and_raw_bytes() {
    let (one, two) = pair().await;
    let mut bulk = one.transport.open_bulk(NodeId::new(2), Bytes::from_static(b"blocks 7")).await.unwrap();
    bulk.write_all(b"raw bytes").await.unwrap();
    bulk.shutdown().await.unwrap();
    let mut back = Vec::new();
    bulk.read_to_end(&mut back).await.unwrap();
    assert_eq!(back, b"raw bytes");
    assert_eq!(two.handler.count(&Event::Bulk(NodeId::new(1), Bytes::from_static(b"blocks 7"))), 1);
    let missing = one.transport.open_bulk(NodeId::new(5), Bytes::new()).await;
    assert_eq!(missing.err().unwrap().kind(), io::ErrorKind::NotConnected);
}

#[tokio::test]
async fn garbage_on_the_cluster_port_ends_only_its_own_connection() {
    let (one, two) = pair().await;
    for garbage in
        [&b"GET / HTTP/1.1\r\n\r\n"[..], b"HWP2\x00\x00\x00\x00\xff\xff\xff\xff", b"HWP2\x09\0\0\0\x02\0\0\0{}"]
    {
        let mut stream = TcpStream::connect(one.addr).await.unwrap();
        stream.write_all(garbage).await.unwrap();
        let mut rest = Vec::new();
        let ended = timeout(PATIENCE, stream.read_to_end(&mut rest)).await;
        assert!(ended.is_ok(), "connection still open");
    }
    two.transport.send(NodeId::new(1), Kind::Vote, &[Bytes::from_static(b"still here")]).unwrap();
    until("message", || one.handler.messages().len() == 1).await;
}

#[tokio::test]
async fn a_new_link_from_a_peer_replaces_its_old_one() {
    let one = node("one", 1);
    let hello = LocalHello { node_id: NodeId::new(5), node_name: "five".to_owned(), ..one.handler.local_hello() };
    let dial = || async {
        let mut stream = TcpStream::connect(one.addr).await.unwrap();
        hello::introduce(&mut stream, hello::Purpose::Link, &hello, None).await.unwrap();
        hello::confirm(&mut stream).await.unwrap();
        stream
    };
    let message = |text: &[u8]| {
        let mut bytes = frame::header(Role::OneWay, 1, 0, text.len()).unwrap().to_vec();
        bytes.extend_from_slice(text);
        bytes
    };
    let mut old = dial().await;
    old.write_all(&message(b"old")).await.unwrap();
    until("old link works", || one.handler.messages().len() == 1).await;
    let mut new = dial().await;
    new.write_all(&message(b"new")).await.unwrap();
    until("new link works", || one.handler.messages().len() == 2).await;
    let mut rest = Vec::new();
    // Closed or reset, either way the old link is over.
    let _ = timeout(PATIENCE, old.read_to_end(&mut rest)).await.expect("old link still open");
    assert_eq!(one.handler.messages(), ["old", "new"]);
}

const OLD: &str = "the old secret, 0123456789";
const NEW: &str = "the new secret, 9876543210";

fn set_secrets(node: &Node, secrets: Option<&str>) {
    *node.handler.secret.lock() = secrets.map(|text| Arc::new(ClusterSecret::parse(text).unwrap()));
}

/// Whether `from` gets a link to `to`, and what is logged on both sides if not.
async fn linked(from: &Node, to: &Node) -> Result<(), [String; 2]> {
    let refusals = |node: &Node| node.transport.inner.refusals.lock().keys().next().map(|(_, why)| why.clone());
    from.transport.set_targets(vec![target("peer", to.addr)]);
    until("a link, or refusals on both sides", || {
        !from.transport.peers().is_empty() || (refusals(from).is_some() && refusals(to).is_some())
    })
    .await;
    if from.transport.peers().is_empty() { Err([from, to].map(|node| refusals(node).unwrap())) } else { Ok(()) }
}

#[tokio::test]
async fn only_nodes_with_a_common_secret_become_peers() {
    let both = format!("{NEW}\n{OLD}\n");
    for (dialer, acceptor, wanted) in [
        (Some(OLD), Some(OLD), None),
        // During a rotation, nodes get the new secret one at a time.
        (Some(OLD), Some(both.as_str()), None),
        (Some(both.as_str()), Some(NEW), None),
        (Some(OLD), Some(NEW), Some("the two nodes have different cluster secrets")),
        (Some(OLD), None, Some("the dialed node has no cluster secret, the dialing one has")),
        (None, Some(OLD), Some("the dialing node has no cluster secret, the dialed one has")),
    ] {
        let (one, two) = (node("one", 1), node("two", 2));
        set_secrets(&one, dialer);
        set_secrets(&two, acceptor);
        // An unauthenticated peer must not be able to ban a node, which would remove its store permanently.
        let banned = Refusal::Banned(Ban::Forgotten);
        *two.handler.refuse.lock() = wanted.is_some().then_some(banned);
        match (linked(&one, &two).await, wanted) {
            (Ok(()), None) => {
                let answer =
                    one.transport.request(NodeId::new(2), Kind::Usage, &[Bytes::from_static(b"hi")], PATIENCE).await;
                assert_eq!(answer.unwrap(), "echo:hi");
                one.transport.open_bulk(NodeId::new(2), Bytes::from_static(b"blocks")).await.unwrap();
            }
            (Err(logged), Some(why)) => {
                assert!(logged.iter().all(|line| line.contains(why)), "{logged:?}");
                assert!(one.handler.events().is_empty() && two.handler.events().is_empty());
                // Once one side is fixed, the link comes up without a restart.
                *two.handler.refuse.lock() = None;
                set_secrets(&two, dialer);
                until("linked", || one.transport.is_up(NodeId::new(2))).await;
            }
            (got, wanted) => panic!("{got:?} instead of {wanted:?}"),
        }
    }
}

#[tokio::test]
async fn a_proof_cannot_be_replayed_or_used_for_another_node_id() {
    let one = node("one", 1);
    set_secrets(&one, Some(OLD));
    let secret = ClusterSecret::parse(OLD).unwrap();
    let hello = LocalHello { node_id: NodeId::new(5), node_name: "five".to_owned(), ..one.handler.local_hello() };
    let (mut near, mut far) = tokio::io::duplex(1 << 20);
    let honest = async {
        let outcome = hello::introduce(&mut near, hello::Purpose::Link, &hello, Some(&secret)).await;
        drop(near);
        outcome
    };
    // Relays and records everything that a real dialer sends, to replay it below.
    let recorder = async {
        let mut stream = TcpStream::connect(one.addr).await.unwrap();
        let (mut recorded, mut buffer) = (Vec::new(), vec![0; 64 << 10]);
        loop {
            let mut answer = vec![0; 64 << 10];
            tokio::select! {
                read = far.read(&mut buffer) => match read.unwrap() {
                    0 => return recorded,
                    read => {
                        recorded.extend_from_slice(&buffer[..read]);
                        stream.write_all(&buffer[..read]).await.unwrap();
                    }
                },
                read = stream.read(&mut answer) => far.write_all(&answer[..read.unwrap()]).await.unwrap(),
            }
        }
    };
    let (outcome, recorded) = tokio::join!(honest, recorder);
    assert_eq!(outcome.unwrap().node_id, NodeId::new(1));
    let mut again = TcpStream::connect(one.addr).await.unwrap();
    again.write_all(&recorded).await.unwrap();
    let mut answer = Vec::new();
    // The connection may be reset, because the node closes it with bytes unread.
    let _ = timeout(PATIENCE, again.read_to_end(&mut answer)).await.expect("still open");
    assert!(!String::from_utf8_lossy(&answer).contains("node_name"), "it introduced itself to a stranger");
    // A node that knows the secret must still use the same id in its proof and its hello.
    let mut stream = TcpStream::connect(one.addr).await.unwrap();
    secret::offer(&mut stream, &secret, NodeId::new(6)).await.unwrap();
    let taken = hello::introduce(&mut stream, hello::Purpose::Link, &hello, None).await;
    assert!(matches!(taken, Err(HandshakeError::Io(_))), "{taken:?}");
    assert!(one.handler.events().is_empty());
}

#[tokio::test]
async fn unknown_kinds_leave_the_link_up() {
    let (one, two) = pair().await;
    let to = NodeId::new(2);
    one.transport.inner.link(to).unwrap().out.push(Role::OneWay, 0xfe, 0, &[]).unwrap();
    let answer = one.transport.enqueue(to, Role::Request, 0xfe, &[]).unwrap().answer(PATIENCE).await;
    assert_eq!(answer, Err(RequestError::Remote(Rejection::UnknownRequest(0xfe))));
    assert!(two.handler.messages().is_empty());
}

#[tokio::test]
async fn a_burst_is_handled_in_bounded_turns_before_a_later_ping() {
    let (one, two) = pair().await;
    let to = NodeId::new(2);
    (0..10_000).for_each(|_| one.transport.send(to, Kind::InterestDelta, &[]).unwrap());
    one.transport.ping(to).unwrap().answer(PATIENCE).await.unwrap();
    assert_eq!(two.handler.messages().len(), 10_000);
    let mut events = two.handler.events();
    events.retain(|event| !matches!(event, Event::Up(_)));
    assert!(events.split(|event| matches!(event, Event::TurnEnd(_))).all(|turn| turn.len() <= 2048));
}
