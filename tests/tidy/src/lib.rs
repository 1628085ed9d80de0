//! Checks of the tree itself: which crates may know which, what no file may hold, and that the released Rust API still holds.

#[doc(hidden)]
pub mod api;
