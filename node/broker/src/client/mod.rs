//! Client connections: accept, read and parse, write what the broker queued.

mod buffer;
mod domain;
pub mod listener;
mod login;
mod reload;
mod session;
#[cfg(test)]
pub mod tests;
mod turns;
#[doc(hidden)]
pub mod websocket;
mod writer;

/// Client authentication: the users of `--auth-file`.
pub mod credentials {
    pub use crate::credentials::{Credentials, Identity};
}

/// TLS for clients.
pub mod tls {
    pub use crate::tls::*;
}
