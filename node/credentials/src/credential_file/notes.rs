//! Recognizes what a terminal or a password manager adds to a copied credential: prompts, dates and addresses.

use std::net::{IpAddr, SocketAddr};

/// The user's name, which may be empty, if the line is a shell's prompt with or without a command.
pub(super) fn prompt_user(line: &str) -> Option<&str> {
    let line = line.strip_prefix('(').and_then(|rest| rest.split_once(") ")).map_or(line, |(_, prompt)| prompt);
    if line.starts_with(['➜', '❯', '›', 'λ']) && line.chars().nth(1).is_none_or(char::is_whitespace) {
        return Some("");
    }
    let (prompt, command) = line.split_once(['#', '$', '%', '>'])?;
    if let [b'A'..=b'Z', b':', b'\\', ..] = prompt.strip_prefix("PS ").unwrap_or(prompt).as_bytes() {
        return line[prompt.len()..].starts_with('>').then_some("");
    }
    if !command.is_empty() && !command.starts_with(' ') {
        return None;
    }
    let (who, place) = prompt.trim_start_matches('[').split_once([':', ' ']).unwrap_or((prompt, ""));
    let is_directory = place.starts_with(['~', '/']) || prompt.ends_with([']', ' ']);
    match who.split_once('@') {
        Some((user, host)) => (is_host(user) && is_host(host) && is_directory).then_some(user),
        None => ["bash-", "sh-", "PS /"].iter().any(|shell| prompt.starts_with(shell)).then_some(prompt),
    }
}

pub(super) fn date_or_address(line: &str) -> Option<&'static str> {
    let is_scheme = |text: &str| text.len() > 1 && text.bytes().all(|byte| byte.is_ascii_lowercase());
    let is_mailbox = |(user, host): (&str, &str)| is_host(&user.replace('+', "")) && is_domain(host);
    Some(match line {
        _ if is_date(line) => "a date",
        _ if line.split_once("://").is_some_and(|(scheme, _)| is_scheme(scheme)) => "a URL",
        _ if line.split_once('@').is_some_and(is_mailbox) && !line.contains(char::is_uppercase) => "an email address",
        _ if line.parse::<IpAddr>().is_ok() || line.parse::<SocketAddr>().is_ok() => "an IP address",
        _ => return None,
    })
}

fn is_host(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
}

fn is_domain(text: &str) -> bool {
    let is_top_level = |label: &str| label.len() > 1 && label.bytes().all(|byte| byte.is_ascii_alphabetic());
    text.rsplit_once('.').is_some_and(|(host, last)| is_host(host) && is_top_level(last))
}

/// A numeric date with the year first or last. A time may follow.
fn is_date(line: &str) -> bool {
    let (date, time) = line.split_once(['T', ' ']).unwrap_or((line, ""));
    let is_time = time.chars().all(|c| c.is_ascii_digit() || ":.+- ZUTCAPM".contains(c));
    let digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit()).then_some(part.len());
    let lengths: Option<Vec<usize>> = date.split(['-', '/', '.']).map(digits).collect();
    is_time && matches!(lengths.as_deref(), Some([4, 1..=2, 1..=2] | [1..=2, 1..=2, 4]))
}
