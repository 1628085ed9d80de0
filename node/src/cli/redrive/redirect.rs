//! The subject that `--to` gives a letter.

use headwater_protocol::mapping::{Mapping, MappingError};
use headwater_protocol::subject;

pub(super) enum Redirect {
    Literal(String),
    Mapped(Mapping),
}

impl Redirect {
    /// `to` is one subject, or the destination of a subject transform whose source is `filter`.
    pub(super) fn new(filter: &str, to: &str) -> Result<Self, MappingError> {
        let is_wildcard_number = |token: &str| token.strip_prefix('$').is_some_and(|rest| rest.parse::<u32>().is_ok());
        if subject::is_valid_literal(to.as_bytes()) && !to.contains("{{") && !to.split('.').any(is_wildcard_number) {
            return Ok(Self::Literal(to.to_owned()));
        }
        Mapping::new(filter, to).map(Self::Mapped)
    }

    /// `None` if the result is not a valid subject. `seq` feeds `random()`, so that each run has the same result.
    pub(super) fn apply(&self, subject: &[u8], seq: u64) -> Option<Vec<u8>> {
        match self {
            Self::Literal(to) => Some(to.as_bytes().to_vec()),
            Self::Mapped(mapping) => mapping.apply(subject, seq).ok().flatten(),
        }
    }
}
