//! Merges the configuration file with the flags.

use std::path::{Path, PathBuf};

use headwater_credentials::{credential_file, toml_errors};
use headwater_nats_config::mark_invalid_utf8;

use super::args::{LISTS, NUMBERS, SWITCHES};
use super::validate::validate;
use super::{NodeArgs, NodeConfig};

pub(super) const DEFAULT_NAME: &str = "n1";
const DEFAULT_STORE: &str = "headwater-data";

/// Reads the file, if one is named, and lets the flags override it. `Err` lists every problem.
pub fn load(args: NodeArgs) -> Result<NodeConfig, Vec<String>> {
    let File { settings, mut problems, unreadable } = args.config.as_deref().map(from_file).unwrap_or_default();
    let mut args = overlay(args, settings);
    expand_homes(&mut args, &mut problems);
    // A member that has lost part of its settings must not start a cluster of its own.
    let is_member = args
        .fields()
        .into_iter()
        .any(|(key, value)| value.is_some() && (key == "peers" || key.starts_with("cluster-")));
    if !is_member {
        args.name.get_or_insert_with(|| DEFAULT_NAME.to_owned());
        // A service must not depend on its working directory by accident.
        if args.config.is_none() {
            args.store_dir.get_or_insert_with(|| DEFAULT_STORE.to_owned());
        }
    }
    if args.websocket_no_auth_user.is_some() && args.auth_file.is_none() {
        problems.push("--auth-file: missing; --websocket-no-auth-user needs it".to_owned());
    }
    match validate(args) {
        Ok(config) if problems.is_empty() => Ok(config),
        Ok(_) => Err(problems),
        Err(others) => {
            // A setting that the file has but that cannot be read is already reported, and is not also "missing".
            let is_reported = |problem: &String| {
                let flag = problem.split([' ', ':']).next().unwrap_or_default();
                unreadable.all_missing && problem.contains(": missing")
                    || unreadable.keys.iter().any(|key| flag == format!("--{key}"))
            };
            problems.extend(others.into_iter().filter(|problem| !is_reported(problem)));
            Err(problems)
        }
    }
}

/// The result of reading a settings file.
#[derive(Default)]
struct File {
    settings: NodeArgs,
    problems: Vec<String>,
    unreadable: Unreadable,
}

/// The parts of a settings file that cannot be used.
#[derive(Default)]
struct Unreadable {
    keys: Vec<String>,
    /// The whole file is unreadable.
    all_missing: bool,
}

fn from_file(path: &Path) -> File {
    let mut file = File::default();
    let shown = path.display();
    let table = match read_table(path) {
        Ok(table) => table,
        Err(why) => {
            file.problems.push(format!("--config {shown}: {why}"));
            file.unreadable.all_missing = true;
            return file;
        }
    };
    for (key, value) in table {
        let mut fields = file.settings.fields();
        let known = fields.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ");
        let Some((name, field)) = fields.iter_mut().find(|(name, _)| *name == key) else {
            file.problems.push(format!("--config {shown}: {}: unknown key; there are {known}", key.escape_debug()));
            continue;
        };
        match value {
            toml::Value::String(text) => **field = Some(text),
            // `validate` checks the number, together with the other settings.
            toml::Value::Integer(number) if NUMBERS.contains(name) => **field = Some(number.to_string()),
            toml::Value::Boolean(is_on) if SWITCHES.contains(name) => **field = Some(is_on.to_string()),
            toml::Value::Array(items) if LISTS.contains(name) && items.iter().all(toml::Value::is_str) => {
                **field = Some(items.iter().filter_map(toml::Value::as_str).collect::<Vec<_>>().join(","));
            }
            other => {
                let kind = if NUMBERS.contains(name) { "a number" } else { "text in quotes" };
                file.problems.push(format!("--config {shown}: {key}: must be {kind}, not {}", other.type_str()));
                file.unreadable.keys.push(key);
            }
        }
    }
    file
}

fn advice(text: &str) -> &'static str {
    let keys = ["port", "listen", "server_name", "jetstream", "cluster", "authorization", "accounts", "tls"];
    let is_nats = |line: &str| line.split_once([':', '{']).is_some_and(|(key, _)| keys.contains(&key.trim()));
    if text.lines().any(is_nats) {
        "; this is nats-server's format, not TOML: run `headwater -c FILE`, without `node`"
    } else {
        ""
    }
}

/// Why a settings file cannot be read at all.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error("{0}")]
    Home(&'static str),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Encoding(#[from] credential_file::Error),
    #[error("{why}{advice}")]
    Syntax { why: String, advice: &'static str },
}

fn read_table(path: &Path) -> Result<toml::Table, ReadError> {
    let text = credential_file::decode(&read_bytes(&expand_home(path.to_owned()).map_err(ReadError::Home)?)?)?;
    text.parse().map_err(|e| ReadError::Syntax { why: toml_errors::describe(&e, &text), advice: advice(&text) })
}

fn read_bytes(path: &Path) -> std::io::Result<Vec<u8>> {
    std::fs::File::open(path).and_then(credential_file::read_limited)
}

/// Reads a file in nats-server's format, whose comments may be in any encoding that extends ASCII.
pub(super) fn read_nats_text(path: &Path) -> Result<String, ReadError> {
    let bytes = read_bytes(path)?;
    Ok(credential_file::decode(&bytes).or_else(|error| match error {
        credential_file::Error::NotUtf8(_) => credential_file::decode(mark_invalid_utf8(&bytes).as_bytes()),
        other => Err(other),
    })?)
}

/// Replaces a leading `~`. No shell does that in a file, in a variable or after `=`.
///
/// # Errors
/// If it names another user, or there is no home directory.
pub fn expand_home(path: PathBuf) -> Result<PathBuf, &'static str> {
    // Release 0.1.0 (level 2) took the path literally, and may have left a store there.
    if !path.as_os_str().as_encoded_bytes().starts_with(b"~") || path.exists() {
        return Ok(path);
    }
    match (std::env::home_dir(), path.strip_prefix("~")) {
        (Some(home), Ok(rest)) => Ok(home.join(rest)),
        _ => Err("cannot expand ~; give the full path"),
    }
}

pub(super) fn expand_homes(args: &mut NodeArgs, problems: &mut Vec<String>) {
    for (key, field) in args.fields().into_iter().filter(|(key, _)| key.ends_with("-dir") || key.ends_with("-file")) {
        let Some(path) = field else { continue };
        match expand_home(path.as_str().into()) {
            Ok(expanded) => *path = expanded.display().to_string(),
            Err(why) => problems.push(format!("--{key} {path:?}: {why}")),
        }
    }
}

fn overlay(mut top: NodeArgs, mut base: NodeArgs) -> NodeArgs {
    for ((_, top), (_, base)) in top.fields().into_iter().zip(base.fields()) {
        if top.is_none() {
            *top = base.take();
        }
    }
    top
}
