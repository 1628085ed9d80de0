//! JSON input. YAML 1.1 lacks its surrogate escapes, its free use of tabs, and concatenated values as `jq` prints them.

use serde::de::IgnoredAny;
use serde_json::Deserializer;

/// One YAML text per JSON value, with the same line breaks. `None` if `text` is not JSON.
pub(crate) fn as_yaml(text: &str) -> Option<Vec<String>> {
    let mut values = Deserializer::from_str(text).into_iter::<IgnoredAny>();
    let (mut parts, mut start) = (Vec::new(), 0);
    while let Some(value) = values.next() {
        value.ok()?;
        parts.push(respell(&text[start..values.byte_offset()])?);
        start = values.byte_offset();
    }
    Some(parts)
}

fn respell(mut json: &str) -> Option<String> {
    let mut yaml = String::new();
    while let Some(quote) = json.find('"') {
        yaml += &json[..=quote];
        let mut strings = Deserializer::from_str(&json[quote..]).into_iter::<String>();
        for c in strings.next()?.ok()?.chars() {
            if c.is_control() || matches!(c, '"' | '\\' | '\u{2028}' | '\u{2029}') {
                yaml += &format!("\\u{:04x}", u32::from(c));
            } else {
                yaml.push(c);
            }
        }
        yaml.push('"');
        json = &json[quote + strings.byte_offset()..];
    }
    Some((yaml + json).replace('\t', " "))
}
