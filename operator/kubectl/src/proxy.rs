//! Reaches the API server through a proxy where kubectl would.
//!
//! Unlike kube's own support, this applies `NO_PROXY` only to `HTTPS_PROXY`, and exempts loopback addresses.

use std::net::IpAddr;

use anyhow::{Context as _, bail};
use http::Uri;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::client::legacy::connect::{Connection, HttpConnector};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioExecutor;
use kube_client::client::{Body, ConfigExt as _};
use kube_client::{Client, Config};
use tower::{BoxError, Service, ServiceBuilder};

/// A client that honours the kubeconfig's `proxy-url`, or else `HTTPS_PROXY` and `NO_PROXY`.
pub(crate) fn client(mut config: Config) -> anyhow::Result<Client> {
    let from_env = variable("HTTPS_PROXY").parse::<Uri>().ok();
    let exempt = config.proxy_url == from_env && is_exempt(&config.cluster_url, &variable("NO_PROXY"));
    let Some(url) = config.proxy_url.take().filter(|_| !exempt) else {
        return Ok(Client::try_from(config)?);
    };
    let unsupported = "the proxy in HTTPS_PROXY or proxy-url must be an http:// or socks5:// URL";
    let proxy =
        Matcher::builder().all(url.to_string()).build_lossy().intercept(&config.cluster_url).context(unsupported)?;
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_connect_timeout(config.connect_timeout);
    match proxy.uri().scheme_str() {
        Some("http") => {
            let mut tunnel = Tunnel::new(proxy.uri().clone(), tcp);
            if let Some(credentials) = proxy.basic_auth() {
                tunnel = tunnel.with_auth(credentials.clone());
            }
            through(tunnel, &config)
        }
        Some("socks5" | "socks5h") => {
            let mut socks = SocksV5::new(proxy.uri().clone(), tcp);
            if let Some((user, password)) = proxy.raw_auth() {
                socks = socks.with_auth(user.to_owned(), password.to_owned());
            }
            through(socks, &config)
        }
        _ => bail!("{unsupported}"),
    }
}

fn through<C>(connector: C, config: &Config) -> anyhow::Result<Client>
where
    C: Service<Uri> + Clone + Send + Sync + 'static,
    C::Response: Connection + hyper::rt::Read + hyper::rt::Write + Send + Unpin + 'static,
    C::Future: Send + 'static,
    C::Error: std::error::Error + Send + Sync + 'static,
{
    let tls = config.rustls_https_connector_with_connector(connector)?;
    let transport = hyper_util::client::legacy::Builder::new(TokioExecutor::new()).build::<_, Body>(tls);
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service(transport);
    Ok(Client::new(service, config.default_namespace.clone()))
}

/// The value under the upper-case name, or else the lower-case one.
fn variable(name: &str) -> String {
    let read = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    read(name).or_else(|| read(&name.to_lowercase())).unwrap_or_default()
}

/// Whether `HTTPS_PROXY` does not apply to this server.
fn is_exempt(server: &Uri, no_proxy: &str) -> bool {
    let host = server.host().unwrap_or_default().trim_matches(['[', ']']);
    if host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback()) {
        return true;
    }
    // The matcher knows neither `HOST:PORT` nor `*.DOMAIN`, and its `*` omits IP addresses.
    let port = format!(":{}", server.port_u16().unwrap_or(443));
    let entries: Vec<&str> = no_proxy
        .split(',')
        .map(str::trim)
        .map(|entry| entry.strip_suffix(port.as_str()).unwrap_or(entry))
        .map(|entry| entry.trim_start_matches("*.").trim_matches(['[', ']']))
        .collect();
    let matcher = Matcher::builder().https("http://proxy").no(entries.join(",")).build_lossy();
    entries.contains(&"*") || matcher.intercept(server).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_is_compared_with_the_server() {
        for (server, no_proxy, expected) in [
            ("https://api.example.com", "", false),
            ("https://api.example.com", "proxy,ample.com", false),
            ("https://api.example.com", "other, .example.com,", true),
            ("https://api.example.com", "*.example.com", true),
            ("https://api.example.com:6443", "api.example.com:6443", true),
            ("https://api.example.com:6443", "api.example.com:443", false),
            ("https://10.1.2.3", "10.0.0.0/8", true),
            ("https://10.1.2.3", "*", true),
            ("https://[fd00::1]:6443", "[fd00::1]:6443", true),
            ("https://[::1]:6443", "", true),
            ("http://api.example.com", "", true),
        ] {
            assert_eq!(is_exempt(&server.parse().unwrap(), no_proxy), expected, "{server} {no_proxy}");
        }
    }
}
