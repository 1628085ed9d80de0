//! The handshake in front of every node-to-node connection.
//!
//! ```text
//!  dialer → acceptor   "HWP2" | purpose u8 | 0 0 0 | len u32 | hello JSON
//!  acceptor → dialer   "HWP2" | status u8  | 0 0 0 | len u32 | hello JSON, or the reason for a refusal
//!  dialer → acceptor   "HWP2" | status u8  | 0 0 0 | len u32 | nothing, or the reason for a refusal
//! ```
//!
//! Either side can refuse the other, and both log the reason. Nodes of a cluster with a [secret] first prove that they
//! know it.

use std::io;

use headwater_core::ban::Ban;
use headwater_core::format_level::FormatLevel;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::NodeId;
use super::secret::{self, ClusterSecret};

const MAGIC: [u8; 4] = *b"HWP2";
const PREAMBLE_BYTES: usize = 12;
/// Longest hello or refusal a peer may send.
const HELLO_BYTES_MAX: usize = 64 << 10;

/// What a node says about itself at a handshake.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// `None` until the node has bootstrapped or joined a cluster.
    #[serde(default)]
    pub cluster_id: Option<String>,
    pub node_name: String,
    /// The incarnation of the node's store.
    pub node_id: NodeId,
    #[serde(default)]
    pub boot_epoch: u64,
    /// The previous boot epoch, as recorded on the node's disk.
    #[serde(default)]
    pub last_boot_epoch: Option<u64>,
    /// Where the node's WAL ended when this boot opened it: the segment and the offset.
    #[serde(default)]
    pub log_end: Option<(u64, u64)>,
    /// `host:port` where clients reach this node.
    #[serde(default)]
    pub client_addr: String,
    /// `host:port` where nodes reach this node.
    #[serde(default)]
    pub cluster_addr: String,
    /// `host:port` of the admin and monitoring listener.
    #[serde(default)]
    pub http_addr: String,
    /// The node holds no data and belongs to no cluster.
    #[serde(default)]
    pub empty: bool,
    #[serde(default)]
    pub version: String,
    /// The newest formats that the node uses.
    #[serde(default)]
    pub format_level: FormatLevel,
}

/// This node's hello.
pub type LocalHello = Hello;
/// A peer's hello.
pub type PeerHello = Hello;

/// Why a node does not want another as its peer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Dialing again may help.
    #[error("{0}")]
    Temporary(String),
    /// The refused node's store must never take part again.
    #[error("{0}")]
    Banned(Ban),
}

impl From<String> for Refusal {
    fn from(why: String) -> Refusal {
        Refusal::Temporary(why)
    }
}

/// What a connection is opened for. All but the first two need a peer that supports format level 5.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Frames, until one side closes.
    Link = 0,
    /// One header, then raw bytes.
    Bulk = 1,
    /// The acceptor is to [relay](super::relay) the connection.
    Relay = 3,
    /// A link through a relay.
    RelayedLink = 4,
    /// The dialer's relayed link [continues](super::switch) on this connection.
    Switch = 5,
    /// Nothing follows the handshake.
    Check = 6,
}

impl Purpose {
    const ALL: [Self; 6] = [Self::Link, Self::Bulk, Self::Relay, Self::RelayedLink, Self::Switch, Self::Check];
}

/// The dialer proves first that it knows the cluster's secret.
pub(super) const PURPOSE_PROOF: u8 = 2;
pub(super) const STATUS_OK: u8 = 0;
const STATUS_REFUSED: u8 = 1;
/// The dialer has another link to the same node, or has reached itself. This is not logged.
const STATUS_NOT_NEEDED: u8 = 2;
/// Refused permanently.
const STATUS_BANNED: u8 = 3;

/// Why a handshake did not end in a connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    #[error("handshake failed")]
    Io(#[from] io::Error),
    #[error("the other side does not speak this protocol")]
    NotAPeer,
    #[error("hello of {0} bytes is above the limit")]
    TooLong(usize),
    #[error("hello cannot be read")]
    Unreadable(#[from] serde_json::Error),
    #[error("refused by the peer: {0}")]
    RefusedByPeer(Refusal),
    #[error("refused by this node: {0}")]
    RefusedHere(Refusal),
    /// The dialed connection ended during the TLS handshake, as a proxy's also does in a partition.
    #[error(
        "refused by this node: the dialed node closed the connection without answering TLS: while some nodes have no \
         --cluster-tls-cert-file, the others need --cluster-tls-mode optional"
    )]
    TlsUnanswered,
    #[error("not needed by the dialer")]
    NotNeeded,
    #[error("handshake took too long")]
    TooSlow,
    #[error("the dialer asks for a proof that this node cannot give")]
    ProofAsked,
}

pub(super) async fn write_part(to: &mut (impl AsyncWrite + Unpin), code: u8, body: &[u8]) -> io::Result<()> {
    let body = &body[..body.len().min(HELLO_BYTES_MAX)];
    let mut bytes = Vec::with_capacity(PREAMBLE_BYTES + body.len());
    bytes.extend_from_slice(&MAGIC);
    bytes.extend_from_slice(&[code, 0, 0, 0]);
    bytes.extend_from_slice(&u32::try_from(body.len()).unwrap_or(0).to_le_bytes());
    bytes.extend_from_slice(body);
    to.write_all(&bytes).await?;
    to.flush().await
}

pub(super) async fn read_part(from: &mut (impl AsyncRead + Unpin)) -> Result<(u8, Vec<u8>), HandshakeError> {
    let mut preamble = [0; PREAMBLE_BYTES];
    from.read_exact(&mut preamble).await?;
    let [m0, m1, m2, m3, code, _, _, _, len @ ..] = preamble;
    if [m0, m1, m2, m3] != MAGIC {
        return Err(HandshakeError::NotAPeer);
    }
    let len = u32::from_le_bytes(len) as usize;
    if len > HELLO_BYTES_MAX {
        return Err(HandshakeError::TooLong(len));
    }
    let mut body = vec![0; len];
    from.read_exact(&mut body).await?;
    Ok((code, body))
}

fn refusal(code: u8, body: &[u8]) -> HandshakeError {
    let body = String::from_utf8_lossy(body);
    match code {
        STATUS_NOT_NEEDED => HandshakeError::NotNeeded,
        STATUS_BANNED => HandshakeError::RefusedByPeer(Refusal::Banned(Ban::decode(&body))),
        _ => HandshakeError::RefusedByPeer(Refusal::Temporary(body.into_owned())),
    }
}

/// Checks that the hello has the node id with which the peer proved that it knows the secret.
fn same_node(proven: Option<NodeId>, peer: PeerHello) -> Result<PeerHello, HandshakeError> {
    match proven {
        Some(node_id) if node_id != peer.node_id => Err(HandshakeError::NotAPeer),
        _ => Ok(peer),
    }
}

/// Dialer, steps 1 and 2: sends this node's hello and returns the acceptor's.
pub(super) async fn introduce(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    purpose: Purpose,
    local: &LocalHello,
    secret: Option<&ClusterSecret>,
) -> Result<PeerHello, HandshakeError> {
    let proven = match secret {
        Some(secret) => Some(secret::offer(stream, secret, local.node_id).await?),
        None => None,
    };
    write_part(stream, purpose as u8, &serde_json::to_vec(local)?).await?;
    match read_part(stream).await? {
        (STATUS_OK, body) => same_node(proven, serde_json::from_slice(&body)?),
        (code, body) => Err(refusal(code, &body)),
    }
}

/// Dialer, step 3: accepts the connection.
pub(super) async fn confirm(stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    write_part(stream, STATUS_OK, b"").await
}

/// Dialer, step 3, or acceptor, step 2: the connection is refused.
pub(super) async fn refuse(stream: &mut (impl AsyncWrite + Unpin), refusal: &Refusal) -> io::Result<()> {
    match refusal {
        Refusal::Temporary(why) => write_part(stream, STATUS_REFUSED, why.as_bytes()).await,
        Refusal::Banned(ban) => write_part(stream, STATUS_BANNED, ban.encode().as_bytes()).await,
    }
}

/// Dialer, step 3: the connection is not needed.
pub(super) async fn decline(stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    write_part(stream, STATUS_NOT_NEEDED, b"").await
}

/// Acceptor, step 1: reads the connection's purpose and the dialer's hello.
pub(super) async fn receive(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    own: NodeId,
    secret: Option<&ClusterSecret>,
) -> Result<(Purpose, PeerHello), HandshakeError> {
    let proven = match secret {
        Some(secret) => Some(secret::demand(stream, secret, own).await?),
        None => None,
    };
    match read_hello(stream).await {
        Ok((purpose, peer)) => Ok((purpose, same_node(proven, peer)?)),
        Err(HandshakeError::ProofAsked) if secret.is_none() => secret::cannot_prove(stream).await,
        Err(error) => Err(error),
    }
}

async fn read_hello(stream: &mut (impl AsyncRead + Unpin)) -> Result<(Purpose, PeerHello), HandshakeError> {
    let (code, body) = read_part(stream).await?;
    if code == PURPOSE_PROOF {
        return Err(HandshakeError::ProofAsked);
    }
    let purpose = Purpose::ALL.into_iter().find(|purpose| *purpose as u8 == code).ok_or(HandshakeError::NotAPeer)?;
    Ok((purpose, serde_json::from_slice(&body)?))
}

/// Decodes arbitrary bytes as either side of a handshake. See `headwater::decoders`.
///
/// # Panics
/// If the decoder contradicts itself.
pub(super) fn decode_any(bytes: &[u8]) {
    use futures::FutureExt as _;
    // All bytes are there, so nothing waits.
    let decoded = read_hello(&mut &bytes[..]).now_or_never().expect("reading from memory does not wait");
    if let Ok((purpose, hello)) = decoded {
        let mut wire = Vec::new();
        let code = purpose as u8;
        let body = serde_json::to_vec(&hello).expect("a hello is plain data");
        write_part(&mut wire, code, &body).now_or_never().expect("writing to memory does not wait").expect("memory");
        let again = read_hello(&mut &wire[..]).now_or_never().expect("reading from memory does not wait");
        // Re-encoding may escape more characters, and so exceed the limit.
        assert!(body.len() > HELLO_BYTES_MAX || again.is_ok_and(|again| again == (purpose, hello)));
    }
    if let Some(Ok((code, body))) = read_part(&mut &bytes[..]).now_or_never() {
        let _ = refusal(code, &body).to_string();
    }
    // No input may pass the proof, because the fuzzer does not know the secret.
    let secret = ClusterSecret::parse("a secret of the fuzzer").expect("long enough");
    let stream = || tokio::io::join(bytes, tokio::io::sink());
    let dialer = receive(&mut stream(), NodeId::new(1), Some(&secret))
        .now_or_never()
        .expect("reading from memory does not wait");
    let acceptor = secret::offer(&mut stream(), &secret, NodeId::new(1))
        .now_or_never()
        .expect("reading from memory does not wait");
    assert!(dialer.is_err() && acceptor.is_err());
}

/// Acceptor, steps 2 and 3: answers and waits for the dialer's confirmation.
pub(super) async fn answer(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    local: &LocalHello,
) -> Result<(), HandshakeError> {
    write_part(stream, STATUS_OK, &serde_json::to_vec(local)?).await?;
    match read_part(stream).await? {
        (STATUS_OK, _) => Ok(()),
        (code, body) => Err(refusal(code, &body)),
    }
}
