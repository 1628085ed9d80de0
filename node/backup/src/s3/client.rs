//! Configures the clients of S3 and of the token service.

use std::io;
use std::path::Path;
use std::time::Duration;

use object_store::aws::AmazonS3Builder;
use object_store::{Certificate, ClientOptions, RetryConfig};
use reqwest::Url;

use super::credentials::Source;
use super::retry::Retry;
use super::{Bucket, S3Credentials};
use crate::{Location, Reason, Result};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
/// Trusted even when `SSL_CERT_FILE` names the CA of the admin API instead.
const SYSTEM_ROOTS: &str = "/etc/ssl/certs/ca-certificates.crt";

/// The settings of S3 that a [`Location`] lacks.
#[derive(Default)]
#[non_exhaustive]
pub struct S3Options {
    pub credentials: S3Credentials,
    /// For a web identity. The default is AWS's endpoint in the bucket's region.
    pub sts_endpoint: Option<String>,
    /// Shortens the timeout of a request, for tests.
    #[doc(hidden)]
    pub request_timeout: Option<Duration>,
}

/// Checks the settings. It sends no request.
pub(crate) fn connect(
    location: &Location,
    options: &S3Options,
    bucket: &str,
    prefix: object_store::path::Path,
) -> Result<Bucket> {
    #[expect(deprecated, reason = "ring, as everywhere: see Cargo.toml")]
    let _already_set = rustls::crypto::ring::default_provider().install_default();
    if !is_plain(&location.region) {
        return Err(Reason::Rejected.error(format_args!("--s3-region {:?} is not a region", location.region)));
    }
    let source = Source::new(options, &|name| std::env::var(name).unwrap_or_default())?;
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_region(&location.region)
        .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
    let mut is_http = false;
    if let Some(endpoint) = &location.endpoint {
        let url = http_url(endpoint).ok_or_else(|| {
            Reason::Rejected.error("--s3-endpoint must be an http:// or https:// URL without a login")
        })?;
        is_http = url.scheme() == "http";
        builder = builder.with_endpoint(url.as_str().trim_end_matches('/'));
    }
    let credentials =
        source.provider(|is_http| Ok(builder.clone().with_client_options(client_options(location, is_http)?)))?;
    let builder = builder.with_credentials(credentials).with_client_options(client_options(location, is_http)?);
    let timeout = options.request_timeout.map_or(REQUEST_TIMEOUT, |timeout| timeout.min(REQUEST_TIMEOUT));
    Bucket::new(builder, prefix, Retry { timeout, retry_for: location.retry_for })
}

fn client_options(location: &Location, is_http: bool) -> Result<ClientOptions> {
    let mut roots = if is_http { Vec::new() } else { certificates(Path::new(SYSTEM_ROOTS)).unwrap_or_default() };
    if let Some(file) = &location.ca_file {
        let invalid = |error| Reason::Rejected.error(format_args!("--s3-ca-file {}: {error}", file.display()));
        roots.extend(certificates(file).map_err(invalid)?);
    }
    let options =
        ClientOptions::new().with_timeout_disabled().with_allow_http(is_http).with_no_system_certificates(is_http);
    Ok(roots.into_iter().fold(options, ClientOptions::with_root_certificate))
}

pub(super) fn http_url(text: &str) -> Option<Url> {
    Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https") && !url.authority().contains('@'))
}

pub(crate) fn is_plain(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

fn certificates(file: &Path) -> io::Result<Vec<Certificate>> {
    let found = Certificate::from_pem_bundle(&headwater_admin_client::files::read(file)?).map_err(io::Error::other)?;
    if found.is_empty() { Err(io::Error::other("it has no PEM certificate")) } else { Ok(found) }
}
