//! The names by which a client certificate is mapped to a user.

use x509_parser::extensions::GeneralName;
use x509_parser::objects::{oid_registry, oid2abbrev};

/// One name of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Name {
    /// An email address, DNS name or URI among the subject alternative names.
    Alternative(String),
    /// The attributes of the subject as `TYPE=value`, sorted, because tools print them in either order.
    Subject(Vec<String>),
}

impl Name {
    /// The name that a user's name stands for: a subject if it reads like `CN=app,O=Shop`.
    pub fn of_user(name: &str) -> Self {
        attributes(name).map_or_else(|| Self::Alternative(name.to_owned()), Self::subject)
    }

    fn subject(mut attributes: Vec<String>) -> Self {
        attributes.sort();
        Self::Subject(attributes)
    }
}

/// Splits a distinguished name. A backslash escapes the next character.
fn attributes(name: &str) -> Option<Vec<String>> {
    let (mut parts, mut chars) = (vec![String::new()], name.chars());
    while let Some(c) = chars.next() {
        match c {
            ',' | '+' => parts.push(String::new()),
            '\\' => parts.last_mut()?.push(chars.next()?),
            _ => parts.last_mut()?.push(c),
        }
    }
    let attribute = |part: &String| {
        let (kind, value) = part.split_once('=')?;
        let is_type = kind.trim().bytes().all(|b| b.is_ascii_alphanumeric() || b == b'.');
        is_type.then(|| format!("{}={}", kind.trim().to_ascii_uppercase(), value.trim()))
    };
    parts.iter().map(attribute).collect()
}

/// The names of a DER certificate in the order in which nats-server tries them: email addresses, DNS names, URIs, and
/// the subject. Empty if it cannot be read.
pub fn names(der: &[u8]) -> Vec<Name> {
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(der) else { return Vec::new() };
    let extension = certificate.subject_alternative_name().ok().flatten();
    let mut ranked: Vec<(u8, &str)> = (extension.iter().flat_map(|found| &found.value.general_names))
        .filter_map(|name| match name {
            GeneralName::RFC822Name(text) => Some((0, *text)),
            GeneralName::DNSName(text) => Some((1, *text)),
            GeneralName::URI(text) => Some((2, *text)),
            _ => None,
        })
        .collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    // A subject with an unreadable attribute has no name, rather than that of its other attributes.
    let subject: Option<Vec<String>> = (certificate.subject().iter_attributes())
        .map(|attribute| {
            let oid = attribute.attr_type();
            let kind = oid2abbrev(oid, oid_registry()).map_or_else(|_| oid.to_id_string(), str::to_ascii_uppercase);
            Some(format!("{kind}={}", attribute.as_str().ok()?))
        })
        .collect();
    let alternatives = ranked.into_iter().map(|(_, text)| Name::Alternative(text.to_owned()));
    alternatives.chain(subject.filter(|attributes| !attributes.is_empty()).map(Name::subject)).collect()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, SanType};

    use super::*;

    #[test]
    fn a_certificate_has_its_alternative_names_and_then_its_subject() {
        let mut params = CertificateParams::new(vec!["app.example.com".to_owned()]).unwrap();
        params.subject_alt_names.push(SanType::URI("spiffe://shop/app?a=b".try_into().unwrap()));
        params.subject_alt_names.push(SanType::Rfc822Name("ann@example.com".try_into().unwrap()));
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "Shop, Inc");
        params.distinguished_name.push(DnType::CommonName, "app");
        let found = names(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der());
        let users = ["ann@example.com", "app.example.com", "spiffe://shop/app?a=b", r"CN=app,O=Shop\, Inc"];
        assert_eq!(found, users.map(Name::of_user));
        assert_eq!(found[3], Name::of_user(r"o = Shop\, Inc, cn=app"));
        assert!(["CN=app", "app", "CN=app,O=Shop, Inc"].iter().all(|user| !found.contains(&Name::of_user(user))));
        assert_eq!(names(b"no certificate"), []);
    }
}
