//! Reads Kubernetes manifests by kubectl's rules, for `headwater dev` and `kubectl headwater convert`.
//!
//! [`Sources`] loads the bytes, [`read`] splits them into [`Object`]s, and [`Object::conform`] compares one with its
//! [`schema()`]. `docs/reference/operator.md#manifest-files` lists the rules, and where they differ from kubectl's.

mod conform;
mod encoding;
mod json;
mod object;
mod parse;
mod scalar;
mod schema;
mod sources;
mod write;

pub use conform::{Finding, FindingKind};
pub use object::{Object, Unreadable, read};
pub use schema::schema;
pub use sources::{File, Loaded, Sources};
pub use write::to_yaml;
