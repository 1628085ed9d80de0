//! Top-level keys, and the `jetstream` block.

use super::Settings;
use super::values::{Checked, each};
use crate::Report;
use crate::syntax::Entry;

pub(super) fn read(key: &str, entry: &Entry, to: &mut Settings) -> Checked {
    let count = || match entry.integer()? {
        count @ 0..=0x7fff_ffff => Ok(count),
        _ => Err("use a number from 1 to 2147483647, or 0 for the default"),
    };
    match key {
        "listen" => to.set_listen("host", "port", entry)?,
        "host" | "net" => to.set("host", entry.host()?, entry),
        "port" => to.set_number("port", entry.port()?, entry),
        "http" => to.set_listen("http-host", "http-port", entry)?,
        "https" => to.set_listen("http-host", "https-port", entry)?,
        "http_port" | "monitor_port" => to.set_number("http-port", entry.port()?, entry),
        "https_port" => to.set_number("https-port", entry.port()?, entry),
        "server_name" => to.set("name", entry.text()?, entry),
        "server_tags" => to.set("tags", entry.texts()?.join(",").to_lowercase(), entry),
        "client_advertise" => to.set("client-advertise", entry.host()?, entry),
        "store_dir" | "storedir" => to.set("store-dir", entry.text()?, entry),
        "max_payload" => to.set_number("max-payload", count()?, entry),
        "max_connections" | "max_conn" => to.set_number("max-connections", count()?, entry),
        "max_subscriptions" | "max_subs" => to.set_number("max-subscriptions", count()?, entry),
        "max_control_line" => to.set_number("max-control-line", count()?, entry),
        "max_pending" => to.set_number("max-pending", count()?, entry),
        "ping_max" => to.set_number("ping-max", count()?, entry),
        "ping_interval" => to.set("ping-interval", entry.milliseconds()?, entry),
        "write_deadline" => to.set("write-deadline", entry.milliseconds()?, entry),
        "pidfile" | "pid_file" => to.set("pid-file", entry.text()?, entry),
        "ports_file_dir" => to.set("ports-file-dir", entry.text()?, entry),
        "logfile" | "log_file" => to.set("log-file", entry.text()?, entry),
        "logtime" => to.set("log-time", entry.switch()?, entry),
        "debug" => to.set("debug", entry.switch()?, entry),
        "trace" => to.set("trace", entry.switch()?, entry),
        "trace_verbose" if entry.switch()? => to.set("trace", true, entry),
        // These values describe what a node does anyway.
        "logtime_utc" if entry.switch()? => {}
        "trace_verbose" | "syslog" | "no_header_support" | "allow_non_tls" if !entry.switch()? => {}
        _ => entry.unknown()?,
    }
    Ok(())
}

pub(super) fn read_jetstream(block: &Entry, to: &mut Settings, report: &mut Report) -> Checked {
    to.set("jetstream", block.map().is_ok() || block.is_enabled()?, block);
    each(block.map().unwrap_or_default(), report, |key, entry, _| {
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
            _ => entry.unknown()?,
        }
        Ok(())
    });
    Ok(())
}

pub(super) fn finish(settings: &Settings, report: &mut Report) {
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
