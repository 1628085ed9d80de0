//! JSON as Go's `encoding/json` reads and writes it. External input is parsed here and nowhere else: an array in place
//! of an object is an error, at every level. Field names match in any case, and an error in a value names its field.

mod any_case;
mod objects;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use objects::Unknown;

/// Why a body was not understood, worded as Go words it where the case is common.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct JsonError(String);

/// Parses a whole body. Unknown fields are up to the type.
///
/// # Errors
/// [`JsonError`] with a text fit for `invalid JSON: …`.
pub fn from_slice<T: DeserializeOwned>(body: &[u8]) -> Result<T, JsonError> {
    parse(body, Unknown::Ignored)
}

/// Parses a whole body. Unknown fields are an error that names them, at every level.
///
/// # Errors
/// [`JsonError`].
pub fn from_slice_strict<T: DeserializeOwned>(body: &[u8]) -> Result<T, JsonError> {
    parse(body, Unknown::Refused)
}

/// Takes a type out of JSON that was parsed before. Unknown fields are up to the type.
///
/// # Errors
/// [`JsonError`].
pub fn from_value<T: DeserializeOwned>(value: serde_json::Value) -> Result<T, JsonError> {
    read_with_path(value, Unknown::Ignored)
}

fn parse<T: DeserializeOwned>(body: &[u8], unknown: Unknown) -> Result<T, JsonError> {
    let mut json = serde_json::Deserializer::from_slice(body);
    match objects::read(&mut json, unknown).and_then(|value| json.end().map(|()| value)) {
        Ok(value) => Ok(value),
        // Tracking the path allocates for every key, so only a body that has failed pays for it.
        Err(error) if error.is_data() => read_with_path(&mut serde_json::Deserializer::from_slice(body), unknown),
        Err(error) => Err(JsonError(describe(&error))),
    }
}

fn read_with_path<'de, T: Deserialize<'de>>(
    from: impl Deserializer<'de, Error = serde_json::Error>,
    unknown: Unknown,
) -> Result<T, JsonError> {
    let mut track = serde_path_to_error::Track::new();
    let read = objects::read(serde_path_to_error::Deserializer::new(from, &mut track), unknown);
    read.map_err(|error| {
        let (path, text) = (track.path(), describe(&error));
        // Unknown fields and enum values keep nats-server's exact text.
        let is_fixed =
            ["json: unknown field", "unknown ", "can not unmarshal"].iter().any(|start| text.starts_with(start))
                && !text.starts_with("unknown variant");
        if is_fixed || path.iter().len() == 0 {
            return JsonError(text);
        }
        // The path may contain a client's map key, so it is escaped.
        JsonError(format!("field {:?}: {text}", path.to_string()))
    })
}

fn describe(error: &serde_json::Error) -> String {
    if error.is_eof() {
        return "unexpected EOF".to_owned();
    }
    let text = error.to_string();
    // Removes the line and column that serde appends.
    let text = text.rsplit_once(" at line ").map_or(text.as_str(), |(text, _)| text);
    // serde: unknown field `bogus`, expected one of …; Go: json: unknown field "bogus".
    match text.strip_prefix("unknown field `").and_then(|rest| rest.split_once('`')) {
        Some((field, _)) => format!("json: unknown field \"{field}\""),
        // Rust type names mean nothing to the client.
        None => match text.rsplit_once(", expected ") {
            Some((found, "i64")) => format!("{found}, expected a 64-bit integer"),
            Some((found, "u64")) => format!("{found}, expected an unsigned 64-bit integer"),
            Some((found, wanted)) if wanted.starts_with("struct ") => format!("{found}, expected an object"),
            _ => text.to_owned(),
        },
    }
}

/// Serializes a type of this crate. They have string keys and no fallible parts, so this cannot fail.
pub fn to_string<T: Serialize + ?Sized>(value: &T) -> String {
    serde_json::to_string(value).expect("types of this crate have string keys and infallible fields")
}

/// For `#[serde(deserialize_with)]`: `null` means the field's type default, as in Go.
///
/// # Errors
/// The deserializer's.
pub fn nullable<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Ok(Option::<T>::deserialize(deserializer)?.unwrap_or_default())
}

/// For `skip_serializing_if`: Go's `omitempty` on numbers and booleans.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Whether a request body carries nothing: not JSON-shaped at all (as nats-server sees it) or an empty object.
pub fn is_empty_request(body: &[u8]) -> bool {
    let body = body.trim_ascii();
    match body.first() {
        Some(b'{') => body
            .strip_prefix(b"{")
            .and_then(|rest| rest.strip_suffix(b"}"))
            .is_some_and(|inside| inside.trim_ascii().is_empty()),
        Some(b'[') => false,
        _ => true,
    }
}

/// Bytes as standard base64 text.
pub(crate) mod base64_bytes {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use serde::{Deserialize, Deserializer, Serializer, de::Error as _};

    pub(crate) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(bytes))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        let text = String::deserialize(deserializer)?;
        STANDARD.decode(text).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ack::{AckKind, parse_kind};
    use crate::api::consumer::CreateConsumerRequest;
    use crate::api::message::parse_msg_get;
    use crate::api::stream_config::{StreamConfig, StreamConfigRequest};
    use crate::pull::PullRequest;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct Body {
        #[serde(deserialize_with = "nullable")]
        count: i64,
    }

    #[test]
    fn errors_read_like_those_of_go() {
        let error = |body: &str| from_slice::<Body>(body.as_bytes()).unwrap_err().to_string();
        assert_eq!(error(r#"{"bogus":1}"#), "json: unknown field \"bogus\"");
        assert_eq!(error(r#"{"count":1"#), "unexpected EOF");
        assert!(!error(r#"{"count":"x"}"#).is_empty());
        assert_eq!(from_slice::<Body>(br#"{"count":null}"#), Ok(Body { count: 0 }));
    }

    #[test]
    fn a_body_must_be_exactly_one_object() {
        for bad in ["[]", "[1]", "[null]", "\"x\"", "5", "{}x", "{}{}", ""] {
            assert!(from_slice::<Body>(bad.as_bytes()).is_err(), "{bad}");
            assert!(from_slice_strict::<Body>(bad.as_bytes()).is_err(), "{bad}");
        }
        let error = from_value::<Body>(serde_json::json!([1])).unwrap_err();
        assert_eq!(error.to_string(), "invalid type: sequence, expected an object");
        assert_eq!(from_value::<Body>(serde_json::json!({"count": 1})), Ok(Body { count: 1 }));
        assert_eq!(from_slice_strict::<Body>(br#" {"count":1} "#), Ok(Body { count: 1 }));
    }

    #[test]
    fn field_names_match_in_any_case_and_map_keys_keep_theirs() {
        let pull = PullRequest::parse(br#"{"Batch":2,"No_W\u0041it":true}"#).unwrap();
        assert_eq!((pull.batch, pull.no_wait), (2, true));
        assert_eq!(parse_kind(br#"-NAK {"Delay":7}"#), AckKind::Nak { delay_ns: Some(7) });
        assert_eq!(parse_msg_get(br#"{"SEQ":3}"#).unwrap(), parse_msg_get(br#"{"seq":3}"#).unwrap());
        let body = br#"{"CONFIG":{"Name":"C","MetaData":{"Name":"1","name":"2"}}}"#;
        let config = CreateConsumerRequest::parse(body).unwrap().config;
        assert_eq!(config.name, "C");
        assert_eq!(config.metadata.keys().collect::<Vec<_>>(), ["Name", "name"]);
        assert_eq!(from_slice::<Body>(br#"{"Bogus":1}"#).unwrap_err().to_string(), "json: unknown field \"Bogus\"");
    }

    #[test]
    fn type_errors_name_the_field_at_any_depth() {
        for (body, path) in [
            (r#"{"max_age":"1h"}"#, "max_age"),
            (r#"{"max_msgs":1.5}"#, "max_msgs"),
            (r#"{"retention":1}"#, "retention"),
            (r#"{"first_seq":-1}"#, "first_seq"),
            (r#"{"placement":[]}"#, "placement"),
            (r#"{"placement":{"tags":["a",1]}}"#, "placement.tags[1]"),
            (r#"{"metadata":{"a\r\n":1}}"#, r"metadata.a\r\n"),
        ] {
            for error in [
                StreamConfigRequest::parse(body.as_bytes()).unwrap_err().description.to_string(),
                from_slice_strict::<StreamConfig>(body.as_bytes()).unwrap_err().to_string(),
                from_value::<StreamConfig>(serde_json::from_str(body).unwrap()).unwrap_err().to_string(),
            ] {
                assert!(error.contains(&format!("field \"{path}\": invalid ")), "{error}");
            }
        }
        let time = CreateConsumerRequest::parse(br#"{"config":{"opt_start_time":"soon"}}"#).unwrap_err();
        assert!(time.description.contains("config.opt_start_time"), "{time:?}");
        assert_eq!(
            PullRequest::parse(br#"{"expires":"1s"}"#).unwrap_err().text,
            r#"Bad Request - field "expires": invalid type: string "1s", expected a 64-bit integer"#
        );
    }

    #[test]
    fn empty_requests() {
        for empty in ["", "x", "{}", " { } ", "5"] {
            assert!(is_empty_request(empty.as_bytes()), "{empty}");
        }
        for full in ["{\"a\":1}", "[]", "{", "{\"bogus\""] {
            assert!(!is_empty_request(full.as_bytes()), "{full}");
        }
    }
}
