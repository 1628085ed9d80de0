//! Subject mappings, as `subject_transform` and `republish` use them: a source filter and a destination template.

use serde::{Deserialize, Serialize};

use crate::api::stream_config::SubjectTransform;
use crate::subject;

/// Longest subject that the server derives from a mapping or a header, in bytes: the size of a control line.
pub const SUBJECT_BYTES_MAX: usize = 4096;

/// Why a mapping is invalid. The texts are the API's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MappingError {
    /// The source is not a filter, the destination has a `*`, or only one of them ends in `>`.
    #[error("invalid subject")]
    Subject,
    /// The destination has an empty token or whitespace.
    #[error("invalid mapping destination: invalid transform")]
    Template,
    /// One token of the destination is invalid.
    #[error("invalid mapping destination: {problem} in {token}")]
    Token {
        /// What is wrong.
        problem: &'static str,
        /// The token.
        token: String,
    },
}

const UNKNOWN: &str = "unknown function";
const TOO_FEW: &str = "not enough arguments passed to the function";
const TOO_MANY: &str = "too many arguments passed to the function";
const BAD_ARGUMENT: &str = "function argument is invalid or in the wrong format";
const OUT_OF_RANGE: &str = "wildcard index out of range";

/// A mapping produced something that cannot be published to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidResult;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cut {
    SplitFromLeft,
    SplitFromRight,
    SliceFromLeft,
    SliceFromRight,
    Left,
    Right,
}

/// One token of the template. `at` is the position of a token in the subject.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Literal(String),
    Token { at: usize },
    Rest { at: usize },
    Cut { at: usize, how: Cut, bytes: usize },
    Split { at: usize, separator: String },
    Partition { count: u32, keys: Vec<usize> },
    Random { count: u32 },
}

/// A validated mapping. It is serialized as its source and destination.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "SubjectTransform", into = "SubjectTransform")]
pub struct Mapping {
    text: SubjectTransform,
    parts: Vec<Part>,
}

impl Mapping {
    /// Parses a mapping. An empty source matches every subject.
    ///
    /// # Errors
    /// The first problem found.
    pub fn new(src: &str, dest: &str) -> Result<Self, MappingError> {
        let src = if src.is_empty() { ">" } else { src };
        let source: Vec<&str> = src.split('.').collect();
        let template: Vec<&str> = dest.split('.').collect();
        let has_blank = |token: &str| call(token).is_none() && token.contains(|c: char| c.is_ascii_whitespace());
        if template.iter().any(|token| token.is_empty() || has_blank(token)) {
            return Err(MappingError::Template);
        }
        if let Some(token) = template.iter().skip_while(|token| **token != ">").nth(1) {
            return Err(MappingError::Token { problem: "invalid transform", token: (*token).to_owned() });
        }
        if !subject::is_valid(src.as_bytes())
            || template.contains(&"*")
            || source.contains(&">") != template.contains(&">")
        {
            return Err(MappingError::Subject);
        }
        let stars: Vec<usize> = (0..source.len()).filter(|at| source[*at] == "*").collect();
        let parts = template.iter().map(|token| match *token {
            ">" => Ok(Part::Rest { at: source.len() - 1 }),
            token => TokenParser { token, stars: &stars }.parse(),
        });
        let text = SubjectTransform { src: src.to_owned(), dest: dest.to_owned() };
        Ok(Self { text, parts: parts.collect::<Result<_, _>>()? })
    }

    /// Maps a literal subject; `None` if the source does not match. `entropy` feeds `random()`.
    ///
    /// # Errors
    /// If the result has a wildcard or an empty token, or is longer than [`SUBJECT_BYTES_MAX`].
    pub fn apply(&self, literal: &[u8], mut entropy: u64) -> Result<Option<Vec<u8>>, InvalidResult> {
        if !subject::matches(self.text.src.as_bytes(), literal) {
            return Ok(None);
        }
        let tokens: Vec<&[u8]> = subject::tokens(literal).collect();
        let mut out = Vec::with_capacity(literal.len() + 16);
        for part in &self.parts {
            let mut push = |token: &[u8]| {
                out.extend_from_slice(token);
                out.push(b'.');
            };
            match part {
                Part::Literal(text) => push(text.as_bytes()),
                Part::Token { at } => push(tokens[*at]),
                Part::Rest { at } => tokens[*at..].iter().copied().for_each(push),
                Part::Cut { at, how, bytes } => cut(tokens[*at], *how, *bytes).into_iter().for_each(push),
                Part::Split { at, separator } => {
                    let token = String::from_utf8_lossy(tokens[*at]);
                    let pieces: Vec<&str> = token.split(separator.as_str()).filter(|piece| !piece.is_empty()).collect();
                    push(pieces.join(".").as_bytes());
                }
                Part::Partition { count, keys } => {
                    let hash =
                        if keys.is_empty() { fnv1a(literal) } else { fnv1a(keys.iter().flat_map(|at| tokens[*at])) };
                    push(itoa::Buffer::new().format(hash % count).as_bytes());
                }
                Part::Random { count } => {
                    push(itoa::Buffer::new().format(entropy % u64::from(*count)).as_bytes());
                    entropy = entropy.rotate_right(13);
                }
            }
            if out.len() > SUBJECT_BYTES_MAX + 1 {
                return Err(InvalidResult);
            }
        }
        out.pop();
        if subject::is_valid_literal(&out) { Ok(Some(out)) } else { Err(InvalidResult) }
    }
}

impl TryFrom<SubjectTransform> for Mapping {
    type Error = MappingError;

    fn try_from(text: SubjectTransform) -> Result<Self, MappingError> {
        Self::new(&text.src, &text.dest)
    }
}

impl From<Mapping> for SubjectTransform {
    fn from(mapping: Mapping) -> Self {
        mapping.text
    }
}

fn cut(token: &[u8], how: Cut, bytes: usize) -> Vec<&[u8]> {
    if bytes == 0 || bytes >= token.len() {
        return vec![token];
    }
    let from_right = token.len() - bytes;
    match how {
        Cut::SplitFromLeft => vec![&token[..bytes], &token[bytes..]],
        Cut::SplitFromRight => vec![&token[..from_right], &token[from_right..]],
        Cut::SliceFromLeft => token.chunks(bytes).collect(),
        Cut::SliceFromRight => token.rchunks(bytes).rev().collect(),
        Cut::Left => vec![&token[..bytes]],
        Cut::Right => vec![&token[from_right..]],
    }
}

/// 32-bit FNV-1a, so that a key lands in the same partition as on nats-server.
fn fnv1a<'a>(bytes: impl IntoIterator<Item = &'a u8>) -> u32 {
    bytes.into_iter().fold(0x811c_9dc5, |hash: u32, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}

/// The text between `{{` and `}}`.
fn call(token: &str) -> Option<&str> {
    token.strip_prefix("{{")?.strip_suffix("}}").filter(|inner| !inner.is_empty())
}

struct TokenParser<'a> {
    token: &'a str,
    /// Positions of the source's `*` tokens.
    stars: &'a [usize],
}

impl TokenParser<'_> {
    fn parse(&self) -> Result<Part, MappingError> {
        if let Some(index) = self.token.strip_prefix('$').filter(|index| index.parse::<i64>().is_ok()) {
            return Ok(Part::Token { at: self.position(index)? });
        }
        let Some(call) = call(self.token) else { return Ok(Part::Literal(self.token.to_owned())) };
        let call = call.trim().strip_suffix(')').and_then(|call| call.split_once('('));
        let (name, arguments) = call.ok_or_else(|| self.error(UNKNOWN))?;
        let arguments: Vec<&str> = arguments.split(',').map(str::trim_start).collect();
        let cut = |how| -> Result<Part, MappingError> {
            let [index, bytes] = self.exactly(&arguments)?;
            Ok(Part::Cut { bytes: self.number(bytes)? as usize, at: self.position(index)?, how })
        };
        match (name.trim().to_ascii_lowercase().as_str(), arguments.as_slice()) {
            ("wildcard", [""]) => Err(self.error(TOO_FEW)),
            ("wildcard", _) => {
                let [index] = self.exactly(&arguments)?;
                Ok(Part::Token { at: self.position(index)? })
            }
            ("partition", [count, keys @ ..]) => Ok(Part::Partition {
                count: self.number(count)?.max(1),
                keys: keys.iter().map(|index| self.position(index)).collect::<Result<_, _>>()?,
            }),
            ("random", _) => {
                let [count] = self.exactly(&arguments)?;
                Ok(Part::Random { count: self.number(count)?.max(1) })
            }
            ("split", _) => match self.exactly(&arguments)? {
                [_, separator] if separator.contains(' ') => Err(self.error(BAD_ARGUMENT)),
                [index, separator] => Ok(Part::Split { at: self.position(index)?, separator: separator.to_owned() }),
            },
            ("splitfromleft", _) => cut(Cut::SplitFromLeft),
            ("splitfromright", _) => cut(Cut::SplitFromRight),
            ("slicefromleft", _) => cut(Cut::SliceFromLeft),
            ("slicefromright", _) => cut(Cut::SliceFromRight),
            ("left", _) => cut(Cut::Left),
            ("right", _) => cut(Cut::Right),
            _ => Err(self.error(UNKNOWN)),
        }
    }

    fn error(&self, problem: &'static str) -> MappingError {
        MappingError::Token { problem, token: self.token.to_owned() }
    }

    fn exactly<'a, const N: usize>(&self, arguments: &[&'a str]) -> Result<[&'a str; N], MappingError> {
        arguments.try_into().map_err(|_| self.error(if arguments.len() < N { TOO_FEW } else { TOO_MANY }))
    }

    fn number(&self, text: &str) -> Result<u32, MappingError> {
        let number = text.trim().parse::<i32>().ok().and_then(|number| u32::try_from(number).ok());
        number.ok_or_else(|| self.error(BAD_ARGUMENT))
    }

    /// Position in the subject of the wildcard with this number, counted from 1.
    fn position(&self, index: &str) -> Result<usize, MappingError> {
        let index = self.number(index)? as usize;
        let found = index.checked_sub(1).and_then(|nth| self.stars.get(nth).copied());
        found.ok_or_else(|| MappingError::Token { problem: OUT_OF_RANGE, token: format!("{}: [{index}]", self.token) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_that_cannot_be_published_to_is_an_error() {
        let long = format!("a.{}", "x".repeat(3_000));
        for (dest, literal) in [("b.{{split(1,-)}}", "a.--"), ("b.{{left(1,1)}}", "a.*x"), ("$1.$1", &long)] {
            assert_eq!(Mapping::new("a.*", dest).unwrap().apply(literal.as_bytes(), 0), Err(InvalidResult), "{dest}");
        }
    }

    #[test]
    fn random_reaches_every_partition_and_no_other() {
        let mapping = Mapping::new("a", "b.{{random(3)}}").unwrap();
        let seen: std::collections::BTreeSet<_> = (0..50).map(|n| mapping.apply(b"a", n).unwrap().unwrap()).collect();
        assert_eq!(Vec::from_iter(seen), [b"b.0", b"b.1", b"b.2"]);
    }

    #[test]
    fn wildcards_count_from_one_and_sizes_are_not_negative() {
        for dest in ["$0", "$-1", "{{wildcard(0)}}", "{{partition(-2,1)}}", "{{left(1,-1)}}"] {
            assert!(matches!(Mapping::new("a.*", dest), Err(MappingError::Token { .. })), "{dest}");
        }
    }
}
