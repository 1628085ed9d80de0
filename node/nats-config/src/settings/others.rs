//! The keys of nats-server 2.15 that a node does not honor, by block.
//!
//! A key is ignored, with a warning, only if that changes no guarantee and no access. Any other is rejected.

use super::values::Checked;
use crate::Report;
use crate::syntax::{Entry, Value};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Block {
    Top,
    JetStream,
    JetStreamLimits,
    Cluster,
    Tls,
    WebSocket,
    Authorization,
    User,
    Account,
    AccountLimits,
    AccountJetStream,
    /// A block all of whose keys are honored.
    Complete,
}

#[derive(Clone, Copy)]
enum Treatment {
    Ignored,
    /// Rejected, unless it is off or empty.
    Rejected,
    /// Rejected, unless it is negative. Zero may be a limit.
    RejectedLimit,
    /// Rejected, even as an empty block.
    Missing,
}

use Block::*;
use Treatment::*;

const NO_TRACES: &str = "client traffic is never logged";
const NO_LIMIT: &str = "this limit is not supported";
const NO_PROXIES: &str = "proxies are not supported";
const NO_JWT: &str = "JWT operator mode is not supported";
const NO_MAPPINGS: &str = "subject mappings are not supported; a stream can have a subject transform";

const KEYS: &[(Block, &str, Treatment, &str)] = &[
    (Top, "leaf leafnodes", Missing, "leaf nodes are not supported"),
    (Top, "gateway", Missing, "gateways are not supported"),
    (Top, "mqtt", Missing, "MQTT is not supported"),
    (
        Top,
        "operator operators root roots root_operator root_operators trusted trusted_keys default_sentinel resolver \
         account_resolver accounts_resolver resolver_preload resolver_pinned_accounts resolver_tls",
        Missing,
        NO_JWT,
    ),
    (Top, "mappings maps", Rejected, NO_MAPPINGS),
    (Top, "default_js_domain", Rejected, "it needs leaf nodes, which are not supported"),
    (Top, "proxies proxy_protocol", Rejected, NO_PROXIES),
    (Top, "max_sub_tokens max_subscription_tokens", Rejected, NO_LIMIT),
    (Top, "ocsp", Rejected, "OCSP stapling is not supported"),
    (Top, "ocsp_cache", Ignored, "no OCSP responses are fetched"),
    (Top, "trace_headers max_traced_msg_len", Ignored, NO_TRACES),
    (Top, "logtime_utc", Ignored, "times are always in UTC"),
    (Top, "syslog remote_syslog", Ignored, "the log goes to standard error, or to log_file"),
    (Top, "prof_port prof_block_rate", Ignored, "there is no profiling port"),
    (Top, "disable_sublist_cache no_sublist_cache", Ignored, "it tunes a cache that only nats-server has"),
    (Top, "connect_error_reports reconnect_error_reports", Ignored, "changes of a link are always logged"),
    (Top, "no_header_support", Ignored, "clients that ask for headers get them"),
    (Top, "no_system_account no_system no_sys_acc", Ignored, "only its users can reach the system account"),
    (Top, "write_timeout", Ignored, "a client is closed once it has read nothing for write_deadline"),
    (Top, "no_fast_producer_stall", Ignored, "a publisher pauses for at most 10 ms for a subscriber that lags"),
    (Top, "max_closed_clients", Ignored, "monitoring keeps a fixed number of closed connections"),
    (Top, "feature_flags", Ignored, "the flags select behavior inside nats-server"),
    (
        JetStream,
        "key ek encryption_key prev_key prev_ek prev_encryption_key tpm",
        Rejected,
        "encryption at rest is not supported; encrypt the volume",
    ),
    (JetStream, "cipher", Ignored, "nothing is encrypted without a key"),
    (JetStream, "strict", Ignored, "requests are always parsed strictly"),
    (JetStream, "extension_hint", Ignored, "there are no leaf nodes"),
    (JetStream, "max_outstanding_catchup", Ignored, "HEADWATER_SNAPSHOT_RATE limits how fast replicas catch up"),
    (
        JetStream,
        "max_buffered_size max_buffered_msgs request_queue_limit info_queue_limit",
        Ignored,
        "the node's memory limit bounds its queues",
    ),
    (JetStream, "meta_compact meta_compact_size meta_compact_sync", Ignored, "the catalog compacts its own log"),
    (JetStream, "max_concurrent_io", Ignored, "a fixed set of threads does all I/O"),
    (JetStreamLimits, "max_ack_pending max_ha_assets max_request_batch duplicate_window batch", Rejected, NO_LIMIT),
    (JetStreamLimits, "default_max_consumers", Rejected, "not supported; HEADWATER_MAX_CONSUMERS sets a fixed limit"),
    (Cluster, "connect_retries connect_backoff", Ignored, "routes are retried forever"),
    (Cluster, "pool_size accounts", Ignored, "all accounts share the links between nodes"),
    (Cluster, "compression", Ignored, "traffic between nodes is not compressed"),
    (Cluster, "ping_interval ping_max write_deadline write_timeout", Ignored, "nodes probe each other more often"),
    (Cluster, "permissions", Rejected, "permissions of routes are not supported"),
    (
        Tls,
        "cipher_suites curve_preferences allow_insecure_cipher_suites",
        Ignored,
        "only AEAD ciphers with forward secrecy are offered",
    ),
    (
        Tls,
        "pinned_certs ocsp_peer verify_cert_and_check_known_urls",
        Rejected,
        "not supported; certificates are checked against ca_file",
    ),
    (
        Tls,
        "cert_store cert_match cert_match_by cert_match_skip_invalid ca_certs_match",
        Rejected,
        "the certificate store of Windows is not supported; use cert_file and key_file",
    ),
    (Tls, "certs certificates", Rejected, "a port has one certificate; use cert_file and key_file"),
    (Tls, "connection_rate_limit", Rejected, NO_LIMIT),
    (Tls, "insecure", Ignored, "it has no effect on a port for clients"),
    (WebSocket, "jwt_cookie", Rejected, NO_JWT),
    (Authorization, "auth_callout auth_hook", Missing, "auth callout is not supported"),
    (Authorization, "proxy_required", Rejected, NO_PROXIES),
    (User, "proxy_required", Rejected, NO_PROXIES),
    (Account, "exports imports", Rejected, "exports and imports between accounts are not supported"),
    (Account, "mappings maps", Rejected, NO_MAPPINGS),
    (Account, "nkey", Ignored, "an account is known by its name"),
    (Account, "msg_trace trace_dest", Ignored, "messages are not traced"),
    (AccountLimits, "max_leafnodes max_leafs", Ignored, "there are no leaf nodes"),
    (
        AccountLimits,
        "max_payload max_pay max_subscriptions max_subs",
        RejectedLimit,
        "supported only for the whole node, at the top level",
    ),
    (AccountJetStream, "cluster_traffic", Ignored, "all accounts share the links between nodes"),
    (
        AccountJetStream,
        "max_ack_pending max_bytes_required max_stream_bytes max_bytes disk_max_stream_bytes store_max_stream_bytes \
         mem_max_stream_bytes memory_max_stream_bytes",
        Rejected,
        NO_LIMIT,
    ),
];

impl Entry {
    /// Decides whether a key that `block` does not honor is an error, a warning or a variable.
    pub(super) fn not_honored(&self, block: Block, report: &mut Report) -> Checked {
        let is_listed = |keys: &str| keys.split(' ').any(|key| key.eq_ignore_ascii_case(&self.key));
        let Some(&(_, _, treatment, why)) = KEYS.iter().find(|(of, keys, ..)| *of == block && is_listed(keys)) else {
            let unknown = "not supported, misspelled, or a variable that nothing uses; correct or remove it";
            return if self.is_variable { Ok(()) } else { Err(unknown) };
        };
        match (treatment, &self.value) {
            (Ignored, _) => report.warn(&self.origin, format_args!("ignored: {why}")),
            (Rejected, Value::Bool(false) | Value::Integer(..=0)) | (RejectedLimit, Value::Integer(..0)) => {}
            (Rejected, Value::Text(text)) if text.is_empty() => {}
            (Rejected, Value::List(items) | Value::Map(items)) if items.is_empty() => {}
            // A setting that is also used as a variable still asks for its feature, unless its case says otherwise.
            _ if self.is_variable && self.key != self.key.to_ascii_lowercase() => report.warn(
                &self.origin,
                "is used only as a variable; nats-server's setting of that name is not supported, so rename the variable",
            ),
            _ => return Err(why),
        }
        Ok(())
    }
}
