//! Verifies nodes that are dialed by pod address or through a port-forward, against a name that they all share.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

/// The CAs and the DNS name that a node's certificate is checked against, whatever its URL says.
#[derive(Debug)]
pub struct ServerIdentity {
    verifier: Arc<WebPkiServerVerifier>,
    name: ServerName<'static>,
}

impl ServerIdentity {
    /// # Errors
    /// If `bundle` is not a PEM file of CAs, or `name` is not a DNS name.
    pub fn new(bundle: &str, name: &str) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        let mut roots = RootCertStore::empty();
        for certificate in crate::tls_files::certificates(bundle)? {
            roots.add(certificate)?;
        }
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider().into()).build()?;
        Ok(Self { verifier, name: name.to_owned().try_into()? })
    }

    /// Checks a certificate chain as a handshake at that time would.
    ///
    /// # Errors
    /// Why it would be rejected.
    pub fn verify(&self, chain: &[CertificateDer<'_>], at: UnixTime) -> Result<(), Error> {
        let (own, intermediates) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        self.verify_server_cert(own, intermediates, &self.name, &[], at).map(drop)
    }

    pub(crate) fn into_config(self) -> ClientConfig {
        ClientConfig::builder_with_provider(provider().into())
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self))
            .with_no_client_auth()
    }
}

impl ServerCertVerifier for ServerIdentity {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _dialed: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verifier.verify_server_cert(own, intermediates, &self.name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

fn provider() -> CryptoProvider {
    #[expect(deprecated, reason = "ring, as everywhere: see Cargo.toml")]
    rustls::crypto::ring::default_provider()
}
