//! Keeps a large reply from being built or sent before the client's node has capacity for it (ADR 84).
//!
//! That node adds a header to a read, with the size that it takes. If the reply is larger, it gets only the size
//! instead. It reserves that much and asks again. Earlier releases ignore the header.

use headwater_protocol::headers::{HeaderBlock, HeaderBuilder};

const HEADER: &str = "Headwater-Reply-Bytes-Max";
/// No JSON begins like this.
const TOO_LARGE: &str = "size ";
/// A reply up to this size needs no reservation.
pub(super) const UNRESERVED_BYTES: usize = 192 << 10;

/// A request's `headers`, with a limit on its reply.
pub(super) fn with_limit(headers: &[u8], bytes: usize) -> Vec<u8> {
    let mut headers = HeaderBuilder::from_block(headers);
    headers.remove(HEADER).add_number(HEADER, bytes as u64);
    headers.finish()
}

pub(super) fn limit_in(headers: &[u8]) -> usize {
    HeaderBlock(headers).get(HEADER).and_then(number).unwrap_or(usize::MAX)
}

/// The body that stands for a reply of `bytes`.
pub(super) fn too_large(bytes: usize) -> String {
    format!("{TOO_LARGE}{bytes}")
}

/// The size in a body of [`too_large`].
pub(super) fn size_in(body: &[u8]) -> Option<usize> {
    number(body.strip_prefix(TOO_LARGE.as_bytes())?)
}

fn number(digits: &[u8]) -> Option<usize> {
    str::from_utf8(digits).ok()?.parse().ok()
}
