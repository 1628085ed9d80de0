//! Why a node did not serve a peer's request.

use std::fmt::Display;

use bytes::Bytes;

/// The response to a request: the parts of its body, or a rejection.
pub type Response = Result<Vec<Bytes>, Rejection>;

/// A rejection travels as its text, so the texts are part of the wire format.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error("the node is starting")]
    Starting,
    #[error("not led here")]
    NotLeader,
    /// The handler ended without responding.
    #[error("the request was dropped")]
    Dropped,
    #[error("unknown request {0:#x}")]
    UnknownRequest(u8),
    /// The text of the handler's own error.
    #[error("{0}")]
    Failed(String),
}

impl Rejection {
    /// Wraps a handler's error for the wire.
    pub fn failed(error: impl Display) -> Rejection {
        Rejection::Failed(error.to_string())
    }

    /// Parses a rejection that a peer sent.
    pub fn decode(body: &[u8]) -> Rejection {
        let text = String::from_utf8_lossy(body);
        let kind = text.rsplit_once("0x").and_then(|(_, hex)| u8::from_str_radix(hex, 16).ok());
        let mut known =
            [Self::Starting, Self::NotLeader, Self::Dropped].into_iter().chain(kind.map(Self::UnknownRequest));
        known.find(|known| known.to_string() == text).unwrap_or_else(|| Self::Failed(text.into_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_keep_their_wire_text() {
        for (rejection, text) in [
            (Rejection::Starting, "the node is starting"),
            (Rejection::NotLeader, "not led here"),
            (Rejection::Dropped, "the request was dropped"),
            (Rejection::UnknownRequest(0x7f), "unknown request 0x7f"),
            (Rejection::failed("bad flags 0x7f"), "bad flags 0x7f"),
        ] {
            assert_eq!(rejection.to_string(), text);
            assert_eq!(Rejection::decode(text.as_bytes()), rejection);
        }
    }
}
