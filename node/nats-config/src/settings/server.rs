//! Top-level keys, and the `jetstream` block.

use super::others::Block;
use super::values::{Checked, each};
use super::{Given, Settings};
use crate::Report;
use crate::syntax::{Entry, Value};

/// nats-server's defaults, for a configuration that sets only one of the two.
const LAME_DUCK_MS: [(&str, u64); 2] = [("lame-duck-grace-period", 10_000), ("lame-duck-duration", 120_000)];

pub(super) fn read(key: &str, entry: &Entry, to: &mut Settings, report: &mut Report) -> Checked {
    let count = || match entry.integer()? {
        count @ 0..=0x7fff_ffff => Ok(count),
        _ => Err("use a number from 1 to 2147483647, or 0 for the default"),
    };
    let size = || entry.integer().ok().filter(|size| *size >= 0).ok_or("use a number, or 0 for the default");
    match key {
        "listen" => to.set_listen("host", "port", entry)?,
        "host" | "net" => to.set("host", entry.host()?, entry),
        "port" => to.set_number("port", entry.port()?, entry),
        "http" => to.set_listen("http-host", "http-port", entry)?,
        "https" => to.set_listen("http-host", "https-port", entry)?,
        "http_port" | "monitor_port" => to.set_number("http-port", entry.port()?, entry),
        "https_port" => to.set_number("https-port", entry.port()?, entry),
        "http_base_path" => {
            let path = entry.text()?.trim_matches('/');
            let is_plain = |c: char| c.is_ascii_alphanumeric() || "/-._~".contains(c);
            if !path.chars().all(is_plain) {
                return Err("use a path of letters, digits and -._~, like /nats");
            }
            to.set("http-base-path", if path.is_empty() { String::new() } else { format!("/{path}") }, entry);
        }
        "server_metadata" => to.set_pairs("server-metadata", entry)?,
        "server_name" => to.set("name", entry.text()?, entry),
        "server_tags" => to.set("tags", entry.texts()?.join(",").to_lowercase(), entry),
        "client_advertise" => to.set("client-advertise", entry.host()?, entry),
        "store_dir" | "storedir" => to.set("store-dir", entry.text()?, entry),
        "max_payload" => to.set_number("max-payload", count()?, entry),
        "max_connections" | "max_conn" if count() == Ok(0) => {
            report.warn(&entry.origin, "0 is the default limit here, while nats-server 2.15 then admits no client");
        }
        "max_subscriptions" | "max_subs" if entry.integer()? < 0 => {}
        "max_connections" | "max_conn" => to.set_number("max-connections", count()?, entry),
        "max_subscriptions" | "max_subs" => to.set_number("max-subscriptions", count()?, entry),
        "max_control_line" => to.set_number("max-control-line", count()?, entry),
        "max_pending" => to.set_number("max-pending", size()?, entry),
        "ping_max" => to.set_number("ping-max", count()?, entry),
        "ping_interval" | "write_deadline" if entry.is_zero() => {}
        "ping_interval" => to.set("ping-interval", entry.milliseconds()?, entry),
        "write_deadline" => to.set("write-deadline", entry.milliseconds()?, entry),
        "pidfile" | "pid_file" => to.set("pid-file", entry.text()?, entry),
        "ports_file_dir" => to.set("ports-file-dir", entry.text()?, entry),
        "logfile" | "log_file" => to.set("log-file", entry.text()?, entry),
        "logfile_size_limit" | "log_size_limit" => to.set_number("log-size-limit", size()?, entry),
        "logfile_max_num" | "log_max_num" => to.set_number("log-max-num", size()?, entry),
        "lame_duck_duration" => to.set("lame-duck-duration", entry.milliseconds()?, entry),
        "lame_duck_grace_period" if entry.is_zero() => to.set(LAME_DUCK_MS[0].0, LAME_DUCK_MS[0].1, entry),
        "ocsp" if entry.map().is_ok_and(|keys| keys.iter().any(|it| it.key == "mode" && it.text() == Ok("never"))) => {}
        "lame_duck_grace_period" => to.set("lame-duck-grace-period", entry.milliseconds()?, entry),
        "allow_non_tls" => to.set("allow-non-tls", entry.switch()?, entry),
        "logtime" => to.set("log-time", entry.switch()?, entry),
        "debug" => to.set("debug", entry.switch()?, entry),
        "trace" => to.set("trace", entry.switch()?, entry),
        "trace_verbose" if entry.switch()? => to.set("trace", true, entry),
        // These values describe what a node does anyway.
        "logtime_utc" if entry.switch()? => {}
        "trace_verbose" | "syslog" | "no_header_support" if !entry.switch()? => {}
        _ => entry.not_honored(Block::Top, report)?,
    }
    Ok(())
}

pub(super) fn read_jetstream(block: &Entry, to: &mut Settings, report: &mut Report) -> Checked {
    to.set("jetstream", block.map().is_ok() || block.is_enabled()?, block);
    each(block.map().unwrap_or_default(), report, |key, entry, report| {
        let limit = || entry.store_size().map(|bytes| if bytes < 0 { String::new() } else { bytes.to_string() });
        match key {
            "enable" | "enabled" => to.set("jetstream", entry.switch()?, entry),
            "store" | "store_dir" | "storedir" => to.set("store-dir", entry.text()?, entry),
            "max_file_store" | "max_file" => to.set("max-store-size", limit()?, entry),
            "max_memory_store" | "max_mem_store" | "max_mem" => to.set("max-memory-store", limit()?, entry),
            "sync" | "sync_interval" if entry.text().is_ok_and(|text| text.eq_ignore_ascii_case("always")) => {
                to.set("sync-interval", "", entry);
            }
            "sync" | "sync_interval" => match entry.milliseconds() {
                Ok(ms @ 10..=300_000) => to.set("sync-interval", ms, entry),
                _ => return Err("use always, or a time from 10ms to 5m, in quotes, like \"2m\""),
            },
            "domain" if entry.text()?.contains(|c: char| c.is_whitespace() || c.is_control() || ".*>".contains(c)) => {
                return Err("use a name without spaces, dots or wildcards");
            }
            "domain" => to.set("domain", entry.text()?, entry),
            "unique_tag" => to.set("unique-tag", entry.text()?.trim().to_lowercase(), entry),
            "limits" => {
                each(entry.map()?, report, |_, entry, report| entry.not_honored(Block::JetStreamLimits, report))
            }
            "strict" if matches!(entry.value, Value::Bool(true)) => {}
            _ => entry.not_honored(Block::JetStream, report)?,
        }
        Ok(())
    });
    Ok(())
}

/// The tag that starts with `unique_tag` becomes the node's zone.
fn finish_zone(settings: &mut Settings, report: &mut Report) {
    let Some(prefix) = settings.get("unique-tag") else { return };
    match settings.text("tags").unwrap_or_default().split(',').find(|tag| tag.starts_with(&prefix.text)) {
        Some(tag) => {
            report.warn(&prefix.origin, "replicas spread over this tag's values, and share one if there are too few");
            let zone = Given { text: tag.to_owned(), origin: prefix.origin.clone() };
            settings.values.insert("topology-zone", zone);
        }
        None => report.warn(&prefix.origin, "none of server_tags starts with it, so this node is in no zone"),
    }
}

fn finish_lame_duck(settings: &mut Settings, report: &mut Report) {
    let Some(origin) = LAME_DUCK_MS.iter().find_map(|(name, _)| Some(settings.get(name)?.origin.clone())) else {
        return;
    };
    for (name, ms) in LAME_DUCK_MS {
        settings.values.entry(name).or_insert_with(|| Given { text: ms.to_string(), origin: origin.clone() });
    }
    if settings.parsed::<u64>("lame-duck-grace-period") >= settings.parsed("lame-duck-duration") {
        report.error(&origin, "lame_duck_grace_period (default: 10s) must be less than lame_duck_duration (2m)");
    }
}

pub(super) fn finish(settings: &mut Settings, report: &mut Report) {
    finish_zone(settings, report);
    finish_lame_duck(settings, report);
    if let Some(limit) = settings.get("log-size-limit").filter(|_| settings.get("log-file").is_none()) {
        report.warn(&limit.origin, "has no effect without log_file");
    }
    if let Some(allow) = settings.get("allow-non-tls").filter(|it| it.text == "true" && settings.is_on("tls")) {
        report.error(&allow.origin, "not supported; with a tls block, every client needs TLS");
    }
    if let Some(off) = settings.get("jetstream").filter(|given| given.text == "false") {
        report.error(&off.origin, "JetStream cannot be turned off, except for an account");
    }
    if let Some(trace) = settings.get("trace").filter(|given| given.text == "true") {
        report.warn(&trace.origin, "acts as debug; client traffic is never logged");
    }
    if let Some(pending) = settings.get("max-pending")
        && settings.parsed::<u64>("max-pending") < settings.parsed("max-payload").or(Some(1 << 20))
    {
        report.error(&pending.origin, "must be at least max_payload");
    }
}
