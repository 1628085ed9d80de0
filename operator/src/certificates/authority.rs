//! The operator's own CA for one port of one cluster. Keys are ECDSA P-256.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, Error, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData as _,
};
use rustls::pki_types::CertificateDer;
use sha2::{Digest as _, Sha256};
use x509_parser::parse_x509_certificate;

use headwater_plan::Now;
use headwater_plan::cluster::rotation::Port;

use super::Subject;
use super::files::{Files, encode, validity};

/// The CA's lifetime (ms). It is replaced when a third is left, which still outlasts the longest `certificateDuration`.
const CA_DURATION_MS: i64 = 3650 * 86_400_000;
/// Certificates start this long before they are issued, for nodes whose clocks are behind (ms).
const BACKDATE_MS: i64 = 3_600_000;

pub(super) struct Authority {
    pub(super) certificate: CertificateDer<'static>,
    key: KeyPair,
}

impl Authority {
    pub(super) fn generate(now: Now) -> Result<Self, Error> {
        let key = KeyPair::generate()?;
        let certificate = valid_for(ca_params(&key), CA_DURATION_MS, now).self_signed(&key)?.der().clone();
        Ok(Self { certificate, key })
    }

    /// The CA in the bundle that has this key, unless it is due for replacement or was not generated here.
    pub(super) fn load(key_pem: &str, bundle: &[CertificateDer<'static>], now: Now) -> Option<Self> {
        let key = KeyPair::from_pem(key_pem).ok()?;
        let (public, subject) = (key.subject_public_key_info(), format!("CN={}", common_name(&key)));
        let certificate = bundle.iter().find(|der| {
            parse_x509_certificate(der)
                .is_ok_and(|(_, parsed)| parsed.public_key().raw == public && parsed.subject().to_string() == subject)
        })?;
        let is_due = validity(std::slice::from_ref(certificate))?.is_due(now);
        (!is_due).then(|| Self { certificate: certificate.clone(), key })
    }

    pub(super) fn key_pem(&self) -> String {
        self.key.serialize_pem()
    }

    fn bundle(&self) -> String {
        encode(std::slice::from_ref(&self.certificate))
    }

    /// Whether the certificate is from another CA, has another lifetime, or is not in the first two thirds of it.
    pub(super) fn must_reissue(&self, files: &Files, subject: Subject<'_>, duration_ms: i64, now: Now) -> bool {
        let own = Files { bundle: self.bundle(), ..files.clone() };
        !own.check(subject).is_ok_and(|validity| {
            validity.lifetime_ms() == duration_ms + BACKDATE_MS && validity.not_before <= now && !validity.is_due(now)
        })
    }

    /// A certificate with a new key, which all nodes share.
    pub(super) fn issue(&self, subject: Subject<'_>, duration_ms: i64, now: Now) -> Result<Files, Error> {
        let mut names = vec![subject.name()];
        let mut usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        match subject.port {
            Port::Peer => usages.push(ExtendedKeyUsagePurpose::ClientAuth),
            // For callers that dial a pod by name, through a port-forward, or from inside it.
            Port::Admin => names.extend([format!("*.{}", subject.name()), "localhost".into(), "127.0.0.1".into()]),
        }
        let mut params = valid_for(CertificateParams::new(names)?, duration_ms, now);
        params.distinguished_name.push(DnType::CommonName, format!("{} {}", subject.cluster, subject.port.as_str()));
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &Issuer::new(ca_params(&self.key), &self.key))?;
        Ok(Files { chain: certificate.pem(), key: key.serialize_pem(), bundle: self.bundle() })
    }
}

/// Derived from the key, so that two CAs in one bundle have different names.
fn common_name(key: &KeyPair) -> String {
    let id: String = Sha256::digest(key.public_key_raw()).iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    format!("Headwater CA {id}")
}

fn ca_params(key: &KeyPair) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, common_name(key));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

fn valid_for(mut params: CertificateParams, duration_ms: i64, now: Now) -> CertificateParams {
    let at = |ms: i64| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(ms.max(0).unsigned_abs() / 1000);
    params.not_before = at(now.unix_ms() - BACKDATE_MS);
    params.not_after = at(now.unix_ms() + duration_ms);
    params
}
