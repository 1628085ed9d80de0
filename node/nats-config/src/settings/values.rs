//! Reads an entry's value as the type that its key takes.

use headwater_protocol::duration;

use crate::Report;
use crate::syntax::{Entry, Value};

/// A result whose error says what to write instead. The error never quotes the value.
pub(super) type Checked<T = ()> = Result<T, &'static str>;

/// The only error that is reported as a warning, because the file may mean the key only as a variable.
const ONLY_A_VARIABLE: &str =
    "is used only as a variable; nats-server's setting of that name is not supported, so rename the variable";

/// Keys of nats-server that tune or extend a feature, and are not in [`UNSUPPORTED`].
const OTHER_SETTINGS: &str = "\
    allow_insecure_cipher_suites allow_non_tls ca_certs_match cert_match cert_match_by cert_match_skip_invalid \
    cert_store certs cipher_suites cluster_traffic compress compression connect_error_reports curve_preferences \
    disable_sublist_cache duplicate_window extension_hint feature_flags http_base_path info_queue_limit insecure \
    log_max_num log_size_limit logfile_max_num logfile_size_limit logtime_utc max_buffered_msgs max_buffered_size \
    max_closed_clients max_concurrent_io max_ha_assets max_leafnodes max_leafs max_outstanding_catchup \
    max_request_batch max_traced_msg_len meta_compact meta_compact_size meta_compact_sync min_version msg_trace \
    no_fast_producer_stall no_header_support no_sublist_cache no_sys_acc no_system no_system_account ocsp \
    ocsp_cache pool_size prof_block_rate prof_port proxies proxy_protocol reconnect_error_reports remote_syslog \
    request_queue_limit server_metadata strict syslog trace_dest trace_headers write_timeout";

/// Keys of nats-server, and why each is rejected.
const UNSUPPORTED: &[(&str, &str)] = &[
    ("leaf leafnodes", "leaf nodes are not supported"),
    ("gateway", "gateways are not supported"),
    ("websocket ws mqtt", "WebSocket and MQTT are not supported"),
    (
        "operator operators root roots root_operator root_operators trusted trusted_keys default_sentinel resolver \
         account_resolver accounts_resolver resolver_preload resolver_pinned_accounts resolver_tls",
        "JWT operator mode is not supported",
    ),
    ("auth_callout auth_hook", "auth callout is not supported"),
    ("exports imports", "exports and imports between accounts are not supported"),
    ("mappings maps", "subject mappings are not supported; a stream can have a subject transform"),
    ("domain default_js_domain", "JetStream domains are not supported"),
    (
        "key ek encryption_key prev_key prev_ek prev_encryption_key cipher tpm",
        "encryption at rest is not supported; encrypt the volume",
    ),
    ("lame_duck_duration lame_duck_grace_period", "not supported; remove it: a node always stops gracefully"),
    ("connect_retries connect_backoff", "not supported; remove it: routes are retried forever"),
    ("unique_tag", "not supported; replicas spread over the values of HEADWATER_TOPOLOGY_ZONE"),
    (
        "allowed_connection_types connection_types proxy_required",
        "restrictions on how a user connects are not supported",
    ),
    (
        "pinned_certs ocsp_peer verify_cert_and_check_known_urls",
        "not supported; certificates are checked against ca_file",
    ),
    (
        "max_ack_pending max_bytes_required max_sub_tokens max_subscription_tokens connection_rate_limit \
         disk_max_stream_bytes store_max_stream_bytes mem_max_stream_bytes memory_max_stream_bytes",
        "this limit is not supported",
    ),
    ("max_payload max_pay max_subscriptions max_subs", "supported only for the whole node, at the top level"),
    ("signal", "not supported; use kill -HUP to reload and kill -TERM to stop"),
];

impl Entry {
    pub(super) fn text(&self) -> Checked<&str> {
        if let Value::Text(text) = &self.value { Ok(text) } else { Err("use text, in quotes") }
    }

    pub(super) fn switch(&self) -> Checked<bool> {
        if let Value::Bool(is_on) = self.value { Ok(is_on) } else { Err("use true or false") }
    }

    pub(super) fn integer(&self) -> Checked<i64> {
        if let Value::Integer(number) = self.value { Ok(number) } else { Err("use a whole number, without quotes") }
    }

    pub(super) fn map(&self) -> Checked<&[Entry]> {
        if let Value::Map(entries) = &self.value { Ok(entries) } else { Err("use a block in { }") }
    }

    pub(super) fn list(&self) -> Checked<&[Entry]> {
        if let Value::List(items) = &self.value { Ok(items) } else { Err("use a list in [ ]") }
    }

    /// One text, or a list of them.
    pub(super) fn texts(&self) -> Checked<Vec<&str>> {
        self.list().unwrap_or(std::slice::from_ref(self)).iter().map(Self::text).collect()
    }

    /// The short forms of a `jetstream` block.
    pub(super) fn is_enabled(&self) -> Checked<bool> {
        match self.text().map(str::to_ascii_lowercase).as_deref() {
            Ok("enabled" | "enable") => Ok(true),
            Ok("disabled" | "disable") => Ok(false),
            _ => self.switch().map_err(|_| "use enabled, disabled or a block in { }"),
        }
    }

    /// Bytes. In quotes, `"1G"` is binary.
    pub(super) fn store_size(&self) -> Checked<i64> {
        let quoted = || i64::try_from(headwater_protocol::size::parse(&format!("{}i", self.text().ok()?))?).ok();
        self.integer().ok().or_else(quoted).ok_or("use a size like 10GB, without quotes")
    }

    /// A Go duration or a number of seconds. An unquoted `2m` is two million, which the upper bound catches.
    pub(super) fn milliseconds(&self) -> Checked<u64> {
        let ms = match &self.value {
            Value::Text(text) => duration::parse_unsigned(text).map(|ns| ns / 1_000_000),
            Value::Integer(seconds) => u64::try_from(seconds.saturating_mul(1000)).ok(),
            Value::Float(seconds) => Some((seconds * 1000.0).round() as u64),
            _ => None,
        };
        ms.filter(|ms| (1..=86_400_000).contains(ms)).ok_or("use a time from 1ms to 24h, in quotes, like \"2m\"")
    }

    /// It may have a port. Later errors quote it, so a URL with a password must not pass.
    pub(super) fn host(&self) -> Checked<&str> {
        self.text().ok().filter(|text| is_host(text)).ok_or("use a host name or an address, not a URL")
    }

    pub(super) fn port(&self) -> Checked<i64> {
        check_port(self.integer().ok())
    }

    /// `HOST:PORT`, `:PORT` or a number.
    pub(super) fn listen(&self) -> Checked<(&str, i64)> {
        self.text().map_or_else(|_| Ok(("", self.port()?)), host_and_port)
    }

    /// Decides whether a key that its block does not define is an error, a warning or a variable.
    pub(super) fn unknown(&self) -> Checked {
        let is_listed = |keys: &str| keys.split(' ').any(|key| key.eq_ignore_ascii_case(&self.key));
        match UNSUPPORTED.iter().find(|(keys, _)| is_listed(keys)) {
            // A setting that is also used as a variable still asks for its feature.
            Some((_, why)) if !self.is_variable || self.key == self.key.to_ascii_lowercase() => Err(why),
            Some(_) => Err(ONLY_A_VARIABLE),
            None if is_listed(OTHER_SETTINGS) && self.is_variable => Err(ONLY_A_VARIABLE),
            None if is_listed(OTHER_SETTINGS) => Err("this setting of nats-server is not supported; remove it"),
            None if self.is_variable => Ok(()),
            None => Err("not supported, misspelled, or a variable that nothing uses; correct or remove it"),
        }
    }
}

pub(super) fn is_bcrypt(password: &str) -> bool {
    ["$2a$", "$2b$", "$2x$", "$2y$"].iter().any(|start| password.starts_with(start))
}

fn is_host(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]%".contains(&byte))
}

fn check_port(port: Option<i64>) -> Checked<i64> {
    port.filter(|port| (-1..=65535).contains(port))
        .ok_or("use a port up to 65535, or -1 for a free one, without quotes")
}

pub(super) fn host_and_port(text: &str) -> Checked<(&str, i64)> {
    let (host, port) = text.rsplit_once(':').filter(|(host, _)| is_host(host)).ok_or("use HOST:PORT")?;
    Ok((host, check_port(port.parse().ok())?))
}

/// Visits entries with their keys in lower case, and reports each that fails.
pub(super) fn each<'a>(
    entries: &'a [Entry],
    report: &mut Report,
    mut visit: impl FnMut(&str, &'a Entry, &mut Report) -> Checked,
) {
    for entry in entries.iter().filter(|entry| !matches!(entry.value, Value::Unresolved)) {
        match visit(&entry.key.to_ascii_lowercase(), entry, report) {
            Ok(()) => {}
            Err(ONLY_A_VARIABLE) => report.warn(&entry.origin, ONLY_A_VARIABLE),
            Err(why) => report.error(&entry.origin, why),
        }
    }
}
