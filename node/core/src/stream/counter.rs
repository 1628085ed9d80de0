//! A counter as its newest message stores it.
//!
//! The payload is the total. If the stream has sources, a header lists the *shares* in that total: the last value that
//! was copied from each counter of an origin. Copying a value replaces its share, so a gap or a repeat cannot skew the
//! sum.

use std::collections::BTreeMap;

use dashu_int::IBig;
use headwater_protocol::api::stream_config::StreamSource;
use headwater_protocol::headers::name::COUNTER_SOURCES;
use headwater_protocol::headers::{HeaderBlock, HeaderBuilder};
use sha2::{Digest, Sha256};

const PREFIX: &str = "{\"val\":\"";
const SUFFIX: &str = "\"}";

/// Decimal values, by the origin's name and then by its subject.
type Shares = BTreeMap<String, BTreeMap<String, String>>;

#[derive(Clone, Debug, Default)]
pub(super) struct Counter {
    pub(super) total: IBig,
    /// [`Shares`] as JSON, which a publisher's increment passes on unchanged.
    shares: Option<Vec<u8>>,
}

impl Counter {
    /// `None` if the payload is no total. Malformed shares count as none: an older build stored them for a publisher.
    pub(super) fn read(headers: &[u8], payload: &[u8]) -> Option<Self> {
        let shares = HeaderBlock(headers).get(COUNTER_SOURCES).filter(|json| parse(json).is_some());
        Some(Self { total: total_in(payload)?, shares: shares.map(<[u8]>::to_vec) })
    }

    pub(super) fn payload(&self) -> Vec<u8> {
        payload_of(&self.total)
    }

    /// The bytes that its shares add to a message.
    pub(super) fn shares_len(&self) -> usize {
        self.shares.as_ref().map_or(0, Vec::len)
    }

    /// `headers` with this counter's shares in place of any that they list. `None` if that changes nothing.
    pub(super) fn headers(&self, headers: &[u8]) -> Option<Vec<u8>> {
        if self.shares.is_none() && HeaderBlock(headers).get(COUNTER_SOURCES).is_none() {
            return None;
        }
        let mut builder = HeaderBuilder::from_block(headers);
        self.write_shares(&mut builder);
        Some(builder.finish())
    }

    pub(super) fn write_shares(&self, headers: &mut HeaderBuilder) {
        headers.remove(COUNTER_SOURCES);
        if let Some(shares) = &self.shares {
            headers.add(COUNTER_SOURCES, shares);
        }
    }

    /// Replaces a share, and returns by how much that changed the total.
    pub(super) fn set_share(&mut self, origin: &str, subject: &[u8], value: IBig) -> IBig {
        let mut shares = self.shares.as_deref().and_then(parse).unwrap_or_default();
        let previous = shares.entry(origin.to_owned()).or_default().insert(subject_key(subject), value.to_string());
        let change = value - previous.and_then(|text| integer(text.as_bytes())).unwrap_or(IBig::ZERO);
        self.total += &change;
        self.shares = Some(serde_json::to_vec(&shares).expect("maps of strings are plain data"));
        change
    }
}

pub(super) fn integer(text: &[u8]) -> Option<IBig> {
    let digits = text.strip_prefix(b"+").or_else(|| text.strip_prefix(b"-")).unwrap_or(text);
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    str::from_utf8(text).ok()?.parse().ok()
}

pub(super) fn total_in(payload: &[u8]) -> Option<IBig> {
    integer(payload.strip_prefix(PREFIX.as_bytes())?.strip_suffix(SUFFIX.as_bytes())?)
}

/// The payload from which a share in these headers was taken.
pub(super) fn payload_of_share(headers: &[u8], origin: &str, subject: &[u8]) -> Option<Vec<u8>> {
    let shares = parse(HeaderBlock(headers).get(COUNTER_SOURCES)?)?;
    shares.get(origin)?.get(&subject_key(subject)).map(payload_of)
}

/// The name under which an origin's shares are stored. It is the one that nats-server uses, so that a sum which comes
/// from there continues without counting an origin twice.
pub(super) fn origin_name(source: &StreamSource) -> String {
    let api = source.external.as_ref().map(|external| format!(":{}", short_hash(&external.api)));
    let consumer = source.consumer.as_ref().map(|consumer| format!(":C={}", short_hash(&consumer.name)));
    format!("{}{}{}", source.name, api.unwrap_or_default(), consumer.unwrap_or_default())
}

fn short_hash(text: &str) -> String {
    let alphabet: Vec<char> = ('0'..='9').chain('A'..='Z').chain('a'..='z').collect();
    Sha256::digest(text).iter().take(8).map(|byte| alphabet[usize::from(*byte) % alphabet.len()]).collect()
}

fn payload_of(total: impl std::fmt::Display) -> Vec<u8> {
    format!("{PREFIX}{total}{SUFFIX}").into_bytes()
}

fn parse(json: &[u8]) -> Option<Shares> {
    serde_json::from_slice(json).ok()
}

/// A subject that is not UTF-8 is escaped after a blank, which keeps it apart from every other subject.
fn subject_key(subject: &[u8]) -> String {
    str::from_utf8(subject).map_or_else(|_| format!(" {}", subject.escape_ascii()), str::to_owned)
}
