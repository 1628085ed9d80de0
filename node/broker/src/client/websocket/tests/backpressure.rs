//! Who waits, and who is closed, when compression is slower than the publishers. The clock is paused, so it advances
//! only while every task waits.

use std::time::Duration;

use flate2::{Decompress, FlushDecompress};
use headwater_core::memory::{Limits, MemoryBudget};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{BINARY, FIN, RSV1, frame, settings};
use crate::client::buffer::BufferPool;
use crate::client::session::Shared;
use crate::client::websocket::Client;
use crate::client::websocket::compressor::{Compressor, FLUSH_END, QUEUED_BYTES_MAX};
use crate::client::websocket::writer::{COMPRESSED_BYTES_MIN, FRAME_BYTES_MAX};
use crate::tls::PeerCertificate;
use crate::{Broker, ClientLimits, Inbound, ServerInfo};

const REQUEST: &str = "GET / HTTP/1.1\r\nHost: node\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
    Sec-WebSocket-Extensions: permessage-deflate\r\n\r\n";
/// A socket that any large frame fills.
const SMALL_SOCKET: usize = 64;
const LARGE_SOCKET: usize = 1 << 20;

struct Node {
    broker: Broker,
    compressor: Compressor,
    pool: BufferPool,
}

impl Node {
    fn new(memory_mib: u64) -> Self {
        let budget = MemoryBudget::new(memory_mib << 20, Limits::default());
        let broker = Broker::new(ServerInfo { budget, ..ServerInfo::new("SID", "one") });
        Self { compressor: Compressor::new(Handle::current()), pool: BufferPool::new(&broker.inner.memory), broker }
    }

    /// A client whose `lines` have been handled.
    async fn connect(&self, socket_bytes: usize, lines: &str) -> Browser {
        let (socket, far) = tokio::io::duplex(socket_bytes);
        let (read, write) = tokio::io::split(far);
        let mut settings = settings();
        settings.compression = true;
        let client = Client {
            conn: self.broker.connect(true, None, CancellationToken::new()),
            certificate: PeerCertificate::default(),
            broker: self.broker.clone(),
            settings: settings.into(),
            compressor: Some(self.compressor.clone()),
            shared: Shared::new(self.pool.clone()),
            shutdown: CancellationToken::new(),
        };
        tokio::spawn(client.run(read, write));
        let mut browser = Browser { socket, uncompressed_frames: 0 };
        browser.socket.write_all(REQUEST.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        while !response.ends_with(b"\r\n\r\n") {
            response.push(browser.socket.read_u8().await.unwrap());
        }
        browser.send(&format!("CONNECT {{\"verbose\":false}}\r\n{lines}")).await;
        browser.uncompressed_frames = 0;
        browser
    }

    /// From now on, the compressor takes `time` to serve each waiting client once.
    async fn slow_down(&self, time: Duration) {
        let compressor = self.compressor.clone();
        tokio::spawn(async move {
            loop {
                let _busy = compressor.queue.acquire_many(QUEUED_BYTES_MAX).await;
                sleep(time).await;
            }
        });
        sleep(Duration::from_millis(1)).await;
    }

    fn slow_consumers(&self) -> u64 {
        self.broker.stats().slow_consumers
    }
}

struct Browser {
    socket: DuplexStream,
    /// Frames that were long enough for compression, and came without it.
    uncompressed_frames: usize,
}

impl Browser {
    /// Returns once the node has handled `lines`.
    async fn send(&mut self, lines: &str) {
        self.socket.write_all(&frame(FIN | BINARY, format!("{lines}PING\r\n").as_bytes())).await.unwrap();
        while !self.next().await.ends_with(b"PONG\r\n") {}
    }

    async fn next(&mut self) -> Vec<u8> {
        let first = self.socket.read_u8().await.unwrap();
        assert_eq!(first & !RSV1, FIN | BINARY, "the node has closed the connection");
        let length = match self.socket.read_u8().await.unwrap() {
            126 => usize::from(self.socket.read_u16().await.unwrap()),
            127 => self.socket.read_u64().await.unwrap() as usize,
            short => usize::from(short),
        };
        let mut payload = vec![0; length];
        self.socket.read_exact(&mut payload).await.unwrap();
        if first & RSV1 == 0 {
            self.uncompressed_frames += usize::from(length >= COMPRESSED_BYTES_MIN);
            return payload;
        }
        payload.extend(FLUSH_END);
        let mut inflated = Vec::with_capacity(FRAME_BYTES_MAX + 1);
        Decompress::new(false).decompress_vec(&payload, &mut inflated, FlushDecompress::Sync).unwrap();
        inflated
    }

    /// Reads exactly `count` messages of `size` bytes, and returns how many frames were not compressed.
    async fn receive(mut self, count: usize, size: usize) -> usize {
        let one = format!("MSG a 1 {size}\r\n{}\r\n", "x".repeat(size));
        let (pattern, mut at) = (one.repeat(FRAME_BYTES_MAX / one.len() + 2), 0);
        while at < count * one.len() {
            let got = self.next().await;
            assert!(pattern.as_bytes()[at % one.len()..].starts_with(&got), "after {at} bytes");
            at += got.len();
        }
        self.uncompressed_frames
    }
}

fn publishes(count: usize, size: usize) -> String {
    format!("PUB a {size}\r\n{}\r\n", "x".repeat(size)).repeat(count)
}

/// The output is more than its share of the memory, and compression would stop if that much were queued.
#[tokio::test(start_paused = true)]
async fn publishers_wait_for_a_slow_compressor_and_only_a_client_that_does_not_read_is_closed() {
    for (subscribers, publishers, count, size) in [(200, 4, 80, 1000), (1, 1, 640, 64_000)] {
        let node = Node::new(256);
        let _does_not_read = if subscribers > 1 { Some(node.connect(SMALL_SOCKET, "SUB a 1\r\n").await) } else { None };
        let (mut readers, mut senders) = (Vec::new(), Vec::new());
        for _ in 0..subscribers {
            let reader = node.connect(LARGE_SOCKET, "SUB a 1\r\n").await;
            readers.push(tokio::spawn(reader.receive(publishers * count, size)));
        }
        for _ in 0..publishers {
            senders.push(node.connect(LARGE_SOCKET, "").await);
        }
        node.slow_down(Duration::from_millis(100)).await;
        let lines = &publishes(20, size);
        let publish = |mut sender: Browser| async move {
            for _ in 0..count / 20 {
                sender.send(lines).await;
            }
        };
        futures::future::join_all(senders.into_iter().map(publish)).await;
        for reader in readers {
            assert_eq!(reader.await.unwrap(), 0, "with {subscribers} subscribers");
        }
        sleep(2 * ClientLimits::default().write_deadline).await;
        assert_eq!(node.slow_consumers(), u64::from(subscribers > 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_delays_no_publisher() {
    let node = Node::new(256);
    let _does_not_read = node.connect(SMALL_SOCKET, "SUB a 1\r\n").await;
    let (mut publisher, start) = (node.connect(LARGE_SOCKET, "").await, Instant::now());
    for _ in 0..10 {
        publisher.send(&publishes(10, 64_000)).await;
    }
    assert_eq!((start.elapsed(), node.slow_consumers()), (Duration::ZERO, 0));
}

/// The node's own messages do not wait, so they exceed the share of 8 MiB, for longer than the write deadline.
#[tokio::test(start_paused = true)]
async fn output_that_outruns_the_compressor_is_sent_uncompressed_and_closes_nobody() {
    let node = Node::new(64);
    let reader = tokio::spawn(node.connect(LARGE_SOCKET, "SUB a 1\r\n").await.receive(400, 25_000));
    let busy = node.compressor.queue.acquire_many(QUEUED_BYTES_MAX).await.unwrap();
    // Larger payloads would share their memory.
    let payload = vec![b'x'; 25_000];
    for _ in 0..400 {
        assert!(node.broker.global.publish(&Inbound { subject: b"a", reply: None, headers: b"", payload: &payload }));
    }
    sleep(2 * ClientLimits::default().write_deadline).await;
    drop(busy);
    assert!(reader.await.unwrap() > 0);
    assert_eq!(node.slow_consumers(), 0);
}
