//! Turns a `$SYS.REQ` request into the monitoring page that answers it, and the nodes that are asked.

use headwater_core::catalog::NodeEntry;
use headwater_credentials::auth_file::SYSTEM_ACCOUNT;
use serde_json::{Map, Value};

/// The monitoring page that a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Page {
    Idz,
    Statsz,
    Varz,
    Connz,
    Subsz,
    Routez,
    Jsz,
    Healthz,
    Accountz,
    Accstatz,
}

/// The page, nodes and account that a request's subject selects.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Target<'a> {
    pub(super) page: Page,
    /// `None` asks every node.
    pub(super) server: Option<&'a str>,
    /// The only account that the answer may describe.
    pub(super) account: Option<&'a str>,
}

impl<'a> Target<'a> {
    /// `None` if a client in the account `own` gets no answer on `subject`.
    pub(super) fn parse(own: &'a str, subject: &'a str) -> Option<Self> {
        let tokens: Vec<&str> = subject.strip_prefix("$SYS.REQ.")?.split('.').collect();
        let (page, server, account) = match (own == SYSTEM_ACCOUNT, &tokens[..]) {
            (false, ["SERVER" | "ACCOUNT", "PING", "CONNZ"]) | (true, ["ACCOUNT", "PING", "CONNZ"]) => {
                (Page::Connz, None, Some(own))
            }
            (false, ["ACCOUNT", "PING", "STATZ"]) => (Page::Accstatz, None, Some(own)),
            (false, _) => return None,
            (true, ["ACCOUNT", "PING", "STATZ"]) => (Page::Accstatz, None, None),
            (true, ["ACCOUNT", account, name]) => {
                let page = match *name {
                    "CONNZ" => Page::Connz,
                    "SUBSZ" => Page::Subsz,
                    "INFO" => Page::Accountz,
                    "STATZ" => Page::Accstatz,
                    _ => return None,
                };
                (page, None, Some(*account))
            }
            (true, ["SERVER", "PING"]) => (Page::Statsz, None, None),
            (true, ["SERVER", server, name]) => {
                let page = match *name {
                    "IDZ" => Page::Idz,
                    "STATSZ" => Page::Statsz,
                    "VARZ" => Page::Varz,
                    "CONNZ" => Page::Connz,
                    "SUBSZ" => Page::Subsz,
                    "ROUTEZ" => Page::Routez,
                    "JSZ" => Page::Jsz,
                    "HEALTHZ" => Page::Healthz,
                    "ACCOUNTZ" => Page::Accountz,
                    _ => return None,
                };
                (page, Some(*server).filter(|server| *server != "PING"), None)
            }
            (true, _) => return None,
        };
        Some(Self { page, server, account })
    }
}

/// Why the body of a request is rejected.
#[derive(Debug, thiserror::Error)]
pub(super) enum BadOptions {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("{0:?} is not supported in this request")]
    Unsupported(String),
}

/// The body of a request.
pub(super) struct Options(Map<String, Value>);

impl Options {
    /// Fields that have Go's zero value are dropped.
    pub(super) fn parse(body: &[u8]) -> Result<Self, BadOptions> {
        if body.trim_ascii().is_empty() {
            return Ok(Self(Map::new()));
        }
        let fields: Option<Map<String, Value>> = serde_json::from_slice(body)?;
        let is_set = |(_, value): &(String, Value)| {
            !(value.is_null() || *value == false || *value == 0 || *value == "" || *value == Value::Array(Vec::new()))
        };
        Ok(Self(fields.into_iter().flatten().filter(is_set).collect()))
    }

    /// Whether the filters on servers select a node.
    pub(super) fn selects(&self, node: &NodeEntry, cluster: &str) -> bool {
        let matches = |key: &str, own: &str| {
            let wanted = self.0.get(key).and_then(Value::as_str);
            wanted.is_none_or(
                |wanted| if self.0.contains_key("exact_match") { own == wanted } else { own.contains(wanted) },
            )
        };
        let mut tags = self.0.get("tags").and_then(Value::as_array).into_iter().flatten();
        matches("server_name", node.name.as_str())
            && matches("cluster", cluster)
            && matches("host", host_of(node))
            && matches("domain", "")
            && tags.all(|tag| node.tags.iter().any(|own| tag.as_str().is_some_and(|tag| own.eq_ignore_ascii_case(tag))))
    }

    /// The path and query of the page.
    pub(super) fn path(&self, target: &Target<'_>) -> Result<String, BadOptions> {
        let (path, known) = match target.page {
            Page::Idz | Page::Statsz | Page::Varz => ("/varz", ""),
            Page::Connz => {
                ("/connz", "sort auth subscriptions subscriptions_detail offset limit cid mqtt_client state user acc")
            }
            Page::Subsz => ("/subsz", "offset limit subscriptions account test"),
            Page::Routez => ("/routez", "subscriptions subscriptions_detail"),
            Page::Jsz => (
                "/jsz",
                "account accounts streams consumer direct_consumer config leader_only offset limit raft stream_leader_only",
            ),
            Page::Healthz => {
                ("/healthz", "js-enabled js-enabled-only js-server-only js-meta-only account stream consumer details")
            }
            Page::Accountz => ("/accountz", "account"),
            Page::Accstatz => ("/accstatz", "accounts include_unused"),
        };
        let mut query = std::collections::BTreeMap::new();
        for (key, value) in &self.0 {
            if ["server_name", "cluster", "host", "domain", "tags", "exact_match"].contains(&key.as_str()) {
                continue;
            }
            if !known.split(' ').any(|known| known == key) {
                return Err(BadOptions::Unsupported(key.clone()));
            }
            let (name, value) = parameter(target.page, key, value);
            query.insert(name, value);
        }
        // The account is set last, so that no option can override it.
        query.extend(target.account.map(|account| ("acc".to_owned(), account.to_owned())));
        let mut url = reqwest::Url::parse("http://node").expect("a plain address");
        url.query_pairs_mut().extend_pairs(query);
        Ok(format!("{path}?{}", url.query().unwrap_or_default()))
    }
}

/// An option as a query parameter.
fn parameter(page: Page, key: &str, value: &Value) -> (String, String) {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let (name, value) = match (page, key, value) {
        (Page::Healthz, ..) => (key, text(value)),
        (_, "subscriptions_detail", _) => ("subs", "detail".to_owned()),
        (_, "subscriptions", _) => ("subs", text(value)),
        (_, "state", _) if *value == 1 => (key, "closed".to_owned()),
        (_, "state", _) if *value == 2 => (key, "any".to_owned()),
        (Page::Accstatz, "accounts", Value::Array(names)) => {
            ("acc", names.iter().map(text).collect::<Vec<_>>().join(","))
        }
        (_, "include_unused", _) => ("unused", text(value)),
        (_, "account", _) => ("acc", text(value)),
        (_, "consumer", _) => ("consumers", text(value)),
        (_, "direct_consumer", _) => ("direct-consumers", text(value)),
        (Page::Jsz, ..) => return (key.replace('_', "-"), text(value)),
        _ => (key, text(value)),
    };
    (name.to_owned(), value)
}

pub(super) fn host_of(node: &NodeEntry) -> &str {
    node.addresses.client.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']))
}

/// Decodes arbitrary bytes as a subject, a line feed and a body, for fuzzing. See `headwater::decoders`.
///
/// # Panics
/// If a client outside the system account could learn of another account.
pub fn decode_any(bytes: &[u8]) {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    let (subject, body) = (String::from_utf8_lossy(parts.next().unwrap_or_default()), parts.next().unwrap_or_default());
    for own in [SYSTEM_ACCOUNT, "A"] {
        let Some(Ok(path)) = Target::parse(own, &subject).map(|target| Options::parse(body)?.path(&target)) else {
            continue;
        };
        let accounts: Vec<&str> = path.split(['?', '&']).filter(|pair| pair.starts_with("acc=")).collect();
        assert!(own == SYSTEM_ACCOUNT || accounts == ["acc=A"], "{path}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(own: &str, subject: &str, body: &str) -> Option<Result<String, String>> {
        let subject = format!("$SYS.REQ.{subject}");
        let path = Target::parse(own, &subject).map(|target| Options::parse(body.as_bytes())?.path(&target))?;
        Some(path.map_err(|why| why.to_string()))
    }

    #[test]
    fn options_become_the_parameters_of_a_page() {
        for (subject, body, wanted) in [
            ("SERVER.PING", "null", "/varz?"),
            (
                "SERVER.ID.JSZ",
                r#"{"account":"$G","consumer":true,"leader_only":true}"#,
                "/jsz?acc=%24G&consumers=true&leader-only=true",
            ),
            ("SERVER.PING.CONNZ", r#"{"state":2,"filter_subject":"","host":"h"}"#, "/connz?state=any"),
            ("SERVER.PING.CONNZ", r#"{"subscriptions":true,"subscriptions_detail":true}"#, "/connz?subs=detail"),
            ("ACCOUNT.PING.STATZ", r#"{"accounts":["A","B"]}"#, "/accstatz?acc=A%2CB"),
        ] {
            assert_eq!(path("$SYS", subject, body), Some(Ok(wanted.to_owned())));
        }
        assert!(
            path("$SYS", "SERVER.PING.CONNZ", r#"{"filter_subject":"a"}"#)
                .unwrap()
                .unwrap_err()
                .contains("filter_subject")
        );
    }

    #[test]
    fn other_accounts_see_only_themselves() {
        assert_eq!(path("A", "SERVER.PING.CONNZ", r#"{"acc":"B"}"#), Some(Ok("/connz?acc=A".to_owned())));
        assert_eq!(path("A", "ACCOUNT.PING.STATZ", r#"{"accounts":["B"]}"#), Some(Ok("/accstatz?acc=A".to_owned())));
        for subject in ["SERVER.PING", "SERVER.PING.JSZ", "SERVER.ID.CONNZ", "ACCOUNT.B.CONNZ"] {
            assert_eq!(path("A", subject, ""), None);
        }
    }
}
