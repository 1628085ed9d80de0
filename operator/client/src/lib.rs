//! The client of a node's admin API, for everybody who carries out plans: the operator, `headwater dev` and `demo`.
//!
//! A crate of its own, because the plan is pure and must not know HTTP. What a refusal means is decided here, once:
//! [`FailureClass`].

mod client;
mod error;
pub mod files;
#[cfg(feature = "tls")]
mod server_identity;

pub use client::{AdminClient, AdminToken, Member};
pub use error::{ClientError, FailureClass, without_login};
pub use headwater_credentials::{auth_file, credential_file, tls_files};
pub use headwater_plan::loaded_config;
#[cfg(feature = "tls")]
pub use server_identity::ServerIdentity;
