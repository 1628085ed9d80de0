//! Why a command failed, in a form that a scheduler can act on.

use std::fmt::Display;

use headwater_admin_client::{ClientError, FailureClass};
use headwater_protocol::api::backup::{BAD_ARCHIVE, STREAM_EXISTS};
use serde::Serialize;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Reason {
    StorageUnavailable,
    ClusterUnavailable,
    Locked,
    Interrupted,
    AccessDenied,
    NotFound,
    Corrupt,
    StreamExists,
    Rejected,
}

impl Reason {
    /// Whether the same command may succeed later.
    pub fn is_transient(self) -> bool {
        matches!(self, Self::StorageUnavailable | Self::ClusterUnavailable | Self::Locked | Self::Interrupted)
    }

    pub fn error(self, message: impl Display) -> Error {
        Error { reason: self, message: message.to_string() }
    }
}

#[derive(Debug, Serialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub reason: Reason,
    pub message: String,
}

impl Error {
    pub(crate) fn about(self, what: impl Display) -> Self {
        self.reason.error(format_args!("{what}: {self}"))
    }
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        let code = if let ClientError::Refused { code, .. } = &error { code.parse().ok() } else { None };
        let reason = match error.class() {
            _ if code == Some(BAD_ARCHIVE) => Reason::Corrupt,
            _ if code == Some(STREAM_EXISTS.err_code) => Reason::StreamExists,
            _ if matches!(error, ClientError::Unreachable { .. }) => {
                let advice = "check that the node is running, and that this is its HTTP address";
                return Reason::ClusterUnavailable.error(format_args!("{error}; {advice}"));
            }
            FailureClass::Transient | FailureClass::Overtaken => Reason::ClusterUnavailable,
            FailureClass::Credentials => {
                return Reason::AccessDenied.error(format_args!("{error}; check --admin-token-file"));
            }
            FailureClass::NotFound => Reason::NotFound,
            FailureClass::Terminal => Reason::Rejected,
        };
        reason.error(error)
    }
}

impl From<object_store::Error> for Error {
    fn from(error: object_store::Error) -> Self {
        use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};
        let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
        let (mut text, root) = (error.to_string(), causes.last().map(ToString::to_string).unwrap_or_default());
        if !text.contains(&root) {
            text = format!("{text}: {root}");
        }
        // An S3 error document can echo the key id and the session token, so only its code is shown.
        let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split('<').next()).unwrap_or_default();
        let reason = match (&error, code) {
            (PermissionDenied { .. } | Unauthenticated { .. }, _)
            // A failed listing has no variant of its own.
            | (_, "AccessDenied" | "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken" | "InvalidToken") => {
                Reason::AccessDenied
            }
            (NotFound { .. }, _) | (_, "NoSuchBucket") => Reason::NotFound,
            _ => Reason::StorageUnavailable,
        };
        let advice = match reason {
            Reason::AccessDenied => "; check the access keys and their permissions",
            _ if code == "NoSuchBucket" => "; create the bucket, or correct its name",
            _ => "",
        };
        reason.error(format_args!("storage: {}{code}{advice}", text.split('<').next().unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_s3_error_document_is_reduced_to_its_code() {
        let source = "400: <Error><Code>InvalidToken</Code><Token-0>secret</Token-0></Error>".into();
        let error = Error::from(object_store::Error::Generic { store: "S3", source });
        assert_eq!(
            (error.reason, &*error.message),
            (
                Reason::AccessDenied,
                "storage: Generic S3 error: 400: InvalidToken; check the access keys and their permissions"
            )
        );
    }
}
