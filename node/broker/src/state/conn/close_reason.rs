//! Why a connection ends.

use headwater_protocol::wire_error::WireError;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum CloseReason {
    #[default]
    Unknown,
    ClientClosed,
    ServerShutdown,
    /// The node cannot reach its cluster, and sends its clients to the others.
    CutOff,
    Kicked,
    ReadError,
    WriteError,
    SlowPending,
    SlowWrite,
    Stale,
    OutOfMemory,
    AuthenticationFailure,
    AuthenticationTimeout,
    AccountConnectionsExceeded,
    PayloadTooLarge,
    ControlLineTooLong,
    BadProtocolVersion,
    NoRespondersRequiresHeaders,
    ParseError,
    ProtocolViolation,
}

impl CloseReason {
    /// The reason for closing a connection with this error.
    pub(super) fn of(error: &WireError) -> Self {
        match error {
            WireError::AuthorizationViolation => Self::AuthenticationFailure,
            WireError::AccountConnectionsExceeded => Self::AccountConnectionsExceeded,
            WireError::AuthenticationTimeout => Self::AuthenticationTimeout,
            WireError::StaleConnection => Self::Stale,
            WireError::PayloadTooLarge => Self::PayloadTooLarge,
            WireError::ControlLineTooLong => Self::ControlLineTooLong,
            WireError::InvalidClientProtocol => Self::BadProtocolVersion,
            WireError::NoRespondersRequiresHeaders => Self::NoRespondersRequiresHeaders,
            WireError::ClientError => Self::ParseError,
            _ => Self::ProtocolViolation,
        }
    }

    /// The name in `/connz` and in events. It is nats-server's, where that has one.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Unknown => "Unknown State",
            Self::ClientClosed => "Client Closed",
            Self::ServerShutdown => "Server Shutdown",
            Self::CutOff => "Server Cut Off From Cluster",
            Self::Kicked => "Kicked",
            Self::ReadError => "Read Error",
            Self::WriteError => "Write Error",
            Self::SlowPending => "Slow Consumer (Pending Bytes)",
            Self::SlowWrite => "Slow Consumer (Write Deadline)",
            Self::Stale => "Stale Connection",
            Self::OutOfMemory => "Insufficient Memory",
            Self::AuthenticationFailure => "Authentication Failure",
            Self::AuthenticationTimeout => "Authentication Timeout",
            Self::AccountConnectionsExceeded => "Maximum Account Connections Exceeded",
            Self::PayloadTooLarge => "Maximum Message Payload Exceeded",
            Self::ControlLineTooLong => "Maximum Control Line Exceeded",
            Self::BadProtocolVersion => "Bad Client Protocol Version",
            Self::NoRespondersRequiresHeaders => "No Responders Requires Headers",
            Self::ParseError => "Parse Error",
            Self::ProtocolViolation => "Protocol Violation",
        }
    }
}
