//! `http_base_path`: a second path for each of nats-server's monitoring pages. Headwater's own routes have only one.

use axum::http::Uri;

use crate::admin::monitoring::monitor;

const PAGES: &str = "/healthz /varz /jsz /connz /subsz /subscriptionsz /routez /leafz /gatewayz /accountz /accstatz";

/// The URI without `base`, if it names a page below that.
pub(super) fn strip(base: &str, uri: &Uri) -> Option<Uri> {
    let path = match uri.path().strip_prefix(base)? {
        // The index must not hide a route whose path is the base.
        "" | "/" if !monitor::is_listed(base) && !base.starts_with("/v1/") => "/",
        rest => PAGES.split(' ').find(|page| *page == rest)?,
    };
    match uri.query() {
        Some(query) => format!("{path}?{query}").parse().ok(),
        None => path.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_pages_of_nats_server_are_found_below_the_base() {
        for (base, uri, wanted) in [
            ("/nats", "/nats/connz?subs=1&acc=%24G", Some("/connz?subs=1&acc=%24G")),
            ("/a/b", "/a/b/healthz", Some("/healthz")),
            ("/nats", "/nats", Some("/")),
            ("/nats", "/nats/", Some("/")),
            ("/nats", "/varz", None),
            ("/nats", "/natsvarz", None),
            ("/nats", "/nats/readyz", None),
            ("/nats", "/nats/v1/fence", None),
            ("/nats", "/nats/varz/../v1/config", None),
            ("/metrics", "/metrics", None),
            ("/metrics", "/metrics/varz", Some("/varz")),
            ("/v1/nodes", "/v1/nodes", None),
        ] {
            let stripped = strip(base, &uri.parse().unwrap()).map(|uri| uri.to_string());
            assert_eq!(stripped.as_deref(), wanted, "{uri} below {base}");
        }
    }
}
