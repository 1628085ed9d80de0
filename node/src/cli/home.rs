//! Path arguments that start with `~`, which no shell expands after `=`.

use std::path::PathBuf;

use clap::builder::{PathBufValueParser, StringValueParser, TypedValueParser};
use headwater_server::config::expand_home;

pub(super) fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(expand_home)
}

/// For an argument that is kept as text, such as one that may also be a URL.
pub(super) fn text() -> impl TypedValueParser<Value = String> {
    StringValueParser::new().try_map(|text| expand_home(text.into()).map(|path| path.display().to_string()))
}
