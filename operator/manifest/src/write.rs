//! YAML for kubectl, which reads YAML 1.1. `serde_yaml` writes 1.2, and has no option to quote a string.

use headwater_admin::table::is_invisible;
use serde_yaml::{Error, Value};

/// One document, in which kubectl reads every string as that string. Invisible characters are escaped, so that
/// printing the document safely does not change it.
///
/// # Errors
/// If YAML cannot represent the value.
pub fn to_yaml(object: &Value) -> Result<String, Error> {
    let plain = serde_yaml::to_string(object)?;
    let mut marker = "QUOTE".to_owned();
    while plain.contains(&marker) {
        marker.push('X');
    }
    let text = serde_yaml::to_string(&marked(object, &marker))?;
    Ok(text.replace(&format!("\\x01{marker}"), "\\U").replace(&marker, "'"))
}

/// Also covers what other YAML 1.1 readers resolve: dates, base 60 and integers of any size.
fn needs_quotes(text: &str) -> bool {
    let is_hex = text.starts_with("0x") || text.starts_with("0X");
    let is_numeric = |c: char| c.is_ascii_digit() || "_:+-.TZxXoObB".contains(c) || is_hex && c.is_ascii_hexdigit();
    crate::scalar::resolve(text).is_some()
        || matches!(text, "<<" | "=")
        || text.starts_with(|c: char| c.is_ascii_digit()) && text.chars().all(is_numeric)
}

fn marked(value: &Value, marker: &str) -> Value {
    match value {
        Value::String(text) if needs_quotes(text) => Value::String(format!("{marker}{text}{marker}")),
        Value::String(text) => {
            // `serde_yaml` escapes only control characters. U+0001 makes it use double quotes, in which `\U` works.
            let mark = |c: char| match is_invisible(c) && !c.is_control() {
                true => format!("\u{1}{marker}{:08X}", u32::from(c)),
                false => c.to_string(),
            };
            Value::String(text.chars().map(mark).collect())
        }
        Value::Sequence(items) => Value::Sequence(items.iter().map(|item| marked(item, marker)).collect()),
        Value::Mapping(fields) => {
            Value::Mapping(fields.iter().map(|(key, field)| (marked(key, marker), marked(field, marker))).collect())
        }
        other => other.clone(),
    }
}
