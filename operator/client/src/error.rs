//! The errors of admin API calls, and how a caller should react to each.

use headwater_plan::wire::ErrorBody;
use reqwest::StatusCode;
use thiserror::Error;

/// Longest excerpt of an answer that is not JSON (bytes).
const EXCERPT_BYTES_MAX: usize = 200;

/// Why a call failed.
#[derive(Debug, Error)]
pub enum ClientError {
    /// No connection, or no answer in time.
    #[error("{url}: {why}")]
    Unreachable {
        /// The node's address.
        url: String,
        /// The innermost cause.
        why: String,
    },
    /// The node, or a proxy in front of it, returned an error status.
    #[error("{message} ({})", word(*status, code))]
    Refused {
        /// HTTP status.
        status: u16,
        /// The node's machine-readable error code; empty if the response did not come from a node.
        code: String,
        /// The node's message, or an excerpt of the response body.
        message: String,
    },
    /// The response was too long or could not be parsed.
    #[error("{url} sent an answer that cannot be used: {why}")]
    Malformed {
        /// The node's address.
        url: String,
        /// What is wrong with it.
        why: String,
    },
}

/// What a failure means for the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureClass {
    /// The same call may work later, or at another node.
    Transient,
    /// The fencing token or the generation is stale: observe and plan again.
    Overtaken,
    /// The admin token is missing or wrong.
    Credentials,
    /// There is no such stream.
    NotFound,
    /// The request is invalid or not allowed, and retrying it unchanged will not help.
    Terminal,
}

impl ClientError {
    /// Classifies the failure. The caller decides what to do about each class.
    pub fn class(&self) -> FailureClass {
        let Self::Refused { status, code, .. } = self else {
            return FailureClass::Transient;
        };
        match (*status, code.as_str()) {
            (401 | 403, _) => FailureClass::Credentials,
            // Only a node says `not_found`; a bare 404 comes from something else at that address.
            (404, "not_found") => FailureClass::NotFound,
            // Our fencing token, or the observation that we planned from, is out of date.
            (_, "stale_fence" | "stale_generation") => FailureClass::Overtaken,
            // Another holder has the fence. Only a request for the fence gets this error, before any step is sent, so
            // nothing of ours is stale and replanning would give the same step. It is reported as a wait, with the
            // holder that the message names.
            (_, "fence_held") => FailureClass::Transient,
            (_, "no_leader" | "not_leader" | "busy" | "timeout") => FailureClass::Transient,
            (404 | 408 | 421 | 425 | 429, _) => FailureClass::Transient,
            (400..=499, _) => FailureClass::Terminal,
            // A numeric code is a JetStream API error: the node has rejected the configuration.
            (500, code) if !code.is_empty() && code.bytes().all(|b| b.is_ascii_digit()) => FailureClass::Terminal,
            _ => FailureClass::Transient,
        }
    }

    /// The node's machine-readable error code; empty if there is none.
    #[doc(hidden)]
    pub fn code(&self) -> &str {
        match self {
            Self::Refused { code, .. } => code,
            Self::Unreachable { .. } | Self::Malformed { .. } => "",
        }
    }

    /// The error for a call when none of the nodes is reachable.
    pub fn nobody(nodes: usize) -> Self {
        let message = format!("0 of {nodes} nodes answer");
        Self::Refused { status: 503, code: "no_leader".to_owned(), message }
    }

    pub(crate) fn refused(status: StatusCode, answer: &[u8]) -> Self {
        let body = serde_json::from_slice(answer).unwrap_or_else(|_| {
            let excerpt = answer.get(..answer.len().min(EXCERPT_BYTES_MAX)).unwrap_or_default();
            ErrorBody { code: String::new(), message: String::from_utf8_lossy(excerpt).trim().to_owned() }
        });
        Self::Refused { status: status.as_u16(), code: body.code, message: body.message }
    }
}

fn word(status: u16, code: &str) -> String {
    if code.is_empty() { status.to_string() } else { format!("{status} {code}") }
}

/// A URL without its user and password, for messages.
#[must_use]
pub fn without_login(url: &str) -> String {
    let Some((before, host)) = url.rsplit_once('@') else { return url.to_owned() };
    before.split_once("://").map_or_else(|| host.to_owned(), |(scheme, _)| format!("{scheme}://{host}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_sorted_by_what_can_be_done_about_them() {
        let table = [
            (401, "", FailureClass::Credentials),
            (403, "forbidden", FailureClass::Credentials),
            (404, "not_found", FailureClass::NotFound),
            (404, "no_such_path", FailureClass::Transient),
            (404, "", FailureClass::Transient),
            (409, "stale_fence", FailureClass::Overtaken),
            (409, "stale_generation", FailureClass::Overtaken),
            (409, "fence_held", FailureClass::Transient),
            (409, "busy", FailureClass::Transient),
            (409, "not_owner", FailureClass::Terminal),
            (400, "10065", FailureClass::Terminal),
            (422, "", FailureClass::Terminal),
            (429, "", FailureClass::Transient),
            (503, "no_leader", FailureClass::Transient),
            (503, "timeout", FailureClass::Transient),
            (500, "", FailureClass::Transient),
            (500, "10052", FailureClass::Terminal),
            (503, "10008", FailureClass::Transient),
        ];
        for (status, code, class) in table {
            let error = ClientError::Refused { status, code: code.to_owned(), message: String::new() };
            assert_eq!(error.class(), class, "{status} {code}");
        }
        assert_eq!(ClientError::nobody(3).class(), FailureClass::Transient);
    }

    #[test]
    fn a_refusal_shows_its_code_after_its_message() {
        let ours = ClientError::refused(StatusCode::CONFLICT, br#"{"code":"busy","message":"n2 moves"}"#);
        assert_eq!(ours.to_string(), "n2 moves (409 busy)");
        let other = ClientError::refused(StatusCode::BAD_GATEWAY, b"no upstream\n");
        assert_eq!(other.to_string(), "no upstream (502)");
    }

    #[test]
    fn a_refusal_that_is_not_ours_shows_an_excerpt() {
        let ClientError::Refused { code, message, .. } =
            ClientError::refused(StatusCode::BAD_GATEWAY, "<html>é".repeat(100).as_bytes())
        else {
            panic!("not a refusal")
        };
        assert!(code.is_empty() && message.starts_with("<html>") && message.len() <= EXCERPT_BYTES_MAX + 3);
    }
}
