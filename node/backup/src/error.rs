//! Why a command failed, in a form that a scheduler can act on.

use std::fmt::Display;

use headwater_admin_client::{ClientError, FailureClass};
use headwater_protocol::api::backup::{BAD_ARCHIVE, STREAM_EXISTS};
use serde::{Deserialize, Serialize};

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
