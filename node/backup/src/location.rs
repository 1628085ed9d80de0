//! Opens the storage that a command names.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{Certificate, ClientOptions, RetryConfig};
use reqwest::Url;

use crate::{Reason, Repository, Result};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
const RETRIES_MAX: usize = 1000;
/// Trusted even when `SSL_CERT_FILE` names the CA of the admin API instead.
const SYSTEM_ROOTS: &str = "/etc/ssl/certs/ca-certificates.crt";

pub struct Location {
    /// A path, `file:///path` or `s3://bucket/prefix`.
    pub url: String,
    pub endpoint: Option<String>,
    pub region: String,
    pub ca_file: Option<PathBuf>,
    /// How long a failed S3 request is retried.
    pub retry_for: Duration,
}

impl Location {
    /// With `may_create`, a missing directory is created, for its owner only.
    pub fn open(&self, may_create: bool) -> Result<Repository> {
        let invalid = || Reason::Rejected.error("--storage must be a path, file:///path or s3://bucket/prefix");
        match self.url.split_once("://") {
            None if !self.url.is_empty() => directory(Path::new(&self.url), may_create),
            Some(("file", path)) if path.starts_with('/') => directory(Path::new(path), may_create),
            Some(("s3", rest)) => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                if !is_plain(bucket) {
                    return Err(invalid());
                }
                let prefix = object_store::path::Path::parse(prefix).map_err(|_| invalid())?;
                Ok(Repository { store: Box::new(PrefixStore::new(self.bucket(bucket)?, prefix)), dir: None })
            }
            _ => Err(invalid()),
        }
    }

    /// Uses static keys only. Without them, the library would ask the instance metadata service.
    fn bucket(&self, name: &str) -> Result<AmazonS3> {
        let _already_set = rustls::crypto::ring::default_provider().install_default();
        let required =
            |name| credential(name)?.ok_or_else(|| Reason::AccessDenied.error(format_args!("{name} is not set")));
        if !is_plain(&self.region) {
            return Err(Reason::Rejected.error(format_args!("--s3-region {:?} is not a region", self.region)));
        }
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(name)
            .with_region(&self.region)
            .with_access_key_id(required("AWS_ACCESS_KEY_ID")?)
            .with_secret_access_key(required("AWS_SECRET_ACCESS_KEY")?)
            .with_retry(RetryConfig {
                max_retries: RETRIES_MAX,
                retry_timeout: self.retry_for,
                ..RetryConfig::default()
            });
        if let Some(token) = credential("AWS_SESSION_TOKEN")? {
            builder = builder.with_token(token);
        }
        let mut is_http = false;
        if let Some(endpoint) = &self.endpoint {
            let url = Url::parse(endpoint)
                .ok()
                .filter(|url| matches!(url.scheme(), "http" | "https") && !url.authority().contains('@'));
            let url = url.ok_or_else(|| {
                Reason::Rejected.error("--s3-endpoint must be an http:// or https:// URL without a login")
            })?;
            is_http = url.scheme() == "http";
            builder = builder.with_endpoint(url.as_str().trim_end_matches('/'));
        }
        let mut roots = if is_http { Vec::new() } else { certificates(Path::new(SYSTEM_ROOTS)).unwrap_or_default() };
        if let Some(file) = &self.ca_file {
            let invalid = |error| Reason::Rejected.error(format_args!("--s3-ca-file {}: {error}", file.display()));
            roots.extend(certificates(file).map_err(invalid)?);
        }
        let options = ClientOptions::new()
            .with_timeout(REQUEST_TIMEOUT)
            .with_allow_http(is_http)
            .with_no_system_certificates(is_http);
        Ok(builder
            .with_client_options(roots.into_iter().fold(options, ClientOptions::with_root_certificate))
            .build()?)
    }
}

fn is_plain(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

fn credential(name: &str) -> Result<Option<String>> {
    let value = std::env::var(name).unwrap_or_default().trim().to_owned();
    if value.contains(char::is_control) {
        return Err(Reason::AccessDenied.error(format_args!("{name} contains a control character")));
    }
    Ok(Some(value).filter(|value| !value.is_empty()))
}

fn certificates(file: &Path) -> io::Result<Vec<Certificate>> {
    let found = Certificate::from_pem_bundle(&headwater_admin_client::files::read(file)?).map_err(io::Error::other)?;
    if found.is_empty() { Err(io::Error::other("it has no PEM certificate")) } else { Ok(found) }
}

fn directory(dir: &Path, may_create: bool) -> Result<Repository> {
    let found = if may_create { create_durably(dir) } else { dir.read_dir().map(drop) };
    found.map_err(|error| {
        let reason = match error.kind() {
            io::ErrorKind::NotFound => Reason::NotFound,
            io::ErrorKind::PermissionDenied => Reason::AccessDenied,
            _ => Reason::StorageUnavailable,
        };
        reason.error(format_args!("{}: {error}", dir.display()))
    })?;
    Ok(Repository {
        store: Box::new(LocalFileSystem::new_with_prefix(dir)?.with_fsync(true)),
        dir: Some(dir.to_owned()),
    })
}

fn create_durably(dir: &Path) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let missing = dir.ancestors().take_while(|dir| !dir.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
    dir.ancestors().skip(1).take(missing).try_for_each(|parent| std::fs::File::open(parent)?.sync_all())
}
