//! Validates the content of a TLS or auth Secret with the node's own parsers, before any pod is restarted with it.
//! Of a remotes file only the syntax is checked, because its parser opens the files that it names.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use thiserror::Error;

use headwater_admin_client::{auth_file, credential_file, tls_files, toml_errors};

/// The key that a node would reject, and why. No content is quoted.
#[derive(Debug, Error)]
#[error("{key}: {why}")]
pub(crate) struct Rejected<'a> {
    key: &'a str,
    why: String,
}

/// Checks the Secret that `field` of the spec names. `keys` are in the order that the parser takes them.
///
/// # Errors
/// If a node would reject it.
pub(crate) fn validate<'a>(
    field: &'a str,
    keys: &[&'a str],
    data: &BTreeMap<String, ByteString>,
) -> Result<(), Rejected<'a>> {
    let mut texts = Vec::new();
    for &key in keys {
        let bytes = data.get(key).map(|bytes| bytes.0.as_slice()).unwrap_or_default();
        texts.push(credential_file::decode(bytes).map_err(|why| Rejected { key, why: why.to_string() })?);
    }
    let parsed = match field {
        "tls" | "websocket.tls" => tls_files::server_config(&texts).map(|_| ()),
        "remotes" => {
            let text = texts.concat();
            let describe = |error| (0, format!("is not TOML: {}", toml_errors::describe(&error, &text)));
            text.parse::<toml::Table>().map(drop).map_err(describe)
        }
        _ => auth_file::parse(&texts.concat()).map(|_| ()).map_err(|why| (0, why.to_string())),
    };
    parsed.map_err(|(file, why)| Rejected { key: keys.get(file).copied().unwrap_or(field), why })
}
