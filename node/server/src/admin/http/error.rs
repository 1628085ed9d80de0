//! The admin API's errors: an HTTP status, a code for programs, and a message for users.

use std::fmt::Debug;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use headwater_admin::wire::ErrorBody;
use headwater_core::catalog::{CatalogRefusal, FenceRefusal};
use headwater_core::durability::DurabilityOutcome;
use headwater_core::stream::Rejection;
use headwater_protocol::api::error;
use headwater_protocol::api::error::ApiError;
use headwater_replica::CommandError;

use crate::jetstream::stream_catalog::ChangeError;
use crate::meta::MetaError;

/// Why a call was not served.
#[derive(Debug, derive_more::Display)]
#[display("{message} ({} {code})", status.as_u16())]
pub(crate) struct Refusal {
    pub(crate) status: StatusCode,
    pub(crate) code: String,
    pub(crate) message: String,
}

impl Refusal {
    pub(crate) fn new(status: StatusCode, code: &str, message: impl Into<String>) -> Self {
        Self { status, code: code.to_owned(), message: message.into() }
    }

    /// 400: the request itself is wrong.
    pub(crate) fn bad(code: &str, message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, code, message)
    }

    /// 404 with the code `not_found`, by which callers distinguish it from a proxy's 404 or an unknown path.
    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not_found", message)
    }

    /// 409: the request conflicts with the state of the cluster.
    pub(crate) fn conflict(code: &str, message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, code, message)
    }

    /// 403.
    pub(crate) fn forbidden(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, "forbidden", message)
    }

    /// 401.
    pub(crate) fn unauthorized(message: impl Into<String>) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "unauthorized", message)
    }

    /// 413.
    pub(crate) fn too_large(message: impl Into<String>) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", message)
    }

    /// 503: it may work later, or at another node.
    pub(crate) fn unavailable(code: &str, message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, code, message)
    }

    /// 503: the stream or the catalog has no leader.
    pub(crate) fn no_leader(message: impl Into<String>) -> Self {
        Self::unavailable("no_leader", message)
    }

    /// Converts a JetStream API error. Its code becomes the HTTP status, or 400 if it is not an HTTP error status.
    fn api(e: &ApiError) -> Self {
        let status = StatusCode::from_u16(e.code).ok().filter(|s| s.is_client_error() || s.is_server_error());
        if e.err_code == error::STREAM_NOT_FOUND.err_code {
            return Self::not_found(e.description.clone());
        }
        if e.err_code == error::CLUSTER_NO_PEERS.err_code {
            // Worth retrying, because nodes may still be registering in the catalog.
            return Self::unavailable("no_peers", e.description.clone());
        }
        Self::new(status.unwrap_or(StatusCode::BAD_REQUEST), &e.err_code.to_string(), e.description.clone())
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        (self.status, Json(ErrorBody { code: self.code, message: self.message })).into_response()
    }
}

impl From<MetaError> for Refusal {
    fn from(e: MetaError) -> Self {
        match e {
            MetaError::NoLeader => Self::no_leader(e.to_string()),
            MetaError::Unknown(_) => Self::unavailable("timeout", e.to_string()),
        }
    }
}

impl From<FenceRefusal> for Refusal {
    fn from(e: FenceRefusal) -> Self {
        match e {
            FenceRefusal::Held { number, ref holder, expires } => {
                let left_ms = expires.get().saturating_sub(headwater_host::clock::now().get()) / 1_000_000;
                let message = format!("fence {} is held by {holder} for another {left_ms} ms", number.get());
                Self::conflict("fence_held", message)
            }
            FenceRefusal::Stale { .. } | FenceRefusal::Expired { .. } | FenceRefusal::Unknown { .. } => {
                Self::conflict("stale_fence", e.to_string())
            }
        }
    }
}

impl From<CatalogRefusal> for Refusal {
    fn from(e: CatalogRefusal) -> Self {
        let message = e.to_string();
        match e {
            CatalogRefusal::Fence(fence) => fence.into(),
            CatalogRefusal::StreamNotFound | CatalogRefusal::NodeNotFound { .. } | CatalogRefusal::NodeForgotten => {
                Self::not_found(message)
            }
            // Another caller created or changed the stream after this call was planned.
            CatalogRefusal::StreamExists
            | CatalogRefusal::WrongGeneration { .. }
            | CatalogRefusal::WrongGroup { .. } => Self::conflict("stale_generation", message),
            CatalogRefusal::WrongOwner => Self::conflict("not_owner", message),
            CatalogRefusal::TooFewNodes { .. } => Self::conflict("too_few_nodes", message),
            CatalogRefusal::NodeInUse { .. } => Self::conflict("in_use", message),
            CatalogRefusal::NodeStays { .. } => Self::conflict("not_leaving", message),
            CatalogRefusal::SubjectsOverlap { ref with } => Self::bad("10065", format!("{message}: {with}")),
            CatalogRefusal::NoReplicas | CatalogRefusal::BadReplica { .. } => Self::unavailable("no_peers", message),
            ref other => {
                let code = other.err_code().map_or_else(|| "refused".to_owned(), |c| c.to_string());
                Self::bad(&code, message)
            }
        }
    }
}

impl From<ChangeError> for Refusal {
    fn from(e: ChangeError) -> Self {
        match e {
            ChangeError::Api(e) => Self::api(&e),
            ChangeError::Refused(e) => e.into(),
            ChangeError::Meta(e) => e.into(),
            // Not `not_found`, which for a create means that the account does not exist.
            ChangeError::DeletedDuringCreate => Self::conflict("stale_generation", e.to_string()),
        }
    }
}

impl From<CommandError> for Refusal {
    fn from(e: CommandError) -> Self {
        let message = e.to_string();
        match e {
            CommandError::NotLeader => Self::unavailable("not_leader", message),
            CommandError::Unknown => Self::unavailable("timeout", message),
            CommandError::Rejected(
                Rejection::Stale { .. } | Rejection::Durability(DurabilityOutcome::Stale { .. }),
            ) => Self::conflict("stale_generation", message),
            CommandError::Rejected(Rejection::Durability(DurabilityOutcome::Busy(_))) => {
                Self::conflict("busy", message)
            }
            CommandError::Rejected(Rejection::Removed | Rejection::NotFound) => Self::not_found(message),
            CommandError::Rejected(_) => Self::conflict("refused", message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_deleted_during_its_create_is_a_conflict_here_and_an_unknown_outcome_in_jetstream() {
        let refusal = Refusal::from(ChangeError::DeletedDuringCreate);
        assert_eq!((refusal.status, refusal.code.as_str()), (StatusCode::CONFLICT, "stale_generation"));
        assert_eq!(ApiError::from(ChangeError::DeletedDuringCreate), error::outcome_unknown());
    }
}
