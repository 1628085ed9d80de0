//! The types that kubectl gives to scalars: those of YAML 1.1, without dates and base 60.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_yaml::Value;

/// The value of an unquoted scalar, or `None` if it is a string.
pub(crate) fn resolve(text: &str) -> Option<Value> {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Some(Value::Null),
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" | "true" | "True" | "TRUE" => Some(true.into()),
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" | "false" | "False" | "FALSE" => Some(false.into()),
        ".nan" | ".NaN" | ".NAN" => Some(f64::NAN.into()),
        ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" => Some(f64::INFINITY.into()),
        "-.inf" | "-.Inf" | "-.INF" => Some(f64::NEG_INFINITY.into()),
        _ if matches!(text.as_bytes(), [b'0'..=b'9' | b'+' | b'-', ..] | [b'.', b'0'..=b'9', ..]) => {
            let number = text.replace('_', "");
            integer(&number).map(Value::from).or_else(|| float(&number))
        }
        _ => None,
    }
}

fn integer(text: &str) -> Option<i64> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (radix, digits) = match unsigned.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &unsigned[2..]),
        [b'0', b'o' | b'O', ..] => (8, &unsigned[2..]),
        [b'0', b'b' | b'B', ..] => (2, &unsigned[2..]),
        [b'0', ..] => (8, unsigned),
        _ => (10, unsigned),
    };
    let sign = if text.starts_with('-') { '-' } else { '+' };
    i64::from_str_radix(&format!("{sign}{digits}"), radix).ok()
}

/// kubectl sends JSON, in which `1e+09` and `3.0` become integers.
fn float(text: &str) -> Option<Value> {
    let number = text.parse::<f64>().ok().filter(|number| number.is_finite())?;
    Some(number.to_string().parse::<i64>().map_or_else(|_| number.into(), Value::from))
}

/// The value of a scalar with an explicit tag, or `None` if it does not match the tag.
pub(crate) fn tagged(text: &str, tag: &str) -> Option<Value> {
    match tag.strip_prefix("tag:yaml.org,2002:") {
        Some("null") => resolve(text).filter(Value::is_null),
        Some("bool") => resolve(text).filter(Value::is_bool),
        Some("int") => resolve(text).filter(Value::is_i64),
        Some("float") => resolve(text).filter(Value::is_number),
        Some("binary") => {
            let bytes = BASE64_STANDARD.decode(text.split_whitespace().collect::<String>()).ok();
            bytes.and_then(|bytes| String::from_utf8(bytes).ok()).map(Value::from)
        }
        _ => Some(text.into()),
    }
}
