//! What the users of an account may do, and how much the account may store.

pub mod permissions;
pub mod responses;
pub mod storage;
