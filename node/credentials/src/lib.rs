//! Parsers of a node's credential and TLS files. The operator uses them to check a Secret before a node loads it.

pub mod auth_file;
pub mod client_certificate;
pub mod credential_file;
pub mod nkey;
mod server_trust;
pub mod tls_files;
pub mod toml_errors;
