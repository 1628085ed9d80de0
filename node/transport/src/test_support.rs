//! Helpers for tests over loopback. The Raft and broker crates include this file too.

use std::net::SocketAddr;
use std::time::Duration;

use headwater_transport::Target;
use tokio::time::{sleep, timeout};

pub(crate) const PATIENCE: Duration = Duration::from_secs(10);

/// Waits until `condition` holds, and fails the test after a timeout.
pub(crate) async fn until(what: &str, condition: impl Fn() -> bool) {
    let waited = timeout(PATIENCE, async {
        while !condition() {
            sleep(Duration::from_millis(2)).await;
        }
    });
    assert!(waited.await.is_ok(), "not in time: {what}");
}

/// A listener on a free loopback port, and its address.
pub(crate) fn listener() -> (std::net::TcpListener, SocketAddr) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    (listener, addr)
}

pub(crate) fn target(name: &str, addr: SocketAddr) -> Target {
    Target { name: name.to_owned(), addr: addr.to_string() }
}
