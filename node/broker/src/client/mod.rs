//! Client connections: accept, read and parse, write what the broker queued.

mod buffer;
pub mod credentials;
pub mod listener;
mod session;
#[cfg(test)]
pub mod tests;
pub mod tls;
mod writer;
