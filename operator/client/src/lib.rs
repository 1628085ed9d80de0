//! The client of a node's admin API, for the programs that execute plans: the operator, `headwater dev` and `demo`.
//!
//! It is a separate crate because the planner does no IO. [`FailureClass`] is the one place that interprets errors.

mod client;
mod error;
pub mod files;
#[cfg(feature = "tls")]
mod server_identity;

pub use client::{AdminClient, AdminToken, InvalidTokenFile, Member};
pub use error::{ClientError, FailureClass, without_login};
#[doc(hidden)]
pub use headwater_credentials::toml_errors;
pub use headwater_credentials::{auth_file, credential_file, tls_files};
pub use headwater_plan::loaded_config;
#[cfg(feature = "tls")]
pub use server_identity::ServerIdentity;
