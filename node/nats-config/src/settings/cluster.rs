//! The `cluster` block.

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::others::Block;
use super::values::{Checked, each, host_and_port, is_bcrypt};
use super::{Given, Settings, tls};
use crate::syntax::Entry;
use crate::{Origin, Report};

/// As for `--cluster-secret-file`.
const STRONG_PASSWORD_BYTES: usize = 16;

/// `nats://USER:PASSWORD@HOST:PORT`, with any scheme.
pub(crate) struct RouteUrl {
    host: String,
    port: i64,
    pub(crate) login: Option<(String, String)>,
}

impl RouteUrl {
    pub(crate) fn parse(url: &str) -> Checked<Self> {
        const FORM: &str = "use a URL like nats://HOST:6222";
        let (_, rest) = url.trim().trim_end_matches('/').split_once("://").ok_or(FORM)?;
        let (login, address) = rest.rsplit_once('@').map_or((None, rest), |(login, address)| (Some(login), address));
        let (host, port) = host_and_port(address).map_err(|_| FORM)?;
        let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let login = login.map(|login| login.split_once(':').unwrap_or((login, "")));
        Ok(Self { host: host.to_owned(), port, login: login.map(|(user, password)| (decode(user), decode(password))) })
    }

    pub(crate) fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }
}

pub(super) fn read(
    block: &Entry,
    to: &mut Settings,
    routes: &mut Vec<(RouteUrl, Origin)>,
    report: &mut Report,
) -> Checked {
    each(block.map()?, report, |key, entry, report| {
        match key {
            "name" if entry.text()?.contains(|c: char| c.is_whitespace() || c.is_control()) => {
                return Err("use a name without spaces");
            }
            "name" => to.set("cluster-name", entry.text()?, entry),
            "listen" => to.set_listen("cluster-host", "cluster-port", entry)?,
            "host" | "net" => to.set("cluster-host", entry.host()?, entry),
            "port" => to.set_number("cluster-port", entry.port()?, entry),
            "cluster_advertise" | "advertise" => to.set("cluster-advertise", entry.host()?, entry),
            "no_advertise" => to.set("no-advertise", entry.switch()?, entry),
            "tls" => tls::read_for_routes(entry, to, report)?,
            "authorization" => each(entry.map()?, report, |key, entry, report| read_login(key, entry, to, report)),
            "routes" => {
                routes.clear();
                each(entry.list()?, report, |_, item, _| {
                    let url = RouteUrl::parse(item.text()?)?;
                    if url.host.is_empty() || url.port < 1 {
                        return Err("a route needs a host and a port");
                    }
                    routes.push((url, item.origin.clone()));
                    Ok(())
                });
                to.set("routes", routes.iter().map(|(url, _)| url.address()).collect::<Vec<_>>().join(","), entry);
            }
            _ => entry.not_honored(Block::Cluster, report)?,
        }
        Ok(())
    });
    Ok(())
}

fn read_login(key: &str, entry: &Entry, to: &mut Settings, report: &mut Report) -> Checked {
    match key {
        "user" | "username" => to.set("cluster-user", entry.text()?, entry),
        "pass" | "password" if is_bcrypt(entry.text()?) => {
            return Err("give the password that the routes have, not its hash");
        }
        "pass" | "password" if entry.text()?.is_empty() => return Err("is empty"),
        "pass" | "password" => to.set("cluster-password", entry.text()?, entry),
        "timeout" if entry.is_zero() => {}
        "timeout" => to.set("cluster-auth-timeout", entry.milliseconds()?, entry),
        "default_permission" | "default_permissions" | "permissions" => {
            return Err("permissions of routes are not supported");
        }
        _ => entry.not_honored(Block::Complete, report)?,
    }
    Ok(())
}

/// The user and the password together become the cluster secret.
pub(super) fn finish(settings: &mut Settings, routes: &[(RouteUrl, Origin)], report: &mut Report) {
    for name in ["routes", "cluster-host", "cluster-advertise", "cluster-tls", "cluster-user"] {
        settings.require(name, &["cluster-port"], "needs a cluster port, like --cluster nats://0.0.0.0:6222", report);
    }
    settings.require("cluster-user", &["cluster-password"], "needs a password", report);
    settings.require("cluster-password", &["cluster-user"], "needs a user", report);
    let own = settings.text("cluster-user").zip(settings.get("cluster-password"));
    for (url, origin) in routes {
        match (&url.login, own) {
            (Some(_), None) => report.warn(origin, "the password protects nothing without cluster authorization"),
            (Some(login), Some((user, password))) if login.0 != user || login.1 != password.text => {
                report.error(
                    origin,
                    "differs from the cluster's authorization; all nodes need the same user and password",
                );
            }
            _ => {}
        }
    }
    let Some((user, password)) = own else { return };
    if password.text.len() < STRONG_PASSWORD_BYTES && !settings.is_on("cluster-tls") {
        let why = "anyone who can reach the cluster port can guess a short password offline; use 16 random characters";
        report.warn(&password.origin, why);
    }
    let encode = |text| utf8_percent_encode(text, NON_ALPHANUMERIC);
    let text = format!("route-authorization:{}:{}", encode(user), encode(&password.text));
    let secret = Given { text, origin: password.origin.clone() };
    settings.values.insert("cluster-secret", secret);
}
