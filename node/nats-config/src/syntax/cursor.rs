//! The tokens of the format: blanks, comments, keys, strings and numbers.

use super::Value;
use crate::NOT_UTF8;

/// A result whose error says what was expected. The error never quotes the text.
pub(super) type Syntax<T> = Result<T, &'static str>;

const UNCLOSED: &str = "this quote is never closed";

/// A value that is neither a block nor a list.
pub(super) enum Scalar {
    Value(Value),
    Variable(String),
}

/// The unread text. After an error, `line` is where the error is.
pub(super) struct Cursor<'a> {
    pub(super) rest: &'a str,
    pub(super) line: usize,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self { rest: text, line: 1 }
    }

    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        self.line += taken.matches('\n').count();
        taken
    }

    fn take_until(&mut self, ends: impl Fn(char) -> bool) -> &'a str {
        self.take(self.rest.find(ends).unwrap_or(self.rest.len()))
    }

    /// Takes the next character if it is one of these.
    pub(super) fn eat(&mut self, ascii: &str) -> bool {
        self.rest.starts_with(|c| ascii.contains(c)) && !self.take(1).is_empty()
    }

    pub(super) fn skip_spaces(&mut self) {
        self.take_until(|c| c != ' ' && c != '\t');
    }

    pub(super) fn skip_whitespace(&mut self) {
        self.take_until(|c| !c.is_whitespace());
    }

    fn is_at_comment(&self) -> bool {
        self.rest.starts_with('#') || self.rest.starts_with("//")
    }

    /// Skips white space and comments.
    pub(super) fn skip_blank(&mut self) {
        self.skip_whitespace();
        while self.is_at_comment() {
            self.take_until(|c| c == '\n' || c == '\r');
            self.skip_whitespace();
        }
    }

    /// Takes what separates a value from the next.
    pub(super) fn end_value(&mut self, separators: &str) -> Syntax<()> {
        self.skip_spaces();
        let is_last = self.rest.is_empty() || self.rest.starts_with(['\n', '\r', '}', ']']) || self.is_at_comment();
        if is_last || self.eat(separators) {
            Ok(())
        } else {
            Err("expected a comma or a new line after the value; put text with spaces in quotes")
        }
    }

    pub(super) fn is_at_quote(&self) -> bool {
        self.rest.starts_with(['"', '\''])
    }

    /// A key or an included path: quoted without escapes, or up to white space or one of `ends`.
    pub(super) fn word(&mut self, ends: &str) -> Syntax<&'a str> {
        self.only_utf8(|cursor| cursor.any_word(ends))
    }

    pub(super) fn scalar(&mut self) -> Syntax<Scalar> {
        self.only_utf8(Self::any_scalar)
    }

    fn only_utf8<T>(&mut self, read: impl FnOnce(&mut Self) -> Syntax<T>) -> Syntax<T> {
        let before = self.rest;
        let value = read(self)?;
        let taken = &before[..before.len() - self.rest.len()];
        if taken.contains(NOT_UTF8) { Err("this line is not UTF-8; save the file as UTF-8") } else { Ok(value) }
    }

    fn any_word(&mut self, ends: &str) -> Syntax<&'a str> {
        if !self.is_at_quote() {
            let word = self.take_until(|c| c.is_whitespace() || ends.contains(c));
            return if word.is_empty() { Err("expected a name") } else { Ok(word) };
        }
        let quote = self.take(1);
        let word = self.take(self.rest.find(quote).ok_or(UNCLOSED)?);
        self.take(1);
        Ok(word)
    }

    fn any_scalar(&mut self) -> Syntax<Scalar> {
        let text = if self.rest.starts_with('\'') {
            self.word("")?.to_owned()
        } else if self.eat("\"") {
            let (text, length) = unescape(self.rest, b"\"")?;
            if length == self.rest.len() {
                return Err(UNCLOSED);
            }
            self.take(length + 1);
            text
        } else if self.eat("(") {
            let is_alone = |at: &usize| matches!(self.rest.as_bytes().get(at + 2), None | Some(b'\n' | b'\r'));
            let end = self.rest.match_indices("\n)").map(|(at, _)| at).find(is_alone);
            let text = self.take(1 + end.ok_or("a block string must end with ) on a line of its own")?);
            self.take(1);
            text.to_owned()
        } else {
            return self.unquoted();
        };
        Ok(Scalar::Value(Value::Text(text)))
    }

    fn unquoted(&mut self) -> Syntax<Scalar> {
        // A comment may touch an IP address, a fraction or a negative number. In any other word, # is a character.
        let numeric = self.rest.split(|c: char| !c.is_ascii_digit() && !".:-".contains(c)).next().unwrap_or_default();
        let is_number = match numeric.split_once('.') {
            Some((whole, rest)) => whole.parse::<i64>().is_ok() && !rest.is_empty(),
            None => numeric.parse().is_ok_and(i64::is_negative),
        };
        let touches_comment = is_number && Cursor::new(&self.rest[numeric.len()..]).is_at_comment();
        let (text, length) = unescape(if touches_comment { numeric } else { self.rest }, b" \t\r\n;,]}'")?;
        let raw = self.take(length);
        if raw.is_empty() {
            return Err("expected a value");
        }
        if self.eat("'") || raw != text || raw.starts_with("$2a$") {
            return Ok(Scalar::Value(Value::Text(text)));
        }
        if let Some(name) = raw.strip_prefix('$') {
            return Ok(Scalar::Variable(name.to_owned()));
        }
        Ok(Scalar::Value(match raw.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" => Value::Bool(true),
            "false" | "no" | "off" => Value::Bool(false),
            lower => number(lower)?.unwrap_or(Value::Text(text)),
        }))
    }
}

/// The text before the first unescaped one of `ends`, and how many bytes it takes.
fn unescape(text: &str, ends: &[u8]) -> Syntax<(String, usize)> {
    let (mut out, mut rest) = (Vec::new(), text.as_bytes());
    let hex = |digit: &u8| char::from(*digit).to_digit(16).ok_or("\\x takes two hexadecimal digits");
    loop {
        let (byte, length) = match rest {
            [b'\\', b'x', high, low, ..] => ((hex(high)? * 16 + hex(low)?) as u8, 4),
            [b'\\', b't', ..] => (b'\t', 2),
            [b'\\', b'n', ..] => (b'\n', 2),
            [b'\\', b'r', ..] => (b'\r', 2),
            [b'\\', byte @ (b'"' | b'\\'), ..] => (*byte, 2),
            [b'\\', ..] => return Err("unknown escape; double the backslash, or use single quotes"),
            [byte, ..] if !ends.contains(byte) => (*byte, 1),
            _ => break,
        };
        out.push(byte);
        rest = &rest[length..];
    }
    Ok((String::from_utf8(out).map_err(|_| "the \\x escapes are not UTF-8")?, text.len() - rest.len()))
}

/// `1k` is 1000; `1kb`, `1ki` and `1kib` are 1024.
fn number(word: &str) -> Syntax<Option<Value>> {
    let unsigned = word.strip_prefix('-').unwrap_or(word);
    let unit = unsigned.trim_start_matches(|c: char| c.is_ascii_digit());
    if unit.len() == unsigned.len() {
        return Ok(None);
    }
    let (prefix, base) = match unit.as_bytes() {
        [b'.', fraction @ ..] if fraction.iter().all(u8::is_ascii_digit) => {
            return Ok(word.parse().ok().map(Value::Float));
        }
        [] => (&b'k', 1_i64),
        [prefix] => (prefix, 1000),
        [prefix, b'b' | b'i'] | [prefix, b'i', b'b'] => (prefix, 1024),
        _ => return Ok(None),
    };
    let Some((power, _)) = (1..).zip(b"kmgtpe").find(|(_, known)| *known == prefix) else { return Ok(None) };
    let count = word[..word.len() - unit.len()].parse::<i64>().ok().and_then(|n| n.checked_mul(base.pow(power)));
    count.map(|n| Some(Value::Integer(n))).ok_or("the number is too large")
}
