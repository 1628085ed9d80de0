//! The `websocket` block.

use headwater_credentials::auth_file;
use toml::Table;

use super::others::Block;
use super::values::{Checked, each};
use super::{Given, Settings, tls};
use crate::Report;
use crate::syntax::Entry;

pub(super) fn read(block: &Entry, to: &mut Settings, report: &mut Report) -> Checked {
    each(block.map()?, report, |key, entry, report| {
        match key {
            "listen" => to.set_listen("websocket-host", "websocket-port", entry)?,
            "host" | "net" => to.set("websocket-host", entry.host()?, entry),
            "port" => to.set_number("websocket-port", entry.port()?, entry),
            "advertise" => to.set("websocket-advertise", entry.host()?, entry),
            "no_tls" => to.set("websocket-no-tls", entry.switch()?, entry),
            "tls" => read_tls(entry, to, report)?,
            "same_origin" => to.set("websocket-same-origin", entry.switch()?, entry),
            "allowed_origins" | "allowed_origin" | "allow_origins" | "allow_origin" | "origins" | "origin" => {
                if entry.texts()?.iter().any(|origin| origin.is_empty() || origin.contains(',')) {
                    return Err("use a list of URLs, like [\"https://example.com\"]");
                }
                to.set("websocket-allowed-origins", entry.texts()?.join(","), entry);
            }
            "compress" | "compression" => to.set("websocket-compression", entry.switch()?, entry),
            "authorization" | "authentication" => {
                each(entry.map()?, report, |key, entry, report| read_login(key, entry, to, report));
            }
            "no_auth_user" => to.set("websocket-no-auth-user", entry.text()?, entry),
            "user_cookie" => to.set("websocket-user-cookie", entry.text()?, entry),
            "pass_cookie" => to.set("websocket-password-cookie", entry.text()?, entry),
            "token_cookie" => to.set("websocket-token-cookie", entry.text()?, entry),
            "headers" => to.set_pairs("websocket-headers", entry)?,
            "handshake_timeout" | "ping_interval" if entry.is_zero() => {}
            "handshake_timeout" => to.set("websocket-handshake-timeout", entry.milliseconds()?, entry),
            "ping_interval" => to.set("websocket-ping-interval", entry.milliseconds()?, entry),
            _ => entry.not_honored(Block::WebSocket, report)?,
        }
        Ok(())
    });
    to.set("websocket", true, block);
    Ok(())
}

fn read_tls(block: &Entry, to: &mut Settings, report: &mut Report) -> Checked {
    each(block.map()?, report, |key, entry, report| {
        match key {
            "cert_file" => to.set("websocket-tls-cert-file", entry.text()?, entry),
            "key_file" => to.set("websocket-tls-key-file", entry.text()?, entry),
            "ca_file" => to.set("websocket-tls-ca-file", entry.text()?, entry),
            "verify" => to.set("websocket-verify", entry.switch()?, entry),
            "verify_and_map" => to.set("websocket-map-certificates", entry.switch()?, entry),
            "timeout" | "handshake_first" | "first" | "immediate" => {
                report.warn(&entry.origin, "ignored: TLS always comes first here, within handshake_timeout");
            }
            "min_version" => to.set("websocket-needs-tls13", tls::needs_tls13(entry)?, entry),
            _ => tls::other(key, entry, report)?,
        }
        Ok(())
    });
    to.set("websocket-tls", true, block);
    Ok(())
}

fn read_login(key: &str, entry: &Entry, to: &mut Settings, report: &mut Report) -> Checked {
    match key {
        "user" | "username" => to.set("websocket-user", entry.text()?, entry),
        "pass" | "password" => to.set("websocket-password", entry.text()?, entry),
        "token" => to.set("websocket-token", entry.text()?, entry),
        "timeout" if entry.is_zero() => {}
        "timeout" => to.set("websocket-auth-timeout", entry.milliseconds()?, entry),
        "users" => return Err("list them under the top-level authorization, with allowed_connection_types"),
        _ => entry.not_honored(Block::Complete, report)?,
    }
    Ok(())
}

/// `has_users` says whether the configuration has a list of users.
pub(super) fn finish(settings: &mut Settings, has_users: bool, report: &mut Report) {
    let Some(block) = settings.get("websocket").map(|given| given.origin.clone()) else { return };
    if settings.get("websocket-port").is_none() {
        report.warn(&block, "has no effect without a port");
        return settings.values.retain(|name, _| !name.starts_with("websocket-"));
    }
    match (settings.is_on("websocket-tls"), settings.values.remove("websocket-no-tls")) {
        (false, Some(off)) if off.text == "true" => _ = settings.values.insert("websocket-no-tls", off),
        (false, _) => report.error(&block, "needs a tls block, or no_tls: true"),
        (true, Some(off)) if off.text == "true" => report.warn(&off.origin, "has no effect beside a tls block"),
        (true, _) => {}
    }
    let files = ["websocket-tls-cert-file", "websocket-tls-key-file"];
    settings.require("websocket-tls", &files, "needs cert_file and key_file", report);
    tls::finish_verify(settings, ["websocket-verify", "websocket-map-certificates"], "websocket-tls-ca-file", report);
    if let Some(map) = settings.get("websocket-map-certificates").filter(|given| given.text == "true")
        && !settings.is_on("map-certificates")
    {
        report.error(&map.origin, "supported only together with verify_and_map in the top-level tls block");
    }
    if let Some(guest) = settings.get("websocket-no-auth-user").filter(|_| settings.is_on("websocket-map-certificates"))
    {
        report.error(&guest.origin, "cannot be combined with verify_and_map; remove it");
    }
    finish_login(settings, has_users, report);
}

/// The block's own login becomes an auth file.
fn finish_login(settings: &mut Settings, has_users: bool, report: &mut Report) {
    settings.require("websocket-password", &["websocket-user"], "needs a user", report);
    settings.require("websocket-user", &["websocket-password"], "needs a password", report);
    let table = |key: &str, value: toml::Value| Table::from_iter([(key.to_owned(), value)]);
    let (given, file) = match (settings.get("websocket-token"), settings.get("websocket-user")) {
        (Some(token), Some(_)) => return report.error(&token.origin, "cannot be combined with a user"),
        (Some(token), None) => (token, table("token", token.text.as_str().into())),
        (None, Some(user)) => {
            let Some(password) = settings.text("websocket-password") else { return };
            let mut entry = table("user", user.text.as_str().into());
            entry.extend(table("password", password.into()));
            (user, table("users", vec![entry].into()))
        }
        (None, None) => return,
    };
    if has_users {
        let why = "cannot be combined with lists of users; add a user with allowed_connection_types: [WEBSOCKET]";
        return report.error(&given.origin, why);
    }
    let logins = Given { text: file.to_string(), origin: given.origin.clone() };
    match auth_file::parse(&logins.text) {
        Ok(_) => _ = settings.values.insert("websocket-logins", logins),
        Err(error) => report.error(&logins.origin, error.reason()),
    }
}
