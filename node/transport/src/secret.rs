//! The cluster's secret, and the proof that both ends of a connection know it.
//!
//! If a node has a secret, this exchange opens every connection, and nothing else is accepted from a peer that fails
//! it:
//!
//! ```text
//!  dialer → acceptor   nonce 32 B | node id u64
//!  acceptor → dialer   nonce 32 B | node id u64 | for each secret:
//!                      HMAC-SHA-256(secret, "acceptor" and both of the above)
//!  dialer → acceptor   HMAC-SHA-256(secret, "dialer" and both of the above)
//! ```
//!
//! Each line is one part of the [handshake](super::hello), which then continues as between nodes without a secret.
//! Later traffic is protected only by [TLS](super::tls).

use headwater_credentials::credential_file::{BOM, credentials, explain};
use ring::hmac;
use tokio::io::{AsyncRead, AsyncWrite};

use super::NodeId;
use super::hello::{HandshakeError, PURPOSE_PROOF, Refusal, STATUS_OK, read_part, refuse, write_part};

/// A shorter line could be guessed from one recorded handshake.
const SECRET_BYTES_MIN: usize = 16;
/// Rotating the secret needs only two.
const SECRETS_MAX: usize = 8;
const NONCE_BYTES: usize = 32;
const PROOF_BYTES: usize = 32;
const INTRODUCTION_BYTES: usize = NONCE_BYTES + 8;

// Both sides log the same text.
const DIFFERENT: &str = "the two nodes have different cluster secrets: every node needs the same --cluster-secret-file";
const DIALER_HAS_NONE: &str =
    "the dialing node has no cluster secret, the dialed one has: every node needs the same --cluster-secret-file";
const ACCEPTOR_HAS_NONE: &str =
    "the dialed node has no cluster secret, the dialing one has: every node needs the same --cluster-secret-file";

/// Why a cluster secret file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum InvalidSecret {
    #[error(transparent)]
    File(Box<dyn std::error::Error + Send + Sync>),
    #[error("line {line}: shorter than {SECRET_BYTES_MIN} characters; use random ones")]
    TooShort { line: usize },
    #[error("holds {0} secrets, and may hold {SECRETS_MAX}")]
    TooMany(usize),
}

/// The shared secrets of a cluster's nodes.
#[derive(derive_more::Debug)]
// Prints no key material.
#[debug("ClusterSecret {{ .. }}")]
pub struct ClusterSecret {
    /// Two nodes need one in common.
    keys: Vec<hmac::Key>,
}

impl ClusterSecret {
    /// Parses one secret per line. During a rotation, the file holds the old and the new one.
    ///
    /// # Errors
    /// If the file is empty or invalid, a secret is too short, or there are too many.
    pub fn parse(text: &str) -> Result<ClusterSecret, InvalidSecret> {
        let secrets = credentials(text).map_err(|why| InvalidSecret::File(explain(why, text).into()))?;
        if let Some((number, _)) = secrets.iter().find(|(_, secret)| secret.len() < SECRET_BYTES_MIN) {
            return Err(InvalidSecret::TooShort { line: *number });
        }
        if secrets.len() > SECRETS_MAX {
            return Err(InvalidSecret::TooMany(secrets.len()));
        }
        // Release 0.1.0 (level 2) reads a byte order mark as part of the first secret. Without that key, a rolling
        // upgrade would split a cluster whose file has one.
        let with_bom = format!("{BOM}{}", secrets[0].1);
        let secrets = secrets.iter().map(|(_, secret)| *secret).chain([with_bom.as_str()]);
        let keys = secrets.map(|secret| hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes())).collect();
        Ok(ClusterSecret { keys })
    }

    /// One proof for each secret, because it is not yet known which of them the other side has.
    fn prove(&self, transcript: &[u8]) -> Vec<u8> {
        self.keys.iter().flat_map(|key| hmac::sign(key, transcript).as_ref().to_vec()).collect()
    }

    /// The secret with which one of the proofs was made. Compares in constant time.
    fn common(&self, transcript: &[u8], proofs: &[u8]) -> Option<&hmac::Key> {
        let proofs = proofs.chunks(PROOF_BYTES).take(SECRETS_MAX);
        let made_with = |key: &&hmac::Key| proofs.clone().any(|proof| hmac::verify(key, transcript, proof).is_ok());
        self.keys.iter().find(made_with)
    }
}

/// The nonce and node id of both sides, which the proofs sign.
struct Transcript {
    dialer: [u8; INTRODUCTION_BYTES],
    acceptor: [u8; INTRODUCTION_BYTES],
}

impl Transcript {
    /// The bytes that `side` signs. They include the side's name, so that a proof cannot be reflected back to its
    /// sender.
    fn by(&self, side: &str) -> Vec<u8> {
        [b"headwater peer 1 ", side.as_bytes(), &self.dialer[..], &self.acceptor[..]].concat()
    }
}

const DIALER: &str = "dialer  ";
const ACCEPTOR: &str = "acceptor";

fn introduction(own: NodeId) -> [u8; INTRODUCTION_BYTES] {
    let mut introduction = [0; INTRODUCTION_BYTES];
    let (nonce, id) = introduction.split_at_mut(NONCE_BYTES);
    rand::Rng::fill_bytes(&mut rand::rng(), nonce);
    id.copy_from_slice(&own.get().to_le_bytes());
    introduction
}

fn id_in(introduction: &[u8; INTRODUCTION_BYTES]) -> NodeId {
    let [.., a, b, c, d, e, f, g, h] = *introduction;
    NodeId::new(u64::from_le_bytes([a, b, c, d, e, f, g, h]))
}

/// Treats any refusal as temporary, because a peer that has not proved anything must not be able to ban this node's
/// store.
fn unproven(code: u8, why: &[u8]) -> HandshakeError {
    let why = String::from_utf8_lossy(why).into_owned();
    if code == STATUS_OK { HandshakeError::NotAPeer } else { HandshakeError::RefusedByPeer(why.into()) }
}

/// Refuses the connection, and gives both sides the reason.
async fn reject<T>(stream: &mut (impl AsyncWrite + Unpin), why: &str) -> Result<T, HandshakeError> {
    let refusal = Refusal::from(why.to_owned());
    refuse(stream, &refusal).await?;
    Err(HandshakeError::RefusedHere(refusal))
}

/// Runs the dialer's side of the proof. Returns the acceptor's authenticated node id.
pub(super) async fn offer(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    secret: &ClusterSecret,
    own: NodeId,
) -> Result<NodeId, HandshakeError> {
    let dialer = introduction(own);
    write_part(stream, PURPOSE_PROOF, &dialer).await?;
    let (code, body) = read_part(stream).await?;
    let Some((acceptor, proofs)) = body.split_first_chunk().filter(|_| code == STATUS_OK) else {
        return Err(unproven(code, &body));
    };
    let transcript = Transcript { dialer, acceptor: *acceptor };
    let Some(common) = secret.common(&transcript.by(ACCEPTOR), proofs) else {
        return reject(stream, DIFFERENT).await;
    };
    write_part(stream, STATUS_OK, hmac::sign(common, &transcript.by(DIALER)).as_ref()).await?;
    Ok(id_in(acceptor))
}

/// Runs the acceptor's side of the proof. Returns the dialer's authenticated node id.
pub(super) async fn demand(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    secret: &ClusterSecret,
    own: NodeId,
) -> Result<NodeId, HandshakeError> {
    let (purpose, body) = read_part(stream).await?;
    let Some(dialer) = body.as_slice().try_into().ok().filter(|_| purpose == PURPOSE_PROOF) else {
        return reject(stream, DIALER_HAS_NONE).await;
    };
    let transcript = Transcript { dialer, acceptor: introduction(own) };
    let answer = [&transcript.acceptor[..], &secret.prove(&transcript.by(ACCEPTOR))].concat();
    write_part(stream, STATUS_OK, &answer).await?;
    let (code, proof) = read_part(stream).await?;
    if code != STATUS_OK {
        // Log a fixed text, so that an unauthenticated peer cannot write into this node's log.
        return Err(HandshakeError::RefusedByPeer(DIFFERENT.to_owned().into()));
    }
    if secret.common(&transcript.by(DIALER), &proof).is_none() {
        return reject(stream, DIFFERENT).await;
    }
    Ok(id_in(&dialer))
}

/// Refuses a dialer that asks for a proof, when this node has no secret.
pub(super) async fn cannot_prove<T>(stream: &mut (impl AsyncWrite + Unpin)) -> Result<T, HandshakeError> {
    reject(stream, ACCEPTOR_HAS_NONE).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_comment_is_not_a_shared_secret() {
        let file = |secret| ClusterSecret::parse(&format!("# Headwater cluster secret\n{secret}\n")).unwrap();
        let proof = file("secret-a-0123456789").prove(b"said");
        assert!(file("secret-a-0123456789").common(b"said", &proof).is_some());
        assert!(file("secret-b-0123456789").common(b"said", &proof).is_none());
    }

    #[test]
    fn a_released_node_that_read_a_byte_order_mark_stays_a_peer() {
        let key = hmac::Key::new(hmac::HMAC_SHA256, "\u{feff}0123456789abcdef".as_bytes());
        let (released, this) = (ClusterSecret { keys: vec![key] }, ClusterSecret::parse("0123456789abcdef").unwrap());
        assert!(this.common(b"said", &released.prove(b"said")).is_some());
        assert!(released.common(b"said", &this.prove(b"said")).is_some());
    }

    #[test]
    fn secrets_are_trimmed_lines_of_limited_number_and_minimum_length() {
        for (text, why) in [
            ("", "the file is empty"),
            (" \n\n", "the file is empty"),
            ("\n0123456789abcdef\nshort\n", "line 3: shorter than 16 characters; use random ones"),
        ] {
            assert_eq!(ClusterSecret::parse(text).unwrap_err().to_string(), why);
        }
        let [one, two] =
            ["0123456789abcdef\n", " 0123456789abcdef\r\n"].map(|text| ClusterSecret::parse(text).unwrap());
        assert!(two.common(b"said", &one.prove(b"said")).is_some(), "surrounding whitespace is ignored");
        assert!(two.common(b"else", &one.prove(b"said")).is_none());
        assert!(two.common(b"said", b"").is_none());
        let many = "0123456789abcdef\n".repeat(9);
        assert_eq!(ClusterSecret::parse(&many).unwrap_err().to_string(), "holds 9 secrets, and may hold 8");
    }
}
