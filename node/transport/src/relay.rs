//! Connections through a third node, the *relay*, for two nodes that cannot reach each other (ADR 83).
//!
//! After the handshake with the relay, the dialer sends the target's name and gets a status, each as one part of a
//! [handshake](super::hello). The relay then copies bytes both ways, and the dialer shakes hands with the target.

use std::io;
use std::sync::Arc;

use headwater_core::format_level::FormatLevel;
use tokio::time::timeout;

use super::connect::{greet, open};
use super::hello::{self, HandshakeError, Purpose, Refusal, STATUS_OK};
use super::link::Link;
use super::link_threads::{Direction, Mover};
use super::tls::Socket;
use super::{Inner, NodeId};

/// The buffer for each direction.
const BUFFER_BYTES: usize = 64 << 10;

/// Whether a link can be one of the two hops. A relay never uses another relay.
pub(super) fn is_hop(inner: &Inner, link: &Link) -> bool {
    link.peer.format_level >= FormatLevel::RELAYED_LINKS
        && link.relay().is_none()
        && !inner.handler.is_silent(link.peer.node_id)
}

/// Opens a connection to the node called `target`, through `relay`.
pub(super) async fn open_through(
    inner: &Inner,
    relay: NodeId,
    target: &str,
    mover: &Mover,
) -> Result<Socket, HandshakeError> {
    let link = inner.link(relay).map_err(|why| io::Error::new(io::ErrorKind::NotConnected, why))?;
    let mut stream = open(inner, &link.addr(), mover).await?;
    greet(inner, &mut stream, relay, Purpose::Relay).await?;
    hello::write_part(&mut stream, STATUS_OK, target.as_bytes()).await?;
    let answer = timeout(inner.timing.handshake_max, hello::read_part(&mut stream));
    match answer.await.map_err(|_| HandshakeError::TooSlow)?? {
        (STATUS_OK, _) => Ok(stream),
        (_, why) => Err(io::Error::other(format!("not relayed: {}", String::from_utf8_lossy(&why))).into()),
    }
}

/// Relays one connection of `from`. It ends with this node's link to either end, which may have vanished in silence.
pub(super) async fn serve(inner: &Inner, from: NodeId, mut near: Socket, mover: &Mover) -> Result<(), HandshakeError> {
    let request = timeout(inner.timing.handshake_max, hello::read_part(&mut near));
    let (_, name) = request.await.map_err(|_| HandshakeError::TooSlow)??;
    let far_mover = Mover::default();
    let (mut far, [back, onward]) = match open_onward(inner, from, &name, &far_mover).await {
        Ok(opened) => opened,
        Err(error) => {
            hello::refuse(&mut near, &Refusal::Temporary(error.to_string())).await?;
            return Err(error);
        }
    };
    let _relayed = [&back, &onward].map(|link| Arc::clone(&link.relayed));
    hello::confirm(&mut near).await?;
    let place = inner.link_threads.assign(Direction::Incoming, mover);
    inner.link_threads.prepare(&far_mover);
    let copying = place.run(async move {
        tokio::io::copy_bidirectional_with_sizes(&mut near, &mut far, BUFFER_BYTES, BUFFER_BYTES).await.map(drop)
    });
    tokio::select! {
        biased;
        () = back.ended.cancelled() => Ok(()),
        () = onward.ended.cancelled() => Ok(()),
        ended = copying => Ok(ended?),
    }
}

/// Connects to the node called `name`. Also returns the links to `from` and to that node.
async fn open_onward(
    inner: &Inner,
    from: NodeId,
    name: &[u8],
    mover: &Mover,
) -> Result<(Socket, [Arc<Link>; 2]), HandshakeError> {
    let onward = inner.links.lock().values().find(|link| link.peer.node_name.as_bytes() == name).cloned();
    let links = inner.link(from).ok().zip(onward).map(<[_; 2]>::from);
    let Some(links) = links.filter(|links| links.iter().all(|link| is_hop(inner, link))) else {
        return Err(HandshakeError::RefusedHere("no direct link to both ends at format level 5".to_owned().into()));
    };
    Ok((open(inner, &links[1].addr(), mover).await?, links))
}
