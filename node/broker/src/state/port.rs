//! What differs between the client port and the WebSocket port.

use headwater_host::watched_files::Watched;

use crate::credentials::{Credentials, PortKind};
use crate::settings::{ClientLimits, WebSocketSettings};

#[derive(Clone)]
pub(crate) struct Port {
    pub(crate) kind: PortKind,
    pub(crate) limits: ClientLimits,
    /// `None` admits every client.
    pub(crate) credentials: Option<Watched<Credentials>>,
    /// A change of the node's auth file does not concern this port's clients.
    pub(crate) has_own_credentials: bool,
}

impl Port {
    /// The WebSocket port beside this standard one.
    pub(crate) fn for_websocket(&self, settings: &WebSocketSettings) -> Port {
        Port {
            kind: PortKind::WebSocket { no_auth_user: settings.no_auth_user.clone() },
            limits: ClientLimits {
                login_deadline: settings.login_deadline.unwrap_or(self.limits.login_deadline),
                ping_interval: settings.ping_interval.unwrap_or(self.limits.ping_interval),
                ..self.limits
            },
            credentials: settings.credentials.clone().or_else(|| self.credentials.clone()),
            has_own_credentials: settings.credentials.is_some(),
        }
    }

    pub(crate) fn requires_credentials(&self) -> bool {
        self.credentials.as_ref().is_some_and(|credentials| credentials.now().anonymous_on(&self.kind).is_none())
    }
}
