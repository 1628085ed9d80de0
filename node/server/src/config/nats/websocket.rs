//! The settings of nats-server's `websocket` block that `headwater node` has no flags for.

use std::time::Duration;

use headwater_broker::client::websocket::is_response_header;
use headwater_host::watched_files::Watched;
use headwater_nats_config::{Report, Settings};

use crate::config::NodeConfig;

pub(super) fn complete(config: &mut NodeConfig, settings: &Settings, report: &mut Report) {
    let Some((port, block)) = config.websocket.as_mut().zip(settings.get("websocket")) else { return };
    let time = |name| settings.parsed(name).map(Duration::from_millis);
    let text = |name| settings.text(name).map(str::to_owned);
    port.maps_certificates = settings.is_on("websocket-map-certificates");
    port.handshake_timeout = time("websocket-handshake-timeout").unwrap_or(port.handshake_timeout);
    port.login_deadline = time("websocket-auth-timeout");
    port.ping_interval = time("websocket-ping-interval");
    port.user_cookie = text("websocket-user-cookie");
    port.password_cookie = text("websocket-password-cookie");
    port.token_cookie = text("websocket-token-cookie");
    port.headers = settings.pairs("websocket-headers").into_iter().collect();
    for (name, _) in port.headers.iter().filter(|(name, value)| !is_response_header(name, value)) {
        report.error(&block.origin, format_args!("the header {name:?} is invalid, or belongs to the handshake"));
    }
    if let Some(logins) = settings.get("websocket-logins") {
        match super::credentials(&logins.text) {
            Ok(credentials) => port.credentials = Some(Watched::given("-c", credentials)),
            Err(why) => report.error(&logins.origin, why),
        }
    }
    let has_cookies = [&port.user_cookie, &port.password_cookie, &port.token_cookie].into_iter().any(Option::is_some);
    if has_cookies && !port.same_origin && port.allowed_origins.is_empty() {
        let why = "any web page can log in with its visitor's cookies; set allowed_origins or same_origin";
        report.warnings.push(format!("{}: {why}", block.origin));
    }
}
