//! The `tls` blocks for clients and for routes.

use super::Settings;
use super::values::{Checked, each};
use crate::Report;
use crate::syntax::Entry;

pub(super) fn read(block: &Entry, to: &mut Settings, report: &mut Report) -> Checked {
    each(block.map()?, report, |key, entry, _| {
        match key {
            "cert_file" => to.set("tls-cert-file", entry.text()?, entry),
            "key_file" => to.set("tls-key-file", entry.text()?, entry),
            "ca_file" => to.set("tls-ca-file", entry.text()?, entry),
            "verify" => to.set("verify", entry.switch()?, entry),
            "verify_and_map" => to.set("map-certificates", entry.switch()?, entry),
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
            "min_version" if entry.text()? == "1.2" => {}
            "insecure" if !entry.switch()? => {}
            _ => entry.unknown()?,
        }
        Ok(())
    });
    to.set("tls", true, block);
    Ok(())
}

pub(super) fn read_for_routes(block: &Entry, to: &mut Settings, report: &mut Report) -> Checked {
    each(block.map()?, report, |key, entry, _| {
        match key {
            "cert_file" => to.set("cluster-tls-cert-file", entry.text()?, entry),
            "key_file" => to.set("cluster-tls-key-file", entry.text()?, entry),
            "ca_file" => to.set("cluster-tls-ca-file", entry.text()?, entry),
            "timeout" => to.set("cluster-tls-timeout", entry.milliseconds()?, entry),
            "verify" if entry.switch()? => {}
            "insecure" if !entry.switch()? => {}
            _ => entry.unknown()?,
        }
        Ok(())
    });
    to.set("cluster-tls", true, block);
    Ok(())
}

pub(super) fn finish(settings: &mut Settings, report: &mut Report) {
    settings.require("tls", &["tls-cert-file", "tls-key-file"], "needs cert_file and key_file", report);
    let files = ["cluster-tls-cert-file", "cluster-tls-key-file", "cluster-tls-ca-file"];
    settings.require("cluster-tls", &files, "needs cert_file, key_file and ca_file", report);
    match ["verify", "map-certificates"].into_iter().find(|name| settings.is_on(name)) {
        Some(name) => settings.require(name, &["tls-ca-file"], "needs ca_file; the system's CAs are not used", report),
        // A node with a CA bundle requires client certificates, and nats-server does so only with `verify`.
        None => {
            if let Some(unused) = settings.values.remove("tls-ca-file") {
                report.warn(&unused.origin, "has no effect without verify: clients need no certificate");
            }
        }
    }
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
