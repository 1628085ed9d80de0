//! The subjects by which clients address a JetStream domain.

/// The subject that `$JS.DOMAIN.API.…` stands for, if `domain` is the one that it names.
pub(super) fn resolve(subject: &[u8], domain: &str) -> Option<Vec<u8>> {
    let rest = subject.strip_prefix(b"$JS.")?.strip_prefix(domain.as_bytes())?.strip_prefix(b".API.")?;
    let is_bucket = rest.starts_with(b"$KV.") || rest.starts_with(b"$OBJ.");
    Some(if is_bucket { rest.to_vec() } else { [b"$JS.API.", rest].concat() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_api_and_the_buckets_of_the_own_domain_are_resolved() {
        for (subject, resolved) in [
            ("$JS.hub.API.STREAM.INFO.S", Some("$JS.API.STREAM.INFO.S")),
            ("$JS.hub.API.$KV.b.k", Some("$KV.b.k")),
            ("$JS.hub2.API.INFO", None),
            ("$JS.API.INFO", None),
            ("$JS.hub.ACK.x", None),
        ] {
            assert_eq!(resolve(subject.as_bytes(), "hub").as_deref(), resolved.map(str::as_bytes), "{subject}");
        }
    }
}
