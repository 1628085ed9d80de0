//! The three PEM files of one port, checked with the node's parsers and the callers' verifier.

use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};
use thiserror::Error;
use x509_parser::parse_x509_certificate;

use headwater_admin_client::{ServerIdentity, credential_file, tls_files};
use headwater_plan::Now;
use headwater_plan::cluster::rotation::{Port, Validity};

use super::{Data, Subject};

/// The keys of a cert-manager Secret, in the order that the parsers take them.
const KEYS: [&str; 3] = ["tls.crt", "tls.key", "ca.crt"];
/// How far the issuer's clock may be ahead of the operator's (ms).
const ISSUER_SKEW_MS: i64 = 10_000;

/// The key of a Secret that cannot be used, and why. No content is quoted.
#[derive(Debug, Error)]
pub(crate) enum Unusable {
    #[error("{0}: this key is missing")]
    Missing(&'static str),
    #[error("{key}: {why}")]
    Rejected { key: &'static str, why: String },
    #[error("tls.crt: is not an X.509 certificate")]
    NotX509,
    #[error("tls.crt: must have the DNS name {name} and be signed by a CA in ca.crt: {why}")]
    Unverified { name: String, why: rustls::Error },
    #[error("tls.crt: expired at {0}")]
    Expired(Now),
    #[error("tls.crt: is not valid before {0}")]
    NotYetValid(Now),
}

/// Not `Debug`: it holds a private key.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Files {
    pub(super) chain: String,
    pub(super) key: String,
    pub(super) bundle: String,
}

impl Files {
    /// Reads a Secret of the user's.
    ///
    /// # Errors
    /// If it cannot be used now.
    pub(crate) fn provided(data: &Data, subject: Subject<'_>, now: Now) -> Result<Self, Unusable> {
        let [chain, key, bundle] = KEYS.map(|key| {
            let bytes = data.get(key).ok_or(Unusable::Missing(key))?;
            credential_file::decode(&bytes.0).map_err(|why| Unusable::Rejected { key, why: why.to_string() })
        });
        let files = Self { chain: chain?, key: key?, bundle: bundle? };
        let Validity { not_before, not_after } = files.check(subject)?;
        if not_after <= now {
            return Err(Unusable::Expired(not_after));
        }
        if not_before.since_ms(now) > ISSUER_SKEW_MS {
            return Err(Unusable::NotYetValid(not_before));
        }
        Ok(files)
    }

    /// Checks that the files are usable for the subject, and returns their validity period.
    pub(super) fn check(&self, subject: Subject<'_>) -> Result<Validity, Unusable> {
        let texts = [self.chain.clone(), self.key.clone(), self.bundle.clone()];
        let parsed = match subject.port {
            Port::Peer => tls_files::peer_configs(&texts).map(drop),
            Port::Admin => tls_files::server_config(&texts[..2]).map(drop),
        };
        parsed.map_err(|(file, why)| Unusable::Rejected { key: KEYS[file], why })?;
        let (name, chain) = (subject.name(), decode(&self.chain));
        let validity = validity(&chain).ok_or(Unusable::NotX509)?;
        let start = Duration::from_millis(validity.not_before.unix_ms().max(0).unsigned_abs());
        let identity = ServerIdentity::new(&self.bundle, &name)
            .map_err(|why| Unusable::Rejected { key: "ca.crt", why: why.to_string() })?;
        identity.verify(&chain, UnixTime::since_unix_epoch(start)).map_err(|why| Unusable::Unverified { name, why })?;
        Ok(validity)
    }
}

/// The period in which all of these are valid.
pub(super) fn validity(chain: &[CertificateDer<'_>]) -> Option<Validity> {
    let periods = chain.iter().filter_map(|der| Some(parse_x509_certificate(der).ok()?.1.validity().clone()));
    let (starts, ends): (Vec<i64>, Vec<i64>) =
        periods.map(|period| (period.not_before.timestamp(), period.not_after.timestamp())).unzip();
    let at = |seconds: &i64| Now::from_unix_ms(seconds * 1000);
    Some(Validity { not_before: at(starts.iter().max()?), not_after: at(ends.iter().min()?) })
}

/// The well-formed certificates in a PEM file.
pub(super) fn decode(text: &str) -> Vec<CertificateDer<'static>> {
    tls_files::certificates(text).into_iter().flatten().filter(|der| parse_x509_certificate(der).is_ok()).collect()
}

pub(super) fn encode(certificates: &[CertificateDer<'_>]) -> String {
    let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    certificates.iter().map(|der| pem::encode_config(&pem::Pem::new("CERTIFICATE", der.to_vec()), config)).collect()
}
