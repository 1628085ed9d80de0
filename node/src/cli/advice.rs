//! Next steps for a command that cannot talk to a node.

use anyhow::anyhow;
use async_nats::{ConnectError, ConnectErrorKind};
use headwater_admin_client::{ClientError, FailureClass};

/// For a command that has `--url` and `--admin-token-file`.
pub(super) fn for_admin(error: &anyhow::Error) -> Option<&'static str> {
    match error.downcast_ref::<ClientError>()? {
        error if error.class() == FailureClass::Credentials => Some("pass the node's token with --admin-token-file"),
        ClientError::Refused { code, .. } if !code.is_empty() => None,
        _ => Some("check that the node is running, and that --url is its HTTP address (port 8222 by default)"),
    }
}

/// Appends [`for_admin`]'s advice to a command's error.
pub(crate) async fn advised<T>(command: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    command.await.map_err(|error| match for_admin(&error) {
        Some(advice) => anyhow!("{error:#}; {advice}"),
        None => error,
    })
}

/// For `headwater check`.
pub(super) fn for_client(error: &ConnectError) -> &'static str {
    match error.kind() {
        ConnectErrorKind::Authentication | ConnectErrorKind::AuthorizationViolation => {
            "pass a valid login with --auth-file, or as --server nats://USER:PASSWORD@HOST:4222"
        }
        // A failed TLS handshake is reported as an I/O error.
        _ if error.to_string().to_lowercase().contains("certificate") => {
            "pass the CA and any client certificate with --tls-dir"
        }
        _ => "check that the node is running, and that --server is its client address (port 4222 by default)",
    }
}
