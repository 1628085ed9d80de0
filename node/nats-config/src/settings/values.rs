//! Reads an entry's value as the type that its key takes.

use headwater_protocol::duration;

use crate::Report;
use crate::syntax::{Entry, Value};

/// A result whose error says what to write instead. The error never quotes the value.
pub(super) type Checked<T = ()> = Result<T, &'static str>;

impl Entry {
    pub(super) fn text(&self) -> Checked<&str> {
        if let Value::Text(text) = &self.value { Ok(text) } else { Err("use text, in quotes") }
    }

    pub(super) fn switch(&self) -> Checked<bool> {
        if let Value::Bool(is_on) = self.value { Ok(is_on) } else { Err("use true or false") }
    }

    pub(super) fn integer(&self) -> Checked<i64> {
        if let Value::Integer(number) = self.value { Ok(number) } else { Err("use a whole number, without quotes") }
    }

    pub(super) fn map(&self) -> Checked<&[Entry]> {
        if let Value::Map(entries) = &self.value { Ok(entries) } else { Err("use a block in { }") }
    }

    pub(super) fn list(&self) -> Checked<&[Entry]> {
        if let Value::List(items) = &self.value { Ok(items) } else { Err("use a list in [ ]") }
    }

    /// One text, or a list of them.
    pub(super) fn texts(&self) -> Checked<Vec<&str>> {
        self.list().unwrap_or(std::slice::from_ref(self)).iter().map(Self::text).collect()
    }

    /// The short forms of a `jetstream` block.
    pub(super) fn is_enabled(&self) -> Checked<bool> {
        match self.text().map(str::to_ascii_lowercase).as_deref() {
            Ok("enabled" | "enable") => Ok(true),
            Ok("disabled" | "disable") => Ok(false),
            _ => self.switch().map_err(|_| "use enabled, disabled or a block in { }"),
        }
    }

    /// Bytes. In quotes, `"1G"` is binary.
    pub(super) fn store_size(&self) -> Checked<i64> {
        let quoted = || i64::try_from(headwater_protocol::size::parse(&format!("{}i", self.text().ok()?))?).ok();
        self.integer().ok().or_else(quoted).ok_or("use a size like 10GB, without quotes")
    }

    /// Whether a time is zero, which stands for the default.
    pub(super) fn is_zero(&self) -> bool {
        matches!(self.value, Value::Integer(0)) || self.text().ok().and_then(duration::parse_unsigned) == Some(0)
    }

    /// A Go duration or a number of seconds. An unquoted `2m` is two million, which the upper bound catches.
    pub(super) fn milliseconds(&self) -> Checked<u64> {
        let ms = match &self.value {
            Value::Text(text) => duration::parse_unsigned(text).map(|ns| ns / 1_000_000),
            Value::Integer(seconds) => u64::try_from(seconds.saturating_mul(1000)).ok(),
            Value::Float(seconds) => Some((seconds * 1000.0).round() as u64),
            _ => None,
        };
        ms.filter(|ms| (1..=86_400_000).contains(ms)).ok_or("use a time from 1ms to 24h, in quotes, like \"2m\"")
    }

    /// It may have a port. Later errors quote it, so a URL with a password must not pass.
    pub(super) fn host(&self) -> Checked<&str> {
        self.text().ok().filter(|text| is_host(text)).ok_or("use a host name or an address, not a URL")
    }

    pub(super) fn port(&self) -> Checked<i64> {
        check_port(self.integer().ok())
    }

    /// `HOST:PORT`, `:PORT` or a number.
    pub(super) fn listen(&self) -> Checked<(&str, i64)> {
        self.text().map_or_else(|_| Ok(("", self.port()?)), host_and_port)
    }
}

pub(super) fn is_bcrypt(password: &str) -> bool {
    ["$2a$", "$2b$", "$2x$", "$2y$"].iter().any(|start| password.starts_with(start))
}

fn is_host(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]%".contains(&byte))
}

fn check_port(port: Option<i64>) -> Checked<i64> {
    port.filter(|port| (-1..=65535).contains(port))
        .ok_or("use a port up to 65535, or -1 for a free one, without quotes")
}

pub(super) fn host_and_port(text: &str) -> Checked<(&str, i64)> {
    let (host, port) = text.rsplit_once(':').filter(|(host, _)| is_host(host)).ok_or("use HOST:PORT")?;
    Ok((host, check_port(port.parse().ok())?))
}

/// Visits entries with their keys in lower case, and reports each that fails.
pub(super) fn each<'a>(
    entries: &'a [Entry],
    report: &mut Report,
    mut visit: impl FnMut(&str, &'a Entry, &mut Report) -> Checked,
) {
    for entry in entries.iter().filter(|entry| !matches!(entry.value, Value::Unresolved)) {
        let visited = visit(&entry.key.to_ascii_lowercase(), entry, report);
        report.check(&entry.origin, visited);
    }
}
