//! The names by which a client certificate is mapped to a user.

use x509_parser::asn1_rs::Tag;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::x509::AttributeTypeAndValue;

/// Attribute types as x509-parser names them, and as OpenSSL and Go do.
const SPELLINGS: [(&str, &str); 2] = [("STREETADDRESS=", "STREET="), ("EMAIL=", "EMAILADDRESS=")];
/// The attribute types that Go's form of a subject keeps.
const GO_TYPES: [&str; 9] = ["CN", "SERIALNUMBER", "C", "L", "ST", "STREETADDRESS", "POSTALCODE", "O", "OU"];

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
    let alternatives = ranked.into_iter().map(|(_, text)| Name::Alternative(text.to_owned()));
    alternatives.chain(subject_names(&certificate, |_| true)).collect()
}

/// The names that nats-server tries after [`names`]: the subject without the attributes that Go does not know, first
/// with its domain components and then without them.
pub fn shortened_subjects(der: &[u8]) -> Vec<Name> {
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(der) else { return Vec::new() };
    let mut found = subject_names(&certificate, |kind| kind == "DC" || GO_TYPES.contains(&kind));
    found.extend(subject_names(&certificate, |kind| GO_TYPES.contains(&kind)));
    found
}

/// Every spelling of the subject's `wanted` attributes. If one is unreadable, there is no name at all.
fn subject_names(certificate: &X509Certificate<'_>, wanted: impl Fn(&str) -> bool) -> Vec<Name> {
    let kinds = certificate.subject().iter_attributes().map(|attribute| {
        let oid = attribute.attr_type();
        (oid2abbrev(oid, oid_registry()).map_or_else(|_| oid.to_id_string(), str::to_ascii_uppercase), attribute)
    });
    let attributes = kinds.filter(|(kind, _)| wanted(kind)).map(|(kind, it)| Some(format!("{kind}={}", value(it)?)));
    let attributes: Option<Vec<String>> = attributes.collect();
    let mut spellings: Vec<Vec<String>> = attributes.into_iter().filter(|all| !all.is_empty()).collect();
    for (from, to) in SPELLINGS {
        let respell = |one: &String| one.strip_prefix(from).map_or_else(|| one.clone(), |value| format!("{to}{value}"));
        let respelled = spellings.iter().map(|all| all.iter().map(respell).collect::<Vec<_>>());
        let new: Vec<_> = respelled.filter(|all| !spellings.contains(all)).collect();
        spellings.extend(new);
    }
    spellings.into_iter().map(Name::subject).collect()
}

/// Older CAs encode text as Latin-1 or UTF-16.
fn value(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let bytes = attribute.as_slice();
    match attribute.attr_value().tag() {
        Tag::T61String => Some(bytes.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let units = bytes.chunks(2).map(|pair| pair.try_into().ok().map(u16::from_be_bytes));
            String::from_utf16(&units.collect::<Option<Vec<_>>>()?).ok()
        }
        _ => attribute.as_str().ok().map(str::to_owned),
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, SanType};

    use super::*;

    fn with_subject(more: &[(&[u64], &str)]) -> Vec<u8> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, "b");
        for (oid, value) in more {
            params.distinguished_name.push(DnType::from_oid(oid), *value);
        }
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec()
    }

    const EMAIL: &[u64] = &[1, 2, 840, 113_549, 1, 9, 1];

    #[test]
    fn attribute_types_have_their_usual_spellings() {
        let found = names(&with_subject(&[(&[2, 5, 4, 9], "Main"), (&[2, 5, 4, 17], "1"), (EMAIL, "b@c")]));
        for user in [
            "CN=b,STREET=Main,POSTALCODE=1,emailAddress=b@c",
            "CN=b,STREET=Main,POSTALCODE=1,Email=b@c",
            "CN=b,streetAddress=Main,postalCode=1,Email=b@c",
        ] {
            assert!(found.contains(&Name::of_user(user)), "{user}: {found:?}");
        }
    }

    #[test]
    fn a_shortened_subject_omits_only_what_go_omits() {
        let (dc, uid) = ([0, 9, 2342, 19_200_300, 100, 1, 25], [0, 9, 2342, 19_200_300, 100, 1, 1]);
        let der = with_subject(&[(&[2, 5, 4, 10], "Shop"), (&dc, "com"), (&uid, "7"), (EMAIL, "b@c")]);
        assert_eq!(shortened_subjects(&der), ["CN=b,O=Shop,DC=com", "CN=b,O=Shop"].map(Name::of_user));
        assert!(!names(&der).contains(&Name::of_user("CN=b,O=Shop")));
    }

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
