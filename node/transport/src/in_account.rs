//! Frames that belong to an account. Those of the global account travel as they are, which older builds read.
//!
//! ```text
//! | kind u8 | name length u8 | account name | the frame's body |
//! ```

use bytes::Bytes;
use headwater_core::codec::SharedReader;
use headwater_core::ids::Account;

use crate::{Kind, NodeId, RequestError, Transport, Unreachable};

fn wrap(account: &Account, kind: Kind, parts: &[Bytes]) -> (Kind, Vec<Bytes>) {
    let name = account.as_str().as_bytes();
    let head = [&[kind as u8, u8::try_from(name.len()).expect("an account's name is short")], name].concat();
    let outer = if kind == Kind::Routed { Kind::RoutedInAccount } else { Kind::InAccount };
    (outer, std::iter::once(head.into()).chain(parts.iter().cloned()).collect())
}

/// The account, kind and body of any frame. `None` if it is malformed, or wraps a kind that this build does not know.
pub fn open(kind: Kind, body: Bytes) -> Option<(Account, Kind, Bytes)> {
    if !matches!(kind, Kind::InAccount | Kind::RoutedInAccount) {
        return Some((Account::GLOBAL, kind, body));
    }
    let mut body = SharedReader::new(body);
    let (kind, length) = (Kind::from_byte(body.u8().ok()?)?, body.u8().ok()?);
    let account = Account::new(str::from_utf8(&body.raw(length.into()).ok()?).ok()?);
    Some((account, kind, body.rest()))
}

/// Decodes arbitrary bytes as the body of such a frame, for fuzzing.
pub(crate) fn decode_any(body: &[u8]) {
    if let Some((account, kind, rest)) = open(Kind::InAccount, Bytes::copy_from_slice(body)) {
        assert_eq!(wrap(&account, kind, &[rest]).1.concat(), body);
    }
}

impl Transport {
    /// As [`Transport::send`], for a message of an account.
    pub fn send_in(&self, account: &Account, to: NodeId, kind: Kind, parts: &[Bytes]) -> Result<(), Unreachable> {
        if *account == Account::GLOBAL {
            return self.send(to, kind, parts);
        }
        let (kind, parts) = wrap(account, kind, parts);
        self.send(to, kind, &parts)
    }

    /// As [`Transport::ask`], for a request of an account.
    pub fn ask_in(
        &self,
        account: &Account,
        to: NodeId,
        kind: Kind,
        parts: &[Bytes],
    ) -> Result<crate::Asked, RequestError> {
        if *account == Account::GLOBAL {
            return self.ask(to, kind, parts);
        }
        let (kind, parts) = wrap(account, kind, parts);
        self.ask(to, kind, &parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_keeps_its_account_kind_and_body() {
        let (kind, parts) = wrap(&Account::new("SHOP"), Kind::Service, &["bo".into(), "dy".into()]);
        let wire = Bytes::from(parts.concat());
        assert_eq!((kind, &wire[..]), (Kind::InAccount, &b"\x22\x04SHOPbody"[..]));
        assert_eq!(open(kind, wire.clone()), Some((Account::new("SHOP"), Kind::Service, "body".into())));
        assert_eq!(open(Kind::Service, wire.clone()), Some((Account::GLOBAL, Kind::Service, wire.clone())));
        assert_eq!(open(kind, wire.slice(..5)), None);
    }
}
