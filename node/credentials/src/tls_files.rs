//! The files of `--tls-*-file`. The operator validates a Secret with the same code that a node loads it with.

use std::sync::Arc;

use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};

/// Builds a server's configuration from a certificate chain, its private key and, for mutual TLS, a CA bundle.
///
/// # Errors
/// The index of the text that cannot be used, and why.
pub fn server_config(texts: &[String]) -> Result<ServerConfig, (usize, String)> {
    let text = |file: usize| texts.get(file).map_or("", String::as_str);
    let bad = |file: usize| move |why: String| (file, why);
    let chain = certificates(text(0)).map_err(|error| bad(0)(error.to_string()))?;
    let key = PrivateKeyDer::from_pem_slice(text(1).as_bytes())
        .map_err(|error| bad(1)(format!("holds no private key that can be read: {}", pem_problem(&error))))?;
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(|error| bad(0)(error.to_string()))?;
    let builder = match texts.get(2) {
        None => builder.with_no_client_auth(),
        Some(authorities) => {
            let mut roots = RootCertStore::empty();
            for certificate in certificates(authorities).map_err(|error| bad(2)(error.to_string()))? {
                roots.add(certificate).map_err(|error| bad(2)(error.to_string()))?;
            }
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
            builder.with_client_cert_verifier(verifier.map_err(|error| bad(2)(error.to_string()))?)
        }
    };
    builder.with_single_cert(chain, key).map_err(|error| bad(1)(format!("does not go with the certificate: {error}")))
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

/// Without the bytes in question: they may be a key's.
fn pem_problem(error: &pem::Error) -> &'static str {
    match error {
        pem::Error::NoItemsFound => "there is none in PEM form",
        pem::Error::MissingSectionEnd { .. } => "its END line is missing",
        pem::Error::IllegalSectionStart { .. } => "its BEGIN line is malformed",
        _ => "it is no base64",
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
