//! Authenticates a new connection on a node that has an auth file.

use std::sync::Arc;

use headwater_host::watched_files::Watched;
use headwater_protocol::connect::ConnectOptions;
use headwater_protocol::decode::{self, ClientOp, Limits, Step};
use headwater_protocol::wire_error::WireError;
use tokio::io::AsyncRead;
use tokio::time::timeout;

use super::buffer::ReadBuffer;
use crate::credentials::{Credentials, Login, Refusal};
use crate::tls::PeerCertificate;
use crate::{Broker, ConnHandle};

/// The credentials that a client has presented before its CONNECT.
#[derive(Default)]
pub(super) struct Presented {
    pub(super) certificate: PeerCertificate,
    pub(super) cookies: Cookies,
}

/// From the HTTP request of a WebSocket client. Each stands in for a field that CONNECT leaves empty.
#[derive(Default)]
pub(super) struct Cookies {
    pub(super) user: String,
    pub(super) password: String,
    pub(super) token: String,
}

impl Cookies {
    fn complete(&self, options: &mut ConnectOptions) {
        for (field, cookie) in [
            (&mut options.user, &self.user),
            (&mut options.pass, &self.password),
            (&mut options.auth_token, &self.token),
        ] {
            if field.is_empty() {
                field.clone_from(cookie);
            }
        }
    }
}

/// What a client's CONNECT is checked against.
pub(super) struct Challenge {
    pub(super) credentials: Watched<Credentials>,
    /// Sent in INFO. Empty unless a user has an nkey.
    pub(super) nonce: String,
    presented: Presented,
}

impl Challenge {
    pub(super) fn new(credentials: &Watched<Credentials>, presented: Presented) -> Self {
        let nonce = credentials.now().has_nkeys().then(|| headwater_credentials::nkey::nonce(rand::random()));
        Self { credentials: credentials.clone(), nonce: nonce.unwrap_or_default(), presented }
    }

    /// Logs the client in by its first operation, which stays in the buffer. False if it leaves before that.
    pub(super) async fn log_in(
        &self,
        (broker, conn): (&Broker, &ConnHandle),
        from: &mut (impl AsyncRead + Unpin),
        buffer: &mut ReadBuffer,
        wire: &Limits,
    ) -> Result<bool, WireError> {
        let heard = timeout(conn.0.port().limits.login_deadline, read_connect(from, buffer, wire)).await;
        let Some(mut options) = heard.map_err(|_| WireError::AuthenticationTimeout)?? else { return Ok(false) };
        // Checking a password hash is not part of the round trip.
        conn.note_connect();
        self.presented.cookies.complete(&mut options);
        let certificate = self.presented.certificate.get().map(Vec::as_slice);
        let login = Login::new(options, &self.nonce, certificate, conn.0.port().kind.clone());
        let mut checked_against = self.credentials.now();
        let identity = checked_against.check(&login).await.map_err(|refusal| {
            let (user, why) = match &refusal {
                Refusal::WrongCredentials => (checked_against.known_name(&login), "wrong credentials"),
                Refusal::ConnectionType(user) => (Some(user.as_str()), "its user may not use this connection type"),
            };
            tracing::info!(client = conn.id(), remote = ?conn.remote(), ?user, "client refused: {why}");
            WireError::AuthorizationViolation
        })?;
        broker.log_in(conn, login.clone(), identity)?;
        // If the file changed during the login, `follow_credentials` may have skipped this client, so it is checked
        // again.
        loop {
            let now = self.credentials.now();
            if Arc::ptr_eq(&now, &checked_against) {
                return Ok(true);
            }
            let identity = now.admit(&login).await.filter(|identity| identity.account == *conn.account());
            conn.0.set_identity(identity.ok_or(WireError::AuthorizationViolation)?);
            checked_against = now;
        }
    }
}

/// The client's CONNECT, or empty options if it begins with another operation. `None` if it leaves before that.
async fn read_connect(
    from: &mut (impl AsyncRead + Unpin),
    buffer: &mut ReadBuffer,
    wire: &Limits,
) -> Result<Option<ConnectOptions>, WireError> {
    loop {
        if !matches!(buffer.fill(from).await, Ok(1..)) {
            return Ok(None);
        }
        // Checked before decoding, so that an unauthenticated client cannot make the node buffer a payload.
        if !matches!(buffer.unparsed(), [b'C' | b'c', ..]) {
            return Ok(Some(ConnectOptions::default()));
        }
        match decode::next(buffer.unparsed(), wire)? {
            Step::Op { op: ClientOp::Connect(json), .. } => return ConnectOptions::parse(json).map(Some),
            Step::Op { .. } => return Err(WireError::AuthorizationViolation),
            Step::Need { total } => buffer.want(total),
        }
    }
}
