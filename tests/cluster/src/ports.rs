//! Free TCP ports on loopback.

use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Mutex, PoisonError};

static RESERVED: Mutex<Vec<UnixDatagram>> = Mutex::new(Vec::new());

/// Reserves a name among all test processes until this one exits. Returns `false` if it is taken.
pub(crate) fn reserve(name: &str) -> bool {
    let address = SocketAddr::from_abstract_name(format!("headwater-test-{name}"));
    let socket = address.and_then(|address| UnixDatagram::bind_addr(&address));
    socket.map(|socket| RESERVED.lock().unwrap_or_else(PoisonError::into_inner).push(socket)).is_ok()
}

/// Below the ephemeral port range, so that no outgoing connection takes a node's port while the node is down.
const FIRST: u16 = 21_000;
const SPAN: u16 = 9_000;

/// A port nothing listens on, and which no running test process has been given.
///
/// # Errors
/// If no port of the range is free.
pub(crate) fn free_port() -> anyhow::Result<u16> {
    // Another test process starts elsewhere in the range.
    let start = (std::process::id().wrapping_mul(37) % u32::from(SPAN)) as u16;
    for offset in 0..SPAN {
        let port = FIRST + (start + offset) % SPAN;
        if reserve(&format!("port-{port}")) && TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return Ok(port);
        }
    }
    anyhow::bail!("no free port from {FIRST} to {}", FIRST + SPAN - 1)
}
