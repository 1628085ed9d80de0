//! Parsers of a node's credential and TLS files. The operator uses them to check a Secret before a node loads it.

pub mod auth_file;
pub mod credential_file;
pub mod loaded_config;
pub mod tls_files;
