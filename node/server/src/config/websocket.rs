//! The flags of the WebSocket port.

use std::net::SocketAddr;

use headwater_broker::WebSocketSettings;
use headwater_broker::client::tls::ClientTls;
use headwater_broker::client::websocket::is_origin;
use headwater_host::watched_files::{Contents, Watched, WatchedFile};

use super::NodeArgs;
use super::validate::host_port;

/// The port's own certificate files, if it has any.
pub(super) fn tls_files(args: &NodeArgs, backup: &Contents, problems: &mut Vec<String>) -> Option<Watched<ClientTls>> {
    let files = [
        ("--websocket-tls-cert-file", &args.websocket_tls_cert_file),
        ("--websocket-tls-key-file", &args.websocket_tls_key_file),
        ("--websocket-tls-ca-file", &args.websocket_tls_ca_file),
    ];
    let (given, _) = files.iter().find(|(_, path)| path.is_some())?;
    if let Some((flag, _)) = files[..2].iter().find(|(_, path)| path.is_none()) {
        problems.push(format!("{flag}: missing; {given} needs it"));
        return None;
    }
    let file = |(flag, path): (_, &Option<String>)| Some(WatchedFile { flag, path: path.as_ref()?.into() });
    let needs_tls13 = args.needs_tls13.websocket;
    let parse = move |texts: &[String]| ClientTls::parse_with(texts, needs_tls13);
    let opened = Watched::open_or_restore(files.into_iter().filter_map(file).collect(), parse, backup);
    opened.map_err(|why| problems.push(why.to_string())).ok()
}

/// nats-server accepts an origin with a wildcard too, and compares it literally.
pub(super) fn origin_warnings(settings: &WebSocketSettings) -> Vec<String> {
    let with_wildcard = settings.allowed_origins.iter().filter(|origin| origin.contains('*'));
    with_wildcard
        .map(|origin| format!("the allowed origin {origin:?} is no pattern: '*' matches no host, so list each one"))
        .collect()
}

/// `tls` is the port's own files, or else those of the client port.
pub(super) fn parse(
    args: &NodeArgs,
    listen: Option<SocketAddr>,
    tls: Option<&Watched<ClientTls>>,
    problems: &mut Vec<String>,
) -> Option<WebSocketSettings> {
    let Some(listen) = listen else {
        let mut args = args.clone();
        let given = args.fields().into_iter().find(|(key, value)| key.starts_with("websocket-") && value.is_some());
        problems.extend(given.map(|(key, _)| format!("--websocket-listen: missing; --{key} needs it")));
        return None;
    };
    let mut switch = |flag: &str, given: &Option<String>| {
        let text = given.as_deref().unwrap_or("false");
        text.parse().unwrap_or_else(|_| {
            problems.push(format!("{flag} {text:?}: use true or false"));
            false
        })
    };
    let mut settings = WebSocketSettings::new(listen);
    settings.same_origin = switch("--websocket-same-origin", &args.websocket_same_origin);
    settings.compression = switch("--websocket-compression", &args.websocket_compression);
    if !switch("--websocket-no-tls", &args.websocket_no_tls) {
        settings.tls = tls.cloned();
    } else if args.websocket_tls_cert_file.is_some() {
        problems.push("--websocket-no-tls: cannot be combined with --websocket-tls-cert-file; remove one".to_owned());
    }
    // An empty list must not pass for no list, which allows every origin.
    for origin in args.websocket_allowed_origins.iter().flat_map(|list| list.split(',')).map(str::trim) {
        if !is_origin(origin) {
            problems.push(format!("--websocket-allowed-origins {origin:?}: use URLs like https://app.example.com"));
        }
        settings.allowed_origins.push(origin.to_owned());
    }
    settings.no_auth_user.clone_from(&args.websocket_no_auth_user);
    settings.advertise = match args.websocket_advertise.as_deref() {
        Some("none") => None,
        Some(given) if host_port(given) || (listen.port() == 0 && given.ends_with(":0")) => Some(given.to_owned()),
        Some(given) => {
            problems.push(format!("--websocket-advertise {given:?}: use HOST:PORT, or none"));
            None
        }
        None => match args.client_advertise.as_deref().and_then(|address| address.rsplit_once(':')) {
            Some((host, _)) => Some(format!("{host}:{}", listen.port())),
            None => (!listen.ip().is_unspecified()).then(|| listen.to_string()),
        },
    };
    Some(settings)
}
