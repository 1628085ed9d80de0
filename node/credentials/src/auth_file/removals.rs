//! Applies the removals of an edit whose other changes cannot be applied.
//!
//! Nothing else of such an edit is safe to apply: a misspelled key can turn a restricted user into an unrestricted one.

use std::collections::HashSet;

use toml::{Table, Value};

/// Keys whose values are not the name of a login. Any other key might be a misspelled `user`.
const OTHER_KEYS: [&str; 4] = ["account", "password", "no_auth_user", "connection_types"];

/// What an edit leaves of an auth file. It has no `Debug`, to keep passwords out of logs.
#[non_exhaustive]
pub struct Remainder {
    /// The file without the removed logins.
    pub text: String,
    /// Whether a login is left. Without one, `text` is not a valid auth file.
    pub has_logins: bool,
}

/// Removes the logins that are not `listed` by name, nkey or token. `None` if all are.
pub fn retain_listed(loaded: &str, listed: &HashSet<String>) -> Option<Remainder> {
    let mut file: Table = loaded.parse().ok()?;
    let is_listed = |login: &Value| login.as_str().is_some_and(|login| listed.contains(login));
    let mut users = file.remove("users").and_then(|users| users.as_array().cloned()).unwrap_or_default();
    let before = users.len() + usize::from(file.contains_key("token"));
    users.retain(|user| user.get("user").or_else(|| user.get("nkey")).is_some_and(is_listed));
    file.retain(|key, value| !matches!(key, "token" | "no_auth_user") || is_listed(value));
    let left = users.len() + usize::from(file.contains_key("token"));
    if !users.is_empty() {
        file.insert("users".to_owned(), users.into());
    }
    (left < before).then(|| Remainder { text: file.to_string(), has_logins: left > 0 })
}

/// Removes the logins that the `rejected` version of the file no longer has.
///
/// `None` if there are none, or if that version cannot be taken for an edit of the `loaded` one: it is blank, is not
/// TOML, or has only other logins.
pub fn apply_removals(loaded: &str, rejected: &str) -> Option<Remainder> {
    let file: Table = rejected.parse().ok().filter(|_| !rejected.trim().is_empty())?;
    let mut listed = HashSet::new();
    collect(&file, &mut listed);
    let is_emptied = toml::from_str::<super::File>(rejected).is_ok_and(|it| it.token.is_none() && it.users.is_empty());
    retain_listed(loaded, &listed).filter(|remainder| remainder.has_logins || is_emptied)
}

/// The TOML parser limits the depth.
fn collect(table: &Table, listed: &mut HashSet<String>) {
    for (key, value) in table.iter().filter(|(key, _)| !OTHER_KEYS.contains(&key.as_str())) {
        for item in value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice) {
            match item {
                Value::Table(inner) => collect(inner, listed),
                Value::String(_) if key == "allow" || key == "deny" => {}
                other => listed.extend(other.as_str().map(str::to_owned)),
            }
        }
    }
}
