//! Mistakes that do not stop a node, and would go unnoticed: misspelled variables, expired certificates and slips in
//! credential files.

use std::time::Duration;

use headwater_broker::client::tls::ClientTls;
use headwater_credentials::{auth_file, credential_file, tls_files};
use headwater_host::watched_files::Watched;
use headwater_protocol::rfc3339::ApiTime;

use super::{NodeArgs, NodeConfig};
use crate::runtime::{blocking, spawn};

/// The memory limit should hold this many of the largest message.
const PAYLOADS_IN_MEMORY: u64 = 16;
const EXPIRY_POLL: Duration = Duration::from_secs(60);
/// An expired certificate is logged again after this many polls.
const REPEAT_POLLS: u64 = 60;

/// Logs the misspelled variables, and then every expired certificate from time to time.
pub(crate) async fn log(config: NodeConfig) {
    for name in std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if let Some(meant) = meant_variable(&name) {
            tracing::warn!("the variable {} is ignored: did you mean {meant}?", name.escape_debug());
        }
    }
    for warning in of_websocket(&config) {
        tracing::warn!("{warning}");
    }
    if config.budget.limit() / PAYLOADS_IN_MEMORY < config.max_payload as u64 {
        tracing::warn!("the memory limit is below 16 times max_payload: receivers of large messages may be closed");
    }
    let mut logged = Vec::new();
    for count in 0..u64::MAX {
        let now_s = headwater_host::clock::now().get() / 1_000_000_000;
        let mut expired = expiries(&config);
        expired.retain(|(_, at_s)| *at_s <= now_s);
        for (flag, at_s) in expired.iter().filter(|it| !logged.contains(*it) || count.is_multiple_of(REPEAT_POLLS)) {
            let expired = ApiTime::from_ns(at_s * 1_000_000_000);
            tracing::error!(%flag, %expired, "a certificate has expired, so new connections will fail: replace it");
        }
        logged = expired;
        tokio::time::sleep(EXPIRY_POLL).await;
    }
}

fn of_websocket(config: &NodeConfig) -> Vec<String> {
    let Some(port) = &config.websocket else { return Vec::new() };
    let mut warnings = super::websocket::origin_warnings(port);
    if let Some(user) = &port.no_auth_user
        && !config.credentials.as_ref().is_some_and(|file| file.now().has_user(user))
    {
        warnings.push(format!("no user is named {user:?}, so WebSocket clients without credentials are refused"));
    }
    let verifies = |tls: Option<&Watched<ClientTls>>| tls.is_some_and(|tls| tls.now().asks_for_certificates);
    let has_logins = config.credentials.is_some() || port.credentials.is_some();
    if verifies(config.tls.as_ref()) && !verifies(port.tls.as_ref()) && !has_logins {
        warnings.push("WebSocket clients need neither the certificate that other clients need, nor a login".to_owned());
    }
    warnings
}

/// Logs the warnings about the credential files, now and after each reload.
pub(crate) fn follow_credentials(config: &NodeConfig) {
    follow(config.admin_tokens.clone(), credential_file::warnings);
    follow(config.cluster_secret.clone(), credential_file::warnings);
    follow(config.credentials.clone(), auth_file::warnings);
}

fn follow<T: Send + Sync + 'static>(file: Option<Watched<T>>, find: fn(&str) -> Vec<String>) {
    let Some(file) = file else { return };
    let mut changes = file.subscribe();
    spawn(async move {
        loop {
            let file = file.clone();
            for warning in blocking(move || of_file(Some(&file), find)).await {
                tracing::warn!("{warning}");
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    });
}

/// The same warnings, for a check of the configuration.
pub(super) fn of_credentials(config: &NodeConfig) -> Vec<String> {
    let tokens = of_file(config.admin_tokens.as_ref(), credential_file::warnings);
    let secrets = of_file(config.cluster_secret.as_ref(), credential_file::warnings);
    [tokens, secrets, of_file(config.credentials.as_ref(), auth_file::warnings), of_websocket(config)].concat()
}

/// The line numbers of what is left after a rejected change would not be those of the file.
fn of_file<T: Send + Sync + 'static>(file: Option<&Watched<T>>, find: fn(&str) -> Vec<String>) -> Vec<String> {
    let contents = file.filter(|file| file.report().reload_error.is_none()).into_iter().flat_map(Watched::contents);
    contents.flat_map(|(flag, text)| find(&text).into_iter().map(move |warning| format!("{flag}: {warning}"))).collect()
}

/// When each certificate file in use expires, in seconds since 1970, by flag. A chain expires with its first
/// certificate, and a CA bundle with its last.
pub(crate) fn expiries(config: &NodeConfig) -> Vec<(String, u64)> {
    let loaded = [
        config.tls.as_ref().map(Watched::contents),
        config.websocket_tls.as_ref().map(Watched::contents),
        config.admin_port.tls.as_ref().map(Watched::contents),
        config.peer_tls.as_ref().map(|tls| tls.files.contents()),
    ];
    let expiry = |(flag, text): (String, String)| {
        let all = tls_files::expiries(&text).into_iter();
        let at_s = if flag.ends_with("-ca-file") { all.max() } else { all.min() };
        Some((flag, at_s?))
    };
    loaded.into_iter().flatten().flatten().filter(|(flag, _)| !flag.ends_with("-key-file")).filter_map(expiry).collect()
}

/// The variable that `name` nearly is. Others with the prefix are left alone, because Kubernetes sets many.
fn meant_variable(name: &str) -> Option<String> {
    let upper = name.to_uppercase();
    // A pod has several variables for each Service in its namespace. Two edits leave one of these parts intact.
    if !["HE", "DW", "TER_"].iter().any(|part| upper.chars().take(12).collect::<String>().contains(part)) {
        return None;
    }
    let keys = NodeArgs::default().fields().map(|(key, _)| key).into_iter().chain(["config", "log", "log-format"]);
    let known = keys.map(|key| format!("HEADWATER_{}", key.to_uppercase().replace('-', "_")));
    let (distance, nearest) = known.map(|known| (strsim::osa_distance(&upper, &known), known)).min()?;
    // Two edits turn any short name into another word.
    (name != nearest && distance <= if nearest.len() < 18 { 1 } else { 2 }).then_some(nearest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_swaps_anywhere_in_the_prefix_are_noticed() {
        for (first, second) in (0..10).flat_map(|first| (first + 2..10).map(move |second| (first, second))) {
            let mut name = *b"HEADWATER_AUTH_FILE";
            name.swap(first, first + 1);
            name.swap(second, second + 1);
            let name = String::from_utf8_lossy(&name);
            assert_eq!(meant_variable(&name).as_deref(), Some("HEADWATER_AUTH_FILE"), "{name}");
        }
    }

    #[test]
    fn only_near_misses_count_as_misspelled() {
        for name in ["HEADWATER_AUTHFILE", "HEADWATER_AUHT_FILE", "headwater_auth_file", "HEADWATR_AUTH_FILES"] {
            assert_eq!(meant_variable(name).as_deref(), Some("HEADWATER_AUTH_FILE"), "{name}");
        }
        for name in ["HEADWATER_AUTH_FILE", "HEADWATER_TLS_CA_FILE", "HEADWATER_PORT", "HEADWATER_SERVICE_HOST", "PATH"]
        {
            assert_eq!(meant_variable(name), None, "{name}");
        }
    }
}
