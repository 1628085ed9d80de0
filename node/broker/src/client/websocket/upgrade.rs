//! Decides on the HTTP request that opens a WebSocket connection.
//!
//! It accepts what nats-server accepts, which is more than RFC 6455 does: nginx, for one, sends HTTP/1.0 by default.

use httparse::{EMPTY_HEADER, Header, Request, Status};
use tungstenite::handshake::derive_accept_key;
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
             Allow: GET\r\nSec-WebSocket-Version: 13\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{why}\n"
        )
        .into_bytes()
    }
}

/// The answer to the request at the start of `bytes`, and the request's length. `None` if it is incomplete.
pub(super) fn answer(bytes: &[u8], settings: &WebSocketSettings) -> Result<Option<(Upgrade, usize)>, Rejection> {
    let head = Head::of(bytes);
    // Until the request is whole, only its start is checked. That refuses other protocols at once.
    let mut slots = vec![EMPTY_HEADER; head.length.map_or(0, |_| head.lines)];
    let mut request = Request::new(&mut slots);
    let length = match (request.parse(&head.text), head.length) {
        (Ok(Status::Complete(_)), Some(length)) => length,
        (Ok(_) | Err(httparse::Error::TooManyHeaders), _) => return Ok(None),
        (Err(error), _) => return Err(Rejection::malformed(format_args!("the request is not HTTP/1: {error}"))),
    };
    let (key, headers) = (check_upgrade(&request)?, &*request.headers);
    check_origin(headers, settings)?;
    let deflate = items(headers, "Sec-WebSocket-Extensions", b",").find_map(accept_deflate);
    let deflate = deflate.filter(|_| settings.compression);
    let accept = derive_accept_key(key);
    let required = [("Upgrade", "websocket"), ("Connection", "Upgrade"), ("Sec-WebSocket-Accept", accept.as_str())];
    let agreed = deflate.as_deref().map(|value| ("Sec-WebSocket-Extensions", value));
    let own = settings.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let own = own.filter(|(name, value)| is_response_header(name, value));
    let mut response = b"HTTP/1.1 101 Switching Protocols\r\n".to_vec();
    for (name, value) in required.into_iter().chain(agreed).chain(own) {
        response.extend([name, ": ", value, "\r\n"].into_iter().flat_map(str::bytes));
    }
    response.extend(b"\r\n");
    Ok(Some((Upgrade { response, is_compressed: deflate.is_some(), cookies: cookies(headers, settings) }, length)))
}

/// The request line and the headers, without two things that `httparse` refuses: folded lines, and a target that is not
/// UTF-8.
#[derive(Default)]
struct Head {
    text: Vec<u8>,
    lines: usize,
    /// Its length as it was received. `None` until its empty line has arrived.
    length: Option<usize>,
}

impl Head {
    fn of(bytes: &[u8]) -> Self {
        let (mut head, mut length) = (Self::default(), 0);
        for line in bytes.split_inclusive(|byte| *byte == b'\n') {
            length += line.len();
            match (line, head.lines) {
                (b"\n" | b"\r\n", 0) => continue,
                (b"\n" | b"\r\n", _) => {
                    head.text.extend(line);
                    head.length = Some(length);
                    break;
                }
                (_, 0) => head.text.extend(line.iter().map(|byte| if byte.is_ascii() { *byte } else { b'_' })),
                ([b' ' | b'\t', ..], 2..) => {
                    head.text.truncate(head.text.trim_ascii_end().len());
                    head.text.extend(line);
                }
                _ => head.text.extend(line),
            }
            head.lines += 1;
        }
        head
    }
}

/// Returns the client's key if the request asks for a WebSocket connection that this port serves.
fn check_upgrade<'a>(request: &'a Request<'_, '_>) -> Result<&'a [u8], Rejection> {
    let path = request.path.and_then(|target| target.split('?').next()).unwrap_or_default();
    for (end, feature) in [("/mqtt", "MQTT is"), ("/leafnode", "leaf nodes are")] {
        if path.ends_with(end) {
            return Err(Rejection::new(StatusCode::NOT_FOUND, format_args!("{feature} not supported")));
        }
    }
    if request.method != Some("GET") {
        return Err(Rejection::new(StatusCode::METHOD_NOT_ALLOWED, "the method must be GET"));
    }
    for (name, token) in [("Upgrade", "websocket"), ("Connection", "Upgrade"), ("Sec-WebSocket-Version", "13")] {
        if !items(request.headers, name, b", \t").any(|item| item.eq_ignore_ascii_case(token)) {
            return Err(Rejection::malformed(format_args!("the request lacks the header \"{name}: {token}\"")));
        }
    }
    let is_digit = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/".contains(byte);
    let is_key = |key: &&[u8]| key.strip_suffix(b"==").is_some_and(|it| it.len() == 22 && it.iter().all(is_digit));
    let key = values(request.headers, "Sec-WebSocket-Key").next().filter(is_key);
    key.ok_or_else(|| Rejection::malformed("the header Sec-WebSocket-Key must have 16 bytes in base64"))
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

/// The value of each line with this name.
fn values<'a>(headers: &'a [Header<'a>], name: &'a str) -> impl Iterator<Item = &'a [u8]> {
    headers.iter().filter(move |header| header.name.eq_ignore_ascii_case(name)).map(|header| header.value)
}

/// The items of a list, in all lines with this name. An item that is not UTF-8 is skipped, and hides no other.
fn items<'a>(headers: &'a [Header<'a>], name: &'a str, separators: &'a [u8]) -> impl Iterator<Item = &'a str> {
    let all = values(headers, name).flat_map(move |list| list.split(move |byte| separators.contains(byte)));
    all.filter_map(|item| str::from_utf8(item.trim_ascii()).ok())
}

/// The response to one offer of an extension, if it is for compression with the full window.
fn accept_deflate(offer: &str) -> Option<String> {
    let offer = offer.to_ascii_lowercase();
    let mut parts = offer.split(';').map(str::trim);
    parts.next().filter(|name| *name == "permessage-deflate")?;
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

fn cookies(headers: &[Header<'_>], settings: &WebSocketSettings) -> Cookies {
    let value = |wanted: &Option<String>| {
        let all = items(headers, "Cookie", b";").filter_map(|cookie| cookie.split_once('='));
        let (_, value) = all.filter(|(name, _)| Some(name.trim_ascii_end()) == wanted.as_deref()).last()?;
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
fn check_origin(headers: &[Header<'_>], settings: &WebSocketSettings) -> Result<(), Rejection> {
    let mut named = values(headers, "Origin").chain(values(headers, "Sec-WebSocket-Origin"));
    let Some(given) = named.find(|value| !value.is_empty()) else { return Ok(()) };
    let given = String::from_utf8_lossy(given);
    let origin = Origin::parse(&given);
    let is = |text: &str| origin.is_some() && Origin::parse(text) == origin;
    let scheme = if settings.tls.is_some() { "https" } else { "http" };
    let why = if settings.same_origin && !items(headers, "Host", b"").any(|host| is(&format!("{scheme}://{host}"))) {
        "is not that of this port"
    } else if !settings.allowed_origins.is_empty() && !settings.allowed_origins.iter().any(|allowed| is(allowed)) {
        "is not among the allowed origins"
    } else {
        return Ok(());
    };
    let quoted: String = given.chars().take(QUOTED_MAX).collect();
    Err(Rejection::new(StatusCode::FORBIDDEN, format_args!("the origin {quoted:?} {why}")))
}
