//! Merges the configuration file with the flags.

use std::path::Path;

use super::args::{NUMBERS, SWITCHES};
use super::validate::validate;
use super::{NodeArgs, NodeConfig};

/// Reads the file, if one is named, beneath the flags. `Err` lists every problem.
pub fn load(args: NodeArgs) -> Result<NodeConfig, Vec<String>> {
    let Some(path) = args.config.clone() else { return validate(args) };
    let File { settings, mut problems, bad } = from_file(&path);
    match validate(overlay(args, settings)) {
        Ok(config) if problems.is_empty() => Ok(config),
        Ok(_) => Err(problems),
        Err(others) => {
            // What the file says and cannot be read is told above; it is not missing.
            let told = |problem: &String| {
                let flag = problem.split([' ', ':']).next().unwrap_or_default();
                bad.all_missing && problem.contains(": missing")
                    || bad.keys.iter().any(|key| flag == format!("--{key}"))
            };
            problems.extend(others.into_iter().filter(|problem| !told(problem)));
            Err(problems)
        }
    }
}

/// What a settings file came to.
#[derive(Default)]
struct File {
    settings: NodeArgs,
    problems: Vec<String>,
    bad: Bad,
}

/// What a settings file says in a way that cannot be used.
#[derive(Default)]
struct Bad {
    keys: Vec<String>,
    /// The whole file.
    all_missing: bool,
}

fn from_file(path: &Path) -> File {
    let mut file = File::default();
    let text = read_file(path).map_err(|e| e.to_string());
    let table = text.and_then(|text| text.parse::<toml::Table>().map_err(|e| locate(&e, &text)));
    let shown = path.display();
    let table = match table {
        Ok(table) => table,
        Err(why) => {
            file.problems.push(format!("--config {shown}: {why}"));
            file.bad.all_missing = true;
            return file;
        }
    };
    for (key, value) in table {
        let mut fields = file.settings.fields();
        let known = fields.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ");
        let Some((name, field)) = fields.iter_mut().find(|(name, _)| *name == key) else {
            file.problems.push(format!("--config {shown}: {key}: unknown key; there are {known}"));
            continue;
        };
        match value {
            toml::Value::String(text) => **field = Some(text),
            // What is wrong with the number is told with all the rest.
            toml::Value::Integer(number) if NUMBERS.contains(name) => **field = Some(number.to_string()),
            toml::Value::Boolean(is_on) if SWITCHES.contains(name) => **field = Some(is_on.to_string()),
            other => {
                let kind = if NUMBERS.contains(name) { "a number" } else { "text in quotes" };
                file.problems.push(format!("--config {shown}: {key}: must be {kind}, not {}", other.type_str()));
                file.bad.keys.push(key);
            }
        }
    }
    file
}

/// The parser's own rendering would quote the line, which may hold a secret.
fn locate(error: &toml::de::Error, text: &str) -> String {
    let line = |span: std::ops::Range<usize>| 1 + text.bytes().take(span.start).filter(|byte| *byte == b'\n').count();
    format!("{}{}", error.span().map(|span| format!("line {}: ", line(span))).unwrap_or_default(), error.message())
}

#[expect(clippy::disallowed_methods, reason = "settings are read once at start, not through the store's disk")]
fn read_file(path: &Path) -> std::io::Result<String> {
    std::fs::read_to_string(path)
}

fn overlay(mut top: NodeArgs, mut base: NodeArgs) -> NodeArgs {
    for ((_, top), (_, base)) in top.fields().into_iter().zip(base.fields()) {
        if top.is_none() {
            *top = base.take();
        }
    }
    top
}
