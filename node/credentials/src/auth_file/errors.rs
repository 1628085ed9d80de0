//! Errors that name a line and never quote a value.

use std::ops::Range;

/// Keys of nats-server's configuration, and the feature that each belongs to.
const UNSUPPORTED: [(&str, &str); 8] = [
    ("exports", "account exports are"),
    ("imports", "account imports are"),
    ("operator", "JWT operator mode is"),
    ("resolver", "JWT operator mode is"),
    ("resolver_preload", "JWT operator mode is"),
    ("trusted_keys", "JWT operator mode is"),
    ("jwt", "JWT operator mode is"),
    ("auth_callout", "auth callout is"),
];

/// What is wrong with an auth file.
#[derive(Debug, thiserror::Error)]
#[error("{}{why}", line.map(|line| format!("line {line}: ")).unwrap_or_default())]
pub struct InvalidAuthFile {
    line: Option<usize>,
    why: String,
}

impl InvalidAuthFile {
    /// The message without its line.
    pub fn reason(&self) -> &str {
        &self.why
    }
}

/// An error at a byte offset.
pub(super) struct Problem {
    offset: Option<usize>,
    why: String,
}

impl Problem {
    pub(super) fn at(span: Range<usize>, why: impl Into<String>) -> Self {
        Self { offset: Some(span.start), why: why.into() }
    }

    pub(super) fn anywhere(why: &str) -> Self {
        Self { offset: None, why: why.to_owned() }
    }

    pub(super) fn of_syntax(error: &toml::de::Error, text: &str) -> Self {
        let message = error.message();
        let is_named = |(key, _): &&(&str, &str)| message.starts_with(&format!("unknown field `{key}`"));
        let why = if let Some((key, feature)) = UNSUPPORTED.iter().find(is_named) {
            format!("{key}: {feature} not supported")
        } else if let Some(cause) = error.span().and_then(|span| crate::toml_errors::likely_cause(text, span.start)) {
            cause.to_owned()
        } else if message.starts_with("invalid ")
            && let Some((found, expected)) = message.rsplit_once(", expected ")
        {
            // The value follows its type, in quotes or backticks.
            let advice = if expected == "a string" { "; put the value in quotes" } else { "" };
            format!("{}, expected {expected}{advice}", found.split(['"', '`']).next().unwrap_or_default().trim_end())
        } else {
            message.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
        };
        Self { offset: error.span().map(|span| span.start), why }
    }

    pub(super) fn locate(self, text: &str) -> InvalidAuthFile {
        let line = |offset| 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
        InvalidAuthFile { line: self.offset.map(line), why: self.why }
    }
}
