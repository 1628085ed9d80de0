//! Reads the files of an endpoint. Each new connection does so, to use their current content.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use headwater_credentials::{credential_file, tls_files};
use nkeys::KeyPair;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};

use crate::Settings;

pub(crate) enum Login {
    Anonymous,
    Password { user: String, password: String },
    Token(String),
    Nkey(KeyPair),
    Jwt(String, KeyPair),
}

/// Why the credentials or the TLS configuration cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error("{}: {why}", path.display())]
    File { path: PathBuf, why: Cause },
    #[error("this system has no CA certificates: install them, or name the server's CA file")]
    NoSystemCertificates,
    #[error("{0}")]
    Tls(rustls::Error),
    #[error("{0}")]
    Seed(nkeys::error::Error),
}

type Cause = Box<dyn std::error::Error + Send + Sync>;

impl Settings {
    pub(crate) fn login(&self) -> Result<Login, LoadError> {
        Ok(if let (Some(user), Some(password)) = (self.user.clone(), self.password.clone()) {
            Login::Password { user, password }
        } else if let Some(token) = &self.token {
            Login::Token(token.clone())
        } else if let Some(path) = &self.nkey_file {
            Login::Nkey(key(&read(path)?).ok_or_else(|| at(path, "holds no user's nkey seed, which begins with SU"))?)
        } else if let Some(path) = &self.credentials_file {
            let text = read(path)?;
            let found = line(&text, "eyJ").zip(key(&text));
            let (jwt, key) = found.ok_or_else(|| at(path, "not a NATS credentials file with a user's JWT and seed"))?;
            Login::Jwt(jwt.to_owned(), key)
        } else {
            Login::Anonymous
        })
    }

    /// Whether these settings require TLS. If not, the server's INFO decides.
    pub(crate) fn requires_tls(&self) -> bool {
        let has_files = self.ca_file.is_some() || self.cert_file.is_some();
        self.tls_first || has_files || self.urls.iter().any(|url| url.starts_with("tls:"))
    }

    pub(crate) fn tls(&self) -> Result<ClientConfig, LoadError> {
        if let Some(ca) = &self.ca_file {
            let paths = [&self.cert_file, &self.key_file, &self.ca_file].map(Option::as_deref);
            let texts: Result<Vec<_>, _> = paths.iter().map(|path| path.map_or(Ok(String::new()), read)).collect();
            return tls_files::client_config(&texts?).map_err(|(file, why)| at(paths[file].unwrap_or(ca), why));
        }
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        if roots.is_empty() {
            return Err(LoadError::NoSystemCertificates);
        }
        #[expect(deprecated, reason = "ring, as everywhere: see Cargo.toml")]
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let builder = builder.with_safe_default_protocol_versions().map_err(LoadError::Tls)?;
        let builder = builder.with_root_certificates(roots);
        let (Some(cert), Some(key)) = (&self.cert_file, &self.key_file) else {
            return Ok(builder.with_no_client_auth());
        };
        let chain = tls_files::certificates(&read(cert)?).map_err(|why| at(cert, why))?;
        let der = PrivateKeyDer::from_pem_slice(read(key)?.as_bytes());
        let der = der.map_err(|_| at(key, "holds no private key in PEM form"))?;
        builder.with_client_auth_cert(chain, der).map_err(|why| at(key, why))
    }
}

fn line<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    text.split(['\r', '\n']).map(str::trim).find(|line| line.starts_with(prefix))
}

fn key(text: &str) -> Option<KeyPair> {
    KeyPair::from_seed(line(text, "SU")?).ok()
}

fn read(path: &Path) -> Result<String, LoadError> {
    let bytes = std::fs::File::open(path).and_then(credential_file::read_limited).map_err(|why| at(path, why))?;
    let text = credential_file::decode(&bytes).map_err(|why| at(path, why))?;
    // An empty certificate or key would mean that there is none.
    if text.is_empty() { Err(at(path, "the file is empty")) } else { Ok(text) }
}

fn at(path: &Path, why: impl Into<Cause>) -> LoadError {
    LoadError::File { path: path.to_owned(), why: why.into() }
}
