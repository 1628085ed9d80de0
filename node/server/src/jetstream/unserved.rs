//! Endpoints of nats-server that Headwater lacks. Their errors name the request, so that users suspect neither a typo
//! nor their permissions.

use std::fmt::Display;

use headwater_protocol::api::envelope::{self, ResponseType};
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::api::route::{ApiRoute, PREFIX};

const WITH_ITS_STREAM: &str = "a consumer is replicated with its stream; use STREAM.PEER.EVACUATE";

pub(super) fn not_supported(request: &str, advice: impl Display) -> ApiError {
    let description = format!("{request} is not supported by this server: {advice}");
    ApiError { code: 501, err_code: error::BAD_REQUEST.err_code, description: description.into() }
}

/// The response to a request for such an endpoint, from any account. `None` for other requests.
pub(super) fn response(route: &ApiRoute<'_>, subject: &[u8]) -> Option<String> {
    use ApiRoute as R;
    let (request, advice) = match route {
        R::MetaRescue => ("META.RESCUE", "use `headwater recover --catalog`"),
        R::AccountPurge { .. } => ("ACCOUNT.PURGE", "delete the account's streams"),
        R::AccountStreamMove { .. } => ("ACCOUNT.STREAM.MOVE", "use STREAM.PEER.EVACUATE in the stream's account"),
        R::AccountStreamCancelMove { .. } => {
            ("ACCOUNT.STREAM.CANCEL_MOVE", "use STREAM.CANCEL_MOVE in the stream's account")
        }
        R::Unknown => return consumer_peer_response(subject),
        _ => return None,
    };
    Some(envelope::failure(route.response_type(), &not_supported(request, advice)))
}

/// [`ApiRoute`] is exhaustive and released, so it has no variants for these.
fn consumer_peer_response(subject: &[u8]) -> Option<String> {
    let rest = subject.strip_prefix(PREFIX.as_bytes())?;
    let endpoints = [
        ("CONSUMER.PEER.REMOVE", "consumer_remove_peer_response"),
        ("CONSUMER.PEER.EVACUATE", "consumer_evacuate_peer_response"),
    ];
    let is_asked = |request: &str| rest.strip_prefix(request.as_bytes()).is_some_and(|names| names.starts_with(b"."));
    let (request, kind) = endpoints.into_iter().find(|(request, _)| is_asked(request))?;
    Some(envelope::failure(ResponseType(kind), &not_supported(request, WITH_ITS_STREAM)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(endpoint: &str) -> Option<String> {
        let subject = format!("{PREFIX}{endpoint}");
        response(&ApiRoute::parse(subject.as_bytes()).unwrap(), subject.as_bytes())
    }

    #[test]
    fn an_unsupported_endpoint_is_named_as_in_its_subject() {
        for (endpoint, names, kind) in [
            ("META.RESCUE", "", "meta_rescue"),
            ("ACCOUNT.PURGE", ".A", "account_purge"),
            ("ACCOUNT.STREAM.MOVE", ".A.S", "stream_update"),
            ("ACCOUNT.STREAM.CANCEL_MOVE", ".A.S", "stream_update"),
            ("CONSUMER.PEER.REMOVE", ".S.C", "consumer_remove_peer"),
            ("CONSUMER.PEER.EVACUATE", ".S.C", "consumer_evacuate_peer"),
        ] {
            let body = answer(&format!("{endpoint}{names}")).unwrap();
            assert!(body.contains(&format!("\"{endpoint} is not supported by this server: ")), "{body}");
            assert!(body.contains(&format!(".{kind}_response\"")), "{body}");
        }
        for other in ["STREAM.PEER.EVACUATE.S", "SERVER.EVACUATE", "CONSUMER.PEER.REMOVED.S.C", "NONSENSE"] {
            assert_eq!(answer(other), None, "{other}");
        }
    }
}
