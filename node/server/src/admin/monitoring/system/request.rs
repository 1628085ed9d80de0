//! Turns a `$SYS.REQ` request into the monitoring page that answers it, and the nodes that are asked.

use headwater_core::catalog::NodeEntry;
use headwater_credentials::auth_file::SYSTEM_ACCOUNT;
use serde_json::{Map, Value};

/// The monitoring page or the action that a request asks for.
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
    Leafz,
    Gatewayz,
    Kick,
    Reload,
    /// A request of nats-server that Headwater does not serve, with the reason or an alternative.
    Unsupported(&'static str),
}

const NO_JWTS: Page = Page::Unsupported("accounts come from the configuration, not from JWTs");
const NO_GO: Page = Page::Unsupported("it has no Go runtime; see /metrics");

impl Page {
    pub(super) fn is_action(self) -> bool {
        matches!(self, Page::Kick | Page::Reload)
    }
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
                    "JSZ" => Page::Jsz,
                    "LEAFZ" => Page::Leafz,
                    "CONNS" => Page::Unsupported("ask for the account's STATZ"),
                    _ => return None,
                };
                (page, None, Some(*account))
            }
            (true, ["ACCOUNT", "NSUBS"]) => (Page::Unsupported("ask for the account's SUBSZ"), None, None),
            (true, ["USER", _, "INFO"]) => (Page::Unsupported("ask $SYS.REQ.USER.INFO"), None, None),
            (
                true,
                ["ACCOUNT", _, "CLAIMS", "LOOKUP" | "UPDATE"] | ["CLAIMS", "PACK" | "LIST" | "UPDATE" | "DELETE"],
            ) => (NO_JWTS, None, None),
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
                    "LEAFZ" => Page::Leafz,
                    "GATEWAYZ" => Page::Gatewayz,
                    "RAFTZ" => Page::Unsupported("see /v1/recovery, or run `headwater recovery`"),
                    "IPQUEUESZ" => Page::Unsupported("see /metrics"),
                    "PROFILEZ" | "EXPVARZ" => NO_GO,
                    // The remaining requests address one node.
                    _ if *server == "PING" => return None,
                    "KICK" => Page::Kick,
                    "RELOAD" => Page::Reload,
                    "LDM" => Page::Unsupported("KICK makes a client reconnect"),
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
    #[error("\"cid\" must be the id of a connection")]
    NoClient,
}

/// The body of a request.
#[derive(Default)]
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

    /// Whether the filters on servers select a node, as far as the catalog tells.
    pub(super) fn selects(&self, node: &NodeEntry, cluster: &str) -> bool {
        let mut tags = self.0.get("tags").and_then(Value::as_array).into_iter().flatten();
        self.matches("server_name", node.name.as_str())
            && self.matches("cluster", cluster)
            && tags.all(|tag| node.tags.iter().any(|own| tag.as_str().is_some_and(|tag| own.eq_ignore_ascii_case(tag))))
    }

    /// Whether the other filters select a node that describes itself as `server`.
    pub(super) fn selects_described(&self, server: &Value) -> bool {
        let text = |key: &str| server[key].as_str().unwrap_or_default();
        self.matches("host", text("host")) && self.0.get("domain").is_none_or(|wanted| *wanted == text("domain"))
    }

    fn matches(&self, key: &str, own: &str) -> bool {
        let wanted = self.0.get(key).and_then(Value::as_str);
        wanted
            .is_none_or(|wanted| if self.0.contains_key("exact_match") { own == wanted } else { own.contains(wanted) })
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
            Page::Leafz => ("/leafz", "subscriptions account"),
            Page::Gatewayz => ("/gatewayz", "name accounts account_name subscriptions subscriptions_detail"),
            Page::Reload => ("/v1/reload", ""),
            Page::Kick => {
                let cid = self.0.get("cid").and_then(Value::as_u64).ok_or(BadOptions::NoClient)?;
                return Ok(format!("/v1/clients/{cid}/kick"));
            }
            Page::Unsupported(_) => return Ok(String::new()),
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
        if target.page == Page::Subsz && target.account.is_some() {
            query.insert("subs".to_owned(), "true".to_owned());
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
            ("ACCOUNT.A.SUBSZ", "", "/subsz?acc=A&subs=true"),
            ("ACCOUNT.A.JSZ", r#"{"streams":true}"#, "/jsz?acc=A&streams=true"),
            ("SERVER.ID.KICK", r#"{"cid":7}"#, "/v1/clients/7/kick"),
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

    #[test]
    fn an_action_needs_the_system_account_one_node_and_its_argument() {
        for (own, server) in [("A", "ID"), ("$G", "ID"), ("$SYS", "PING")] {
            for action in ["KICK", "RELOAD"] {
                assert_eq!(path(own, &format!("SERVER.{server}.{action}"), r#"{"cid":7}"#), None);
            }
        }
        for body in ["", r#"{"cid":0}"#, r#"{"cid":-1}"#, r#"{"cid":"7/../8"}"#] {
            assert!(path("$SYS", "SERVER.ID.KICK", body).unwrap().unwrap_err().contains("cid"), "{body}");
        }
    }
}
