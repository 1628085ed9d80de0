//! The content of the Secret `NAME-certificates`, which the pods mount. No IO.
//!
//! Issued certificates and copies of the user's take the same steps, which `headwater_plan::cluster::rotation` decides.

mod authority;
mod files;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use rustls::client::verify_server_name;
use rustls::pki_types::ServerName;
use rustls::server::ParsedCertificate;

use headwater_admin_client::tls_files;
use headwater_crds::cluster::CertificateStatus;
use headwater_plan::Now;
use headwater_plan::cluster::names;
use headwater_plan::cluster::rotation::{self, Nodes, Port, Progress, RotationStep, Stored};

use self::authority::Authority;
pub(crate) use self::files::Files;
use self::files::{decode, encode};

/// The data of a Secret.
pub(crate) type Data = BTreeMap<String, ByteString>;

/// Suffixes of a port's keys in the Secret. Pods mount the first three.
pub(crate) const CHAIN: &str = ".crt";
pub(crate) const KEY: &str = ".key";
pub(crate) const BUNDLE: &str = "-ca.crt";
const CA_KEY: &str = "-ca.key";
const PROGRESS: &str = "-rotation.json";

pub(crate) fn secret_name(cluster: &str) -> String {
    format!("{cluster}-certificates")
}

pub(crate) fn key(port: Port, suffix: &str) -> String {
    format!("{}{suffix}", port.as_str())
}

/// Empty if the key is missing.
pub(crate) fn text(data: &Data, key: &str) -> String {
    data.get(key).map(|bytes| String::from_utf8_lossy(&bytes.0).into_owned()).unwrap_or_default()
}

/// The cluster and port that a certificate is for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subject<'a> {
    pub(crate) namespace: &'a str,
    pub(crate) cluster: &'a str,
    pub(crate) port: Port,
}

impl Subject<'_> {
    /// The DNS name that the certificate must have.
    fn name(self) -> String {
        match self.port {
            Port::Peer => names::peer_tls_name(self.namespace, self.cluster),
            Port::Admin => names::admin_tls_name(self.namespace, self.cluster),
        }
    }
}

/// Where a certificate comes from.
pub(crate) enum Source {
    Issued { duration_ms: i64 },
    Provided(Files),
}

/// A [`Source`] with its CA at hand.
enum Wanted<'a> {
    Issued(Box<Authority>, i64),
    Provided(&'a Files),
}

impl Wanted<'_> {
    fn files(&self, subject: Subject<'_>, now: Now) -> Result<Files, rcgen::Error> {
        match self {
            Self::Issued(authority, duration_ms) => authority.issue(subject, *duration_ms, now),
            Self::Provided(files) => Ok((*files).clone()),
        }
    }
}

/// Takes the next step for one port, and returns it.
///
/// # Errors
/// If a key cannot be generated or used. `data` is unchanged then.
pub(crate) fn advance(
    data: &mut Data,
    subject: Subject<'_>,
    source: &Source,
    nodes: Option<Nodes<'_>>,
    now: Now,
) -> Result<RotationStep, rcgen::Error> {
    let port = subject.port;
    let read = |suffix| text(data, &key(port, suffix));
    let current = Files { chain: read(CHAIN), key: read(KEY), bundle: read(BUNDLE) };
    let trusted = decode(&current.bundle);
    let (roots, is_outdated, wanted) = match source {
        Source::Issued { duration_ms } => {
            let authority =
                Authority::load(&read(CA_KEY), &trusted, now).map_or_else(|| Authority::generate(now), Ok)?;
            let is_outdated = authority.must_reissue(&current, subject, *duration_ms, now);
            (vec![authority.certificate.clone()], is_outdated, Wanted::Issued(Box::new(authority), *duration_ms))
        }
        Source::Provided(files) => (decode(&files.bundle), files.chain != current.chain, Wanted::Provided(files)),
    };
    let missing: Vec<_> = roots.iter().filter(|root| !trusted.contains(root)).cloned().collect();
    let has_old_ca = trusted.iter().any(|root| !roots.contains(root));
    let unknown = Progress { changed_unix_ms: now.unix_ms(), replaced_unix_ms: 0, is_trust_pending: has_old_ca };
    let mut progress = serde_json::from_str(&read(PROGRESS)).unwrap_or(unknown);
    let step = match current.check(subject) {
        Ok(validity) => {
            let stored = Stored { port, progress, validity, lacks_ca: !missing.is_empty(), has_old_ca, is_outdated };
            rotation::decide(&stored, nodes, now)
        }
        // Missing or damaged, so there is nothing to stay compatible with.
        Err(_) => RotationStep::Replace,
    };
    let both = encode(&[trusted, missing].concat());
    let next = match step {
        RotationStep::Keep | RotationStep::Wait(_) => current.clone(),
        RotationStep::Trust => {
            progress.is_trust_pending = true;
            Files { bundle: both, ..current.clone() }
        }
        RotationStep::Replace => {
            progress.is_trust_pending = false;
            Files { bundle: both, ..wanted.files(subject, now)? }
        }
        RotationStep::Prune => Files { bundle: encode(&roots), ..current.clone() },
    };
    if next != current {
        progress.changed_unix_ms = now.unix_ms();
    }
    if next.chain != current.chain {
        progress.replaced_unix_ms = now.unix_ms();
    }
    let ca_key = match wanted {
        Wanted::Issued(authority, _) => Some((CA_KEY, authority.key_pem())),
        Wanted::Provided(_) => None,
    };
    remove(data, port);
    let progress = serde_json::json!(progress).to_string();
    let entries = [(CHAIN, next.chain), (KEY, next.key), (BUNDLE, next.bundle), (PROGRESS, progress)];
    data.extend(entries.into_iter().chain(ca_key).map(|(suffix, text)| (key(port, suffix), ByteString(text.into()))));
    Ok(step)
}

/// Removes a port's keys.
pub(crate) fn remove(data: &mut Data, port: Port) {
    for suffix in [CHAIN, KEY, BUNDLE, CA_KEY, PROGRESS] {
        data.remove(&key(port, suffix));
    }
}

/// The status of a port's certificate and of its CA bundle.
pub(crate) fn status(data: &Data, port: Port, step: &RotationStep) -> Vec<CertificateStatus> {
    let rotation = match step {
        RotationStep::Keep | RotationStep::Prune => None,
        RotationStep::Trust => Some("the new CA was added to the bundle".to_owned()),
        RotationStep::Replace => Some("the certificate was replaced".to_owned()),
        RotationStep::Wait(why) => Some(why.clone()),
    };
    let expiries = tls_files::expiries(&text(data, &key(port, BUNDLE)));
    let rotation = rotation.filter(|_| expiries.len() > 1);
    let bundle = expiries.into_iter().max().map(|at| CertificateStatus { rotation, ..expiring(&key(port, "-ca"), at) });
    chain_status(port.as_str(), &text(data, &key(port, CHAIN))).into_iter().chain(bundle).collect()
}

/// The status of a PEM certificate chain.
pub(crate) fn chain_status(name: &str, chain: &str) -> Option<CertificateStatus> {
    tls_files::expiries(chain).into_iter().min().map(|at| expiring(name, at))
}

/// Whether the first certificate of a PEM chain names `host`, as a client checks it.
pub(crate) fn is_valid_for(chain: &str, host: &str) -> bool {
    let chain = decode(chain);
    let own = chain.first().and_then(|own| ParsedCertificate::try_from(own).ok());
    own.zip(ServerName::try_from(host).ok()).is_some_and(|(own, host)| verify_server_name(&own, &host).is_ok())
}

fn expiring(name: &str, unix_seconds: u64) -> CertificateStatus {
    let not_after = Now::from_unix_ms(unix_seconds.cast_signed() * 1000).to_string();
    CertificateStatus { name: name.to_owned(), not_after, rotation: None }
}
