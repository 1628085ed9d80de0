//! The Account and User kinds. All of a cluster's are reconciled together, because they share one auth file.

pub(crate) mod auth_file;
pub(crate) mod controller;
mod failures;
mod pass;
mod passwords;
mod report;
mod secrets;
mod unwatched;
mod user_secret;
