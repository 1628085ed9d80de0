//! Authorizes the admin API calls that change something, and reads their bodies.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::{ConnectInfo, FromRef, FromRequest, Request, State};
use axum::http::{HeaderMap, Method, Uri, header};
use axum::middleware::Next;
use axum::response::Response;
use headwater_host::watched_files::Watched;
use headwater_protocol::json;
use serde::de::DeserializeOwned;

use super::error::Refusal;
use super::relay::FromPeer;
use crate::config::{AdminTokens, NodeConfig};

/// Largest body that is read (bytes). Configurations are the largest bodies, a few kB.
const BODY_BYTES_MAX: usize = 1 << 20;
/// An authorized call. Extracting it from a request checks that the sender may make changes.
pub(crate) struct Call {
    pub(crate) method: Method,
    pub(crate) path: String,
    /// Another node forwarded it.
    pub(crate) forwarded: bool,
    pub(crate) body: Bytes,
}

impl Call {
    /// Parses the body as JSON. Unknown fields are rejected, so that a setting is never silently ignored.
    pub(crate) fn parse<T: DeserializeOwned>(&self) -> Result<T, Refusal> {
        json::from_slice_strict(&self.body).map_err(|e| Refusal::bad("bad_body", format!("invalid request body: {e}")))
    }
}

impl<S: Sync> FromRequest<S> for Call
where
    Arc<NodeConfig>: FromRef<S>,
{
    type Rejection = Refusal;

    async fn from_request(request: Request<Body>, state: &S) -> Result<Self, Refusal> {
        let forwarded = request.extensions().get::<FromPeer>().is_some();
        if !forwarded {
            let caller = request.extensions().get::<ConnectInfo<SocketAddr>>().map(|c| c.0);
            let tokens = Arc::<NodeConfig>::from_ref(state).admin_tokens.as_ref().map(Watched::now);
            if tokens.is_none() {
                not_from_a_web_page(request.headers(), request.uri())?;
            }
            authorize(tokens.as_deref(), request.headers(), caller)?;
            // The operator renews its fence all the time, which changes nothing. A transfer is logged when it starts.
            let is_routine = request.uri().path() == "/v1/fence" || request.uri().path().starts_with("/v1/transfers/");
            if !is_routine && request.method() != Method::GET {
                let (method, path, agent) =
                    (request.method(), request.uri().path(), request.headers().get(header::USER_AGENT));
                let (remote, agent) = (caller.map(tracing::field::display), agent.map(tracing::field::debug));
                tracing::info!(target: "audit", remote, agent, %method, path, audit = true, "change requested through the admin API");
            }
        }
        let (parts, body) = request.into_parts();
        let body = axum::body::to_bytes(body, BODY_BYTES_MAX).await.map_err(|_| {
            Refusal::too_large(format!("the body must be at most {BODY_BYTES_MAX} bytes, and complete"))
        })?;
        Ok(Self { method: parts.method, path: parts.uri.path().to_owned(), forwarded, body })
    }
}

/// Under `--admin-token-for-reads`, rejects every request without a token, except the probes that Kubernetes sends
/// and the files of the console, which asks for the token.
pub(crate) async fn require_token(
    State(tokens): State<Watched<AdminTokens>>,
    request: Request,
    next: Next,
) -> Result<Response, Refusal> {
    let path = request.uri().path();
    if !["/livez", "/readyz"].contains(&path) && !crate::admin::console::assets::is_public(path) {
        authorize(Some(&tokens.now()), request.headers(), None)?;
    }
    Ok(next.run(request).await)
}

/// Requires an admin token from every caller. A node without tokens rejects them all, also those on loopback.
pub(crate) fn require_configured_token(config: &NodeConfig, headers: &HeaderMap) -> Result<(), Refusal> {
    match config.admin_tokens.as_ref().map(Watched::now) {
        Some(tokens) if !tokens.is_empty() => authorize(Some(&tokens), headers, None),
        _ => Err(Refusal::forbidden("this call needs an admin token, and the node has no --admin-token-file")),
    }
}

/// If tokens are configured, the call must carry one. Otherwise it must come from a loopback address.
fn authorize(tokens: Option<&AdminTokens>, headers: &HeaderMap, peer: Option<SocketAddr>) -> Result<(), Refusal> {
    let Some(tokens) = tokens else {
        return if peer.is_some_and(|p| p.ip().to_canonical().is_loopback()) {
            Ok(())
        } else {
            Err(Refusal::forbidden(
                "changes are accepted from this machine only; start the node with --admin-token-file to accept them from others",
            ))
        };
    };
    if tokens.is_empty() {
        return Err(Refusal::forbidden(
            "this port is read-only; start the node with HEADWATER_ADMIN_TOKEN_FILE to accept changes",
        ));
    }
    let given = headers.get(header::AUTHORIZATION).and_then(|v| str::from_utf8(v.as_bytes()).ok());
    let Some((scheme, given)) = given.and_then(|v| v.split_once(' ')) else {
        return Err(Refusal::unauthorized("this call needs the header Authorization: Bearer <admin token>"));
    };
    if scheme.eq_ignore_ascii_case("bearer") && tokens.admit(given.trim()) {
        Ok(())
    } else {
        Err(Refusal::forbidden("the admin token is not valid on this node"))
    }
}

/// Rejects calls that a web page makes through a local browser. Without a token every loopback caller is authorized,
/// and that would include any page that the browser shows.
///
/// A cross-site request has an `Origin` header. After DNS rebinding, `Host` is the page's own name and not a loopback
/// name.
fn not_from_a_web_page(headers: &HeaderMap, uri: &Uri) -> Result<(), Refusal> {
    if headers.contains_key(header::ORIGIN) {
        return Err(Refusal::forbidden(
            "web pages may not change anything; this call has an Origin header, and the node no --admin-token-file",
        ));
    }
    let named = headers.get_all(header::HOST).iter().map(|host| host.to_str().unwrap_or("?"));
    match named.chain(uri.authority().map(|authority| authority.as_str())).find(|host| !is_loopback(host)) {
        Some(host) => Err(Refusal::forbidden(format!(
            "the host {host:?} is not a loopback host; without --admin-token-file changes are accepted at localhost, 127.0.0.1 and [::1] only"
        ))),
        None => Ok(()),
    }
}

/// Whether a host, with or without a port, is `localhost` or a loopback address. Names are not resolved.
fn is_loopback(host: &str) -> bool {
    let without_port = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) && !name.ends_with(':') => name,
        _ => host,
    };
    let name = without_port.strip_prefix('[').and_then(|v6| v6.strip_suffix(']')).unwrap_or(without_port);
    name.eq_ignore_ascii_case("localhost")
        || name.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(value: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(header::AUTHORIZATION, value.parse().unwrap());
        headers
    }

    #[test]
    fn without_a_token_only_loopback_callers_may_make_changes() {
        let none = HeaderMap::new();
        let at = |ip: &str| Some(SocketAddr::new(ip.parse().unwrap(), 1));
        assert!(authorize(None, &none, at("127.0.0.1")).is_ok());
        assert!(authorize(None, &none, at("::1")).is_ok());
        assert!(authorize(None, &none, at("::ffff:127.0.0.1")).is_ok());
        for peer in [at("10.0.0.1"), at("0.0.0.0"), None] {
            assert_eq!(authorize(None, &none, peer).unwrap_err().status, 403, "{peer:?}");
        }
    }

    #[test]
    fn without_a_token_web_pages_may_not_change_things() {
        let ask = |lines: &[(&'static str, &str)], uri: &str| {
            let mut headers = HeaderMap::new();
            for (name, value) in lines {
                headers.append(*name, value.parse().unwrap());
            }
            not_from_a_web_page(&headers, &uri.parse().unwrap()).map_err(|refusal| refusal.status.as_u16())
        };
        let own = ["localhost", "LOCALHOST:8222", "127.0.0.1", "127.0.0.1:8222", "127.3.2.1:1", "[::1]", "[::1]:8222"];
        for host in own {
            assert_eq!(ask(&[("host", host)], "/v1/fence"), Ok(()), "{host}");
            assert_eq!(ask(&[("host", host), ("origin", "null")], "/v1/fence"), Err(403), "{host}");
            assert_eq!(ask(&[("host", host), ("origin", "http://localhost:3000")], "/v1/fence"), Err(403), "{host}");
        }
        for host in [
            "evil.example",
            "evil.example:8222",
            "10.0.0.1:8222",
            "localhost.evil.example",
            "127.0.0.1.evil:1",
            "[fd00::1]:1",
            "",
            ":1",
        ] {
            assert_eq!(ask(&[("host", host)], "/v1/fence"), Err(403), "{host}");
            assert_eq!(ask(&[("host", "127.0.0.1"), ("host", host)], "/v1/fence"), Err(403), "{host}");
        }
        assert_eq!(ask(&[("host", "127.0.0.1")], "http://evil.example/v1/fence"), Err(403));
    }

    #[test]
    fn a_body_is_an_object_with_known_fields_only() {
        use headwater_admin::wire::{FenceRequest, StreamDelete, StreamPut};
        let call = |body: &'static str| Call {
            method: Method::POST,
            path: String::new(),
            forwarded: false,
            body: Bytes::from_static(body.as_bytes()),
        };
        let why = |refusal: Refusal| (refusal.status.as_u16(), refusal.message);
        assert!(call(r#"{"holder":"x","ttl_ms":5}"#).parse::<FenceRequest>().is_ok());
        let (status, text) =
            call(r#"{"holder":"x","ttl_ms":5,"bogus":1}"#).parse::<FenceRequest>().map_err(why).unwrap_err();
        assert!(status == 400 && text.contains("bogus"), "{text}");
        let nested = r#"{"generation":1,"fence":1,"owner":{"namespace":"a","name":"b","uuid":"c"}}"#;
        let (status, text) = call(nested).parse::<StreamDelete>().map_err(why).unwrap_err();
        assert!(status == 400 && text.contains("uuid"), "{text}");
        for positional in [r#"["x",5]"#, "[]"] {
            assert_eq!(call(positional).parse::<FenceRequest>().map_err(why).unwrap_err().0, 400, "{positional}");
        }
        let put = r#"{"config":{"name":"S","any":{"thing":[]}},"generation":0,"fence":1}"#;
        assert!(call(put).parse::<StreamPut>().is_ok(), "the configuration is read by rules of its own");
    }

    #[test]
    fn a_token_need_not_be_ascii() {
        let headers = HeaderMap::from_iter([(header::AUTHORIZATION, "Bearer tökén".as_bytes().try_into().unwrap())]);
        assert!(authorize(Some(&AdminTokens::parse("tökén").unwrap()), &headers, None).is_ok());
    }

    #[test]
    fn a_configured_token_is_required_even_on_loopback() {
        let peer = Some(SocketAddr::from(([127, 0, 0, 1], 1)));
        let tokens = AdminTokens::parse("secret").unwrap();
        let ask = |headers: &HeaderMap| authorize(Some(&tokens), headers, peer).map_err(|r| r.status.as_u16());
        assert_eq!(ask(&headers("Bearer secret")), Ok(()));
        assert_eq!(ask(&headers("bearer secret ")), Ok(()));
        assert_eq!(ask(&HeaderMap::new()), Err(401));
        for wrong in ["Bearer secreT", "Bearer secret2", "Bearer secre", "Bearer ", "Basic secret"] {
            assert_eq!(ask(&headers(wrong)), Err(403), "{wrong}");
        }
    }
}
