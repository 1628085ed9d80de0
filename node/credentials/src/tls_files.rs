//! The files of `--tls-*-file` and `--cluster-tls-*-file`. The operator validates a Secret with the same code that a
//! node loads it with.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CipherSuite, ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion};
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Version;

use crate::server_trust::ServerTrust;

/// The index of the text that cannot be used, and why.
type Blame = (usize, String);

const CHAIN: usize = 0;
const KEY: usize = 1;
const AUTHORITIES: usize = 2;

fn blame<E: ToString>(file: usize) -> impl Fn(E) -> Blame {
    move |why| (file, why.to_string())
}

fn text(texts: &[String], file: usize) -> &str {
    texts.get(file).map_or("", String::as_str)
}

fn provider() -> CryptoProvider {
    #[expect(deprecated, reason = "ring, as everywhere: see Cargo.toml")]
    rustls::crypto::ring::default_provider()
}

fn certified_key(texts: &[String], provider: &CryptoProvider) -> Result<Arc<CertifiedKey>, Blame> {
    let chain = certificates(text(texts, CHAIN)).map_err(blame(CHAIN))?;
    if parse_x509_certificate(&chain[0]).is_ok_and(|(_, own)| own.version() != X509Version::V3) {
        let why = "is an X.509 version 1 certificate: issue it again with a subjectAltName, which makes it version 3";
        return Err((CHAIN, why.to_owned()));
    }
    let key = PrivateKeyDer::from_pem_slice(text(texts, KEY).as_bytes())
        .map_err(|error| (KEY, format!("holds no private key that can be read: {}", pem_problem(&error))))?;
    let unsupported = "holds an unsupported key: use RSA of 2048 to 4096 bits, ECDSA P-256 or P-384, or Ed25519";
    let key = provider.key_provider.load_private_key(key).map_err(|_| (KEY, unsupported.to_owned()))?;
    let certified = CertifiedKey::new(chain, key);
    let advice = "use the key of the first certificate in the chain";
    certified.keys_match().map_err(|error| (KEY, format!("does not go with the certificate: {error}; {advice}")))?;
    Ok(Arc::new(certified))
}

fn trust(
    texts: &[String],
    provider: &Arc<CryptoProvider>,
) -> Result<(Arc<RootCertStore>, Arc<dyn ClientCertVerifier>), Blame> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(text(texts, AUTHORITIES)).map_err(blame(AUTHORITIES))? {
        roots.add(certificate).map_err(blame(AUTHORITIES))?;
    }
    let roots = Arc::new(roots);
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider)).build();
    Ok((roots, verifier.map_err(blame(AUTHORITIES))?))
}

/// Builds a server's configuration from a certificate chain, its private key and, for mutual TLS, a CA bundle.
///
/// # Errors
/// The index of the text that cannot be used, and why.
pub fn server_config(texts: &[String]) -> Result<ServerConfig, Blame> {
    server_config_for(texts, rustls::DEFAULT_VERSIONS)
}

/// As [`server_config`], for only these versions of TLS.
///
/// # Errors
/// As [`server_config`].
pub fn server_config_for(
    texts: &[String],
    versions: &[&'static SupportedProtocolVersion],
) -> Result<ServerConfig, Blame> {
    let provider = Arc::new(provider());
    let own = Arc::new(SingleCertAndKey::from(certified_key(texts, &provider)?));
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
    let builder = builder.with_protocol_versions(versions).map_err(blame(CHAIN))?;
    Ok(match texts.get(AUTHORITIES) {
        None => builder.with_no_client_auth().with_cert_resolver(own),
        Some(_) => {
            without_resumption(builder.with_client_cert_verifier(trust(texts, &provider)?.1).with_cert_resolver(own))
        }
    })
}

/// A resumed session would skip the check of a certificate that has expired since.
fn without_resumption(mut config: ServerConfig) -> ServerConfig {
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config
}

/// Builds a client's configuration from the same three texts. Without a chain and a key it presents no certificate.
///
/// # Errors
/// As [`server_config`].
pub fn client_config(texts: &[String]) -> Result<ClientConfig, Blame> {
    let provider = Arc::new(provider());
    let by_chain = WebPkiServerVerifier::builder_with_provider(trust(texts, &provider)?.0, Arc::clone(&provider));
    let verifier = ServerTrust {
        bundle: certificates(text(texts, AUTHORITIES)).map_err(blame(AUTHORITIES))?,
        by_chain: by_chain.build().map_err(blame(AUTHORITIES))?,
    };
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions();
    let builder = builder.map_err(blame(CHAIN))?.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = if text(texts, CHAIN).is_empty() || text(texts, KEY).is_empty() {
        builder.with_no_client_auth()
    } else {
        builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified_key(texts, &provider)?)))
    };
    // The server's certificate can expire too.
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Builds both sides of mutual TLS 1.3 between nodes from the same three texts. Also returns the node's certificate.
///
/// # Errors
/// As [`server_config`], and if peers with this CA bundle would reject the certificate for any reason but its dates.
pub fn peer_configs(texts: &[String]) -> Result<(ServerConfig, ClientConfig, CertificateDer<'static>), Blame> {
    let mut provider = provider();
    // Every replicated byte is encrypted, and this is the cheapest cipher on processors with AES instructions.
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    let provider = Arc::new(provider);
    let (key, (roots, verifier)) = (certified_key(texts, &provider)?, trust(texts, &provider)?);
    check_usable(&key.cert, &roots, &*verifier, &provider)?;
    let (certificate, own) = (key.cert[0].clone(), Arc::new(SingleCertAndKey::from(key)));
    let versions = [&rustls::version::TLS13];
    let server = ServerConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&versions);
    let server = server.map_err(blame(CHAIN))?.with_client_cert_verifier(verifier);
    let server = without_resumption(server.with_cert_resolver(Arc::<SingleCertAndKey>::clone(&own)));
    let client =
        ClientConfig::builder_with_provider(provider).with_protocol_versions(&versions).map_err(blame(CHAIN))?;
    Ok((server, client.with_root_certificates(roots).with_client_cert_resolver(own), certificate))
}

/// Dates are left to each handshake, so that a node whose clock is wrong, or whose renewal is late, still starts.
fn check_usable(
    chain: &[CertificateDer<'static>],
    roots: &RootCertStore,
    as_client: &dyn ClientCertVerifier,
    provider: &CryptoProvider,
) -> Result<(), Blame> {
    let starts =
        chain.iter().filter_map(|der| Some(parse_x509_certificate(der).ok()?.1.validity().not_before.timestamp()));
    let start = UnixTime::since_unix_epoch(Duration::from_secs(starts.max().unwrap_or(0).max(0).unsigned_abs()));
    let own = rustls::server::ParsedCertificate::try_from(&chain[0]).map_err(blame(CHAIN))?;
    let algorithms = provider.signature_verification_algorithms.all;
    rustls::client::verify_server_cert_signed_by_trust_anchor(&own, roots, &chain[1..], start, algorithms)
        .and_then(|()| as_client.verify_client_cert(&chain[0], &chain[1..], start).map(drop))
        .map_err(|why| {
            (
                CHAIN,
                format!("must be signed by a CA of the bundle, for both server and client use, and not be a CA: {why}"),
            )
        })
}

/// When each certificate in a PEM file expires, in seconds since 1970.
pub fn expiries(text: &str) -> Vec<u64> {
    let expiry = |der: &CertificateDer<'_>| Some(parse_x509_certificate(der).ok()?.1.validity().not_after.timestamp());
    certificates(text).iter().flatten().filter_map(expiry).map(|seconds| seconds.max(0).unsigned_abs()).collect()
}

/// The certificates in a PEM file.
///
/// # Errors
/// If there is none, or one is malformed.
pub fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, InvalidCertificates> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    match found {
        Ok(found) if found.is_empty() => Err(InvalidCertificates::Empty),
        Ok(found) => Ok(found),
        Err(error) => Err(InvalidCertificates::Malformed(pem_problem(&error))),
    }
}

/// Describes the error without quoting the file, which may hold a key.
fn pem_problem(error: &pem::Error) -> &'static str {
    match error {
        pem::Error::NoItemsFound => "there is none in PEM form",
        pem::Error::MissingSectionEnd { .. } => "its END line is missing",
        pem::Error::IllegalSectionStart { .. } => "its BEGIN line is malformed",
        _ => "it is not valid base64",
    }
}

/// What is wrong with a file of certificates.
#[derive(Debug, thiserror::Error)]
pub enum InvalidCertificates {
    /// It has none.
    #[error("holds no certificate in PEM form")]
    Empty,
    /// One is not valid PEM.
    #[error("holds a certificate that cannot be read: {0}")]
    Malformed(&'static str),
}
