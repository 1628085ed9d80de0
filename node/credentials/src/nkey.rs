//! Users that log in by signing a nonce.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use nkeys::KeyPair;

const KEY_CHARS: usize = 56;

fn user_key(text: &str) -> Option<KeyPair> {
    (text.len() == KEY_CHARS && text.starts_with('U')).then(|| KeyPair::from_public_key(text).ok())?
}

/// Whether `text` is the public nkey of a user.
pub fn is_user_key(text: &str) -> bool {
    user_key(text).is_some()
}

/// Random bytes as the `nonce` of INFO.
pub fn nonce(random: [u8; 16]) -> String {
    URL_SAFE_NO_PAD.encode(random)
}

/// Whether `signature`, in either base64 alphabet that clients use, was made of `nonce` with the seed of `key`.
pub fn has_signed(key: &str, nonce: &str, signature: &str) -> bool {
    let signature = URL_SAFE_NO_PAD.decode(signature).or_else(|_| STANDARD.decode(signature));
    signature.is_ok_and(|signature| user_key(key).is_some_and(|key| key.verify(nonce.as_bytes(), &signature).is_ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_owners_signature_of_this_nonce_counts() {
        let (own, other) = (KeyPair::new_user(), KeyPair::new_user());
        let (key, signature) = (own.public_key(), own.sign(b"nonce").unwrap());
        for encoded in [URL_SAFE_NO_PAD.encode(&signature), STANDARD.encode(&signature)] {
            assert!(has_signed(&key, "nonce", &encoded));
            assert!(!has_signed(&key, "another", &encoded) && !has_signed(&other.public_key(), "nonce", &encoded));
        }
        assert!(["", "AAAA", "?"].iter().all(|bad| !has_signed(&key, "nonce", bad)));
        assert!(is_user_key(&key) && !is_user_key(&KeyPair::new_account().public_key()));
    }
}
