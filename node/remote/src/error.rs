//! Failures of requests to another cluster.

use headwater_protocol::api::error::ApiError;
use headwater_protocol::copy::TOO_EARLY;

/// Why a request or a read failed. The text contains no credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No server answered, or the stream has no leader.
    #[error("{0}")]
    Unavailable(String),
    /// The credentials, permissions or certificates are not accepted.
    #[error("{0}")]
    Denied(String),
    /// The JetStream API answered with an error.
    #[error(transparent)]
    Api(ApiError),
    /// The request cannot be sent, or its response cannot be used.
    #[error("{0}")]
    Invalid(String),
}

impl Error {
    /// Whether the API answered with this error's code.
    pub fn is(&self, error: &ApiError) -> bool {
        matches!(self, Self::Api(own) if own.err_code == error.err_code)
    }

    /// Whether a retry can succeed without an administrator's help.
    pub fn is_transient(&self) -> bool {
        /// No leader, not the leader, stream offline, consumer offline.
        const CODES: [u16; 4] = [10_008, 10_009, 10_118, 10_119];
        match self {
            Self::Unavailable(_) => true,
            Self::Api(error) => matches!(error.code, TOO_EARLY | 429) || CODES.contains(&error.err_code),
            Self::Denied(_) | Self::Invalid(_) => false,
        }
    }
}
