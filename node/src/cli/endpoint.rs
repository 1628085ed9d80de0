//! Turns the connection flags of a command that is a NATS client into an endpoint.

use std::path::Path;

use anyhow::{anyhow, bail};
use headwater_remote::{Endpoint, Settings};

/// `flag` gave the comma-separated `urls`, and `tls_flag` gave `tls_dir`.
pub(super) fn endpoint(
    flag: &str,
    urls: &str,
    tls_flag: &str,
    tls_dir: Option<&Path>,
    mut settings: Settings,
) -> anyhow::Result<Endpoint> {
    settings.urls = urls.split(',').map(str::to_owned).collect();
    if urls.contains('@') && settings.urls.len() > 1 && !settings.urls.iter().all(|url| url.contains("://")) {
        bail!("{flag}: give each URL a scheme, and write a comma in a password as %2C");
    }
    if let Some(dir) = tls_dir {
        [settings.ca_file, settings.cert_file, settings.key_file] =
            ["ca.crt", "tls.crt", "tls.key"].map(|name| Some(dir.join(name)).filter(|path| path.exists()));
        if settings.ca_file.is_none() && settings.cert_file.is_none() {
            bail!("{tls_flag} {}: neither ca.crt nor tls.crt is there", dir.display());
        }
    }
    Endpoint::new(settings).map_err(|why| anyhow!("{flag}: {why}"))
}
