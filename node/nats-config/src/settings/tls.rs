//! The `tls` blocks for clients and for routes.

use super::Settings;
use super::others::Block;
use super::values::{Checked, each};
use crate::Report;
use crate::syntax::Entry;

pub(super) fn read(block: &Entry, to: &mut Settings, report: &mut Report) -> Checked {
    each(block.map()?, report, |key, entry, report| {
        match key {
            "cert_file" => to.set("tls-cert-file", entry.text()?, entry),
            "key_file" => to.set("tls-key-file", entry.text()?, entry),
            "ca_file" => to.set("tls-ca-file", entry.text()?, entry),
            "verify" => to.set("verify", entry.switch()?, entry),
            "verify_and_map" => to.set("map-certificates", entry.switch()?, entry),
            "timeout" if entry.is_zero() => {}
            "timeout" => to.set("tls-timeout", entry.milliseconds()?, entry),
            "handshake_first" | "first" | "immediate" => {
                let mode = match entry.text().map(str::to_ascii_lowercase).as_deref() {
                    Ok("on") => "true".to_owned(),
                    Ok("off") => "false".to_owned(),
                    Ok("auto_fallback") => "auto".to_owned(),
                    Ok(other) => other.to_owned(),
                    Err(_) => entry.switch()?.to_string(),
                };
                to.set("tls-handshake-first", mode, entry);
            }
            "min_version" => to.set("needs-tls13", needs_tls13(entry)?, entry),
            _ => other(key, entry, report)?,
        }
        Ok(())
    });
    to.set("tls", true, block);
    Ok(())
}

pub(super) fn needs_tls13(min_version: &Entry) -> Checked<bool> {
    match min_version.text() {
        Ok("1.2") => Ok(false),
        Ok("1.3") => Ok(true),
        _ => Err("use \"1.2\" or \"1.3\""),
    }
}

/// The keys that mean the same on every port.
pub(super) fn other(key: &str, entry: &Entry, report: &mut Report) -> Checked {
    match key {
        "insecure" if !entry.switch()? => Ok(()),
        _ => entry.not_honored(Block::Tls, report),
    }
}

pub(super) fn read_for_routes(block: &Entry, to: &mut Settings, report: &mut Report) -> Checked {
    each(block.map()?, report, |key, entry, report| {
        match key {
            "cert_file" => to.set("cluster-tls-cert-file", entry.text()?, entry),
            "key_file" => to.set("cluster-tls-key-file", entry.text()?, entry),
            "ca_file" => to.set("cluster-tls-ca-file", entry.text()?, entry),
            "timeout" if entry.is_zero() => {}
            "timeout" => to.set("cluster-tls-timeout", entry.milliseconds()?, entry),
            // Nodes always verify each other, as in nats-server, and always use TLS 1.3.
            "verify" => _ = entry.switch()?,
            "min_version" => _ = needs_tls13(entry)?,
            "insecure" if entry.switch()? => {
                return Err("not supported; nodes always verify each other's certificates");
            }
            "verify_and_map" if entry.switch()? => return Err("not supported for routes; use verify"),
            "insecure" | "verify_and_map" => {}
            "handshake_first" | "first" | "immediate" => {
                report.warn(&entry.origin, "ignored: nodes have a handshake of their own");
            }
            _ => other(key, entry, report)?,
        }
        Ok(())
    });
    to.set("cluster-tls", true, block);
    Ok(())
}

/// Keeps the `ca_file` only if one of the `switches` is on.
pub(super) fn finish_verify(settings: &mut Settings, switches: [&str; 2], ca_file: &str, report: &mut Report) {
    match switches.into_iter().find(|name| settings.is_on(name)) {
        Some(name) => settings.require(name, &[ca_file], "needs ca_file; the system's CAs are not used", report),
        // A node with a CA bundle requires client certificates, and nats-server does so only with `verify`.
        None => {
            if let Some(unused) = settings.values.remove(ca_file) {
                report.warn(&unused.origin, "has no effect without verify: clients need no certificate");
            }
        }
    }
}

pub(super) fn finish(settings: &mut Settings, report: &mut Report) {
    settings.require("tls", &["tls-cert-file", "tls-key-file"], "needs cert_file and key_file", report);
    let files = ["cluster-tls-cert-file", "cluster-tls-key-file", "cluster-tls-ca-file"];
    settings.require("cluster-tls", &files, "needs cert_file, key_file and ca_file", report);
    finish_verify(settings, ["verify", "map-certificates"], "tls-ca-file", report);
    settings.require("https-port", &["tls"], "needs a tls block", report);
    let Some(https) = settings.get("https-port") else { return };
    if settings.get("http-port").is_some() {
        report.error(&https.origin, "monitoring has one port; remove the HTTP or the HTTPS one");
    }
    for (from, to) in
        [("https-port", "http-port"), ("tls-cert-file", "http-tls-cert-file"), ("tls-key-file", "http-tls-key-file")]
    {
        let given = settings.get(from).cloned();
        settings.values.extend(given.map(|given| (to, given)));
    }
}
