//! YAML for kubectl, which reads YAML 1.1. `serde_yaml` writes 1.2, and has no option to quote a string.

use serde_yaml::{Error, Value};

/// Booleans in YAML 1.1 only.
const BOOLEANS: [&str; 6] = ["y", "n", "yes", "no", "on", "off"];

pub(super) fn to_string(object: &Value) -> Result<String, Error> {
    let plain = serde_yaml::to_string(object)?;
    let mut marker = "QUOTE".to_owned();
    while plain.contains(&marker) {
        marker.push('X');
    }
    Ok(serde_yaml::to_string(&marked(object, &marker))?.replace(&marker, "'"))
}

fn marked(value: &Value, marker: &str) -> Value {
    match value {
        Value::String(text) if BOOLEANS.iter().any(|word| text.eq_ignore_ascii_case(word)) => {
            Value::String(format!("{marker}{text}{marker}"))
        }
        Value::Sequence(items) => Value::Sequence(items.iter().map(|item| marked(item, marker)).collect()),
        Value::Mapping(fields) => {
            Value::Mapping(fields.iter().map(|(key, field)| (marked(key, marker), marked(field, marker))).collect())
        }
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn strings_that_kubectl_would_read_as_booleans_stay_quoted() {
        let text = "'on': 'Yes'\nlist:\n- 'n'\n- QUOTE\n- true\n";
        assert_eq!(super::to_string(&serde_yaml::from_str(text).unwrap()).unwrap(), text);
    }
}
