//! Client connections: accept, read and parse, write what the broker queued.

mod buffer;
pub mod credentials;
pub mod listener;
mod login;
mod reload;
mod session;
#[cfg(test)]
pub mod tests;
pub mod tls;
mod writer;
