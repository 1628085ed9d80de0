//! S3 and the services that imitate it.

mod bucket;
mod client;
mod credentials;
mod failure;
mod retry;

pub(crate) use bucket::Bucket;
pub use client::S3Options;
pub(crate) use client::{connect, is_plain};
pub use credentials::S3Credentials;
