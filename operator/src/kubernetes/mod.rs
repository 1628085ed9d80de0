//! API server access that is common to all kinds.

pub(crate) mod calls;
pub(crate) mod definitions;
pub(crate) mod lease;
pub(crate) mod served;
pub(crate) mod watches;
pub(crate) mod writes;
