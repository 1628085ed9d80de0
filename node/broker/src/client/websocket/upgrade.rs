//! Decides on the HTTP request that opens a WebSocket connection.

use tungstenite::handshake::machine::TryParse as _;
use tungstenite::handshake::server::{Request, create_response, write_response};
use tungstenite::http::header::{COOKIE, HOST, ORIGIN, SEC_WEBSOCKET_EXTENSIONS};
use tungstenite::http::{HeaderName, HeaderValue, StatusCode, Uri};

use crate::client::login::Cookies;
use crate::settings::WebSocketSettings;

/// Each message is compressed by itself, so an idle connection holds no window.
const DEFLATE: &str = "permessage-deflate; server_no_context_takeover; client_no_context_takeover";
/// The most characters of an origin that a rejection quotes.
const QUOTED_MAX: usize = 100;

/// An accepted request.
pub(super) struct Upgrade {
    pub(super) response: Vec<u8>,
    pub(super) is_compressed: bool,
    pub(super) cookies: Cookies,
}

/// Why a request is not accepted.
#[derive(Debug)]
pub(super) struct Rejection {
    status: StatusCode,
    pub(super) why: String,
}

impl Rejection {
    pub(super) fn new(status: StatusCode, why: impl ToString) -> Self {
        Self { status, why: why.to_string() }
    }

    fn malformed(why: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, why)
    }

    pub(super) fn response(&self) -> Vec<u8> {
        let (status, why, length) = (self.status, &self.why, self.why.len() + 1);
        format!(
            "HTTP/1.1 {status}\r\nContent-Type: text/plain; charset=utf-8\r\nX-Content-Type-Options: nosniff\r\n\
             Sec-WebSocket-Version: 13\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{why}\n"
        )
        .into_bytes()
    }
}

/// The answer to the request at the start of `bytes`, and the request's length. `None` if it is incomplete.
pub(super) fn answer(bytes: &[u8], settings: &WebSocketSettings) -> Result<Option<(Upgrade, usize)>, Rejection> {
    let Some((length, request)) = Request::try_parse(bytes).map_err(Rejection::malformed)? else { return Ok(None) };
    for (path, feature) in [("/mqtt", "MQTT is"), ("/leafnode", "leaf nodes are")] {
        if request.uri().path().ends_with(path) {
            return Err(Rejection::new(StatusCode::NOT_FOUND, format_args!("{feature} not supported")));
        }
    }
    let mut response = create_response(&request).map_err(Rejection::malformed)?;
    check_origin(&request, settings)?;
    let mut offers = values(&request, &SEC_WEBSOCKET_EXTENSIONS).flat_map(|list| list.split(','));
    let deflate = offers.find_map(accept_deflate).filter(|_| settings.compression);
    let own = settings.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let added = own.chain(deflate.as_deref().map(|value| ("sec-websocket-extensions", value)));
    response.headers_mut().extend(added.filter_map(|(name, value)| header(name, value)));
    let mut upgrade =
        Upgrade { response: Vec::new(), is_compressed: deflate.is_some(), cookies: cookies(&request, settings) };
    write_response(&mut upgrade.response, &response).map_err(Rejection::malformed)?;
    Ok(Some((upgrade, length)))
}

fn header(name: &str, value: &str) -> Option<(HeaderName, HeaderValue)> {
    Some((name.parse().ok()?, value.parse().ok().filter(|_| value.is_ascii())?))
}

/// Whether a header may be added to the response of an upgrade.
pub fn is_response_header(name: &str, value: &str) -> bool {
    header(name, value).is_some_and(|(name, _)| {
        !["host", "content-length", "connection", "upgrade", "nats-no-masking"].contains(&name.as_str())
            && !name.as_str().starts_with("sec-websocket-")
    })
}

/// One cookie that is not UTF-8 must not hide the others, so such a header counts up to that byte.
fn values<'a>(request: &'a Request, name: &HeaderName) -> impl Iterator<Item = &'a str> + use<'a> {
    let all = request.headers().get_all(name).into_iter();
    all.filter_map(|value| Some(value.as_bytes().utf8_chunks().next()?.valid()))
}

/// The response to one offer of an extension, if it is for compression with the full window.
fn accept_deflate(offer: &str) -> Option<String> {
    let mut parts = offer.split(';').map(str::trim);
    parts.next().filter(|name| name.eq_ignore_ascii_case("permessage-deflate"))?;
    let mut accepted = DEFLATE.to_owned();
    for part in parts {
        let (name, value) = part.split_once('=').unwrap_or((part, ""));
        match (name.trim(), value.trim().trim_matches('"')) {
            ("server_no_context_takeover" | "client_no_context_takeover" | "client_max_window_bits", _) => {}
            ("server_max_window_bits", "15") => accepted = format!("{DEFLATE}; server_max_window_bits=15"),
            _ => return None,
        }
    }
    Some(accepted)
}

fn cookies(request: &Request, settings: &WebSocketSettings) -> Cookies {
    let value = |wanted: &Option<String>| {
        let all = values(request, &COOKIE).flat_map(|list| list.split(';')).filter_map(|it| it.trim().split_once('='));
        let (_, value) = all.filter(|(name, _)| Some(*name) == wanted.as_deref()).last()?;
        Some(value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(value).to_owned())
    };
    Cookies {
        user: value(&settings.user_cookie).unwrap_or_default(),
        password: value(&settings.password_cookie).unwrap_or_default(),
        token: value(&settings.token_cookie).unwrap_or_default(),
    }
}

/// A web origin in the form in which two are compared.
#[derive(PartialEq)]
struct Origin {
    is_https: bool,
    host: String,
    port: u16,
}

impl Origin {
    fn parse(text: &str) -> Option<Self> {
        let uri: Uri = text.to_ascii_lowercase().parse().ok()?;
        let is_https = uri.scheme_str().filter(|scheme| ["http", "https"].contains(scheme))? == "https";
        let (authority, host) = (uri.authority()?.as_str(), uri.host().filter(|host| !host.is_empty())?);
        // Neither a user nor a port that is not a number passes.
        let port = match authority.strip_prefix(host)? {
            "" if is_https => 443,
            "" => 80,
            rest => rest.strip_prefix(':')?.parse().ok()?,
        };
        Some(Self { is_https, host: host.to_owned(), port })
    }
}

/// Whether `text` is an `http` or `https` URL with a host. Only its scheme, host and port count.
pub fn is_origin(text: &str) -> bool {
    Origin::parse(text).is_some()
}

/// Only browsers send an origin. Any other client could send whichever it likes, so it need not.
fn check_origin(request: &Request, settings: &WebSocketSettings) -> Result<(), Rejection> {
    let headers = request.headers();
    let Some(given) = headers.get(ORIGIN).or_else(|| headers.get("sec-websocket-origin")) else { return Ok(()) };
    let given = String::from_utf8_lossy(given.as_bytes());
    let origin = Origin::parse(&given);
    let is = |text: &str| origin.is_some() && Origin::parse(text) == origin;
    let scheme = if settings.tls.is_some() { "https" } else { "http" };
    let why = if settings.same_origin && !values(request, &HOST).any(|host| is(&format!("{scheme}://{host}"))) {
        "is not that of this port"
    } else if !settings.allowed_origins.is_empty() && !settings.allowed_origins.iter().any(|allowed| is(allowed)) {
        "is not among the allowed origins"
    } else {
        return Ok(());
    };
    let quoted: String = given.chars().take(QUOTED_MAX).collect();
    Err(Rejection::new(StatusCode::FORBIDDEN, format_args!("the origin {quoted:?} {why}")))
}
