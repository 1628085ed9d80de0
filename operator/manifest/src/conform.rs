//! Compares an object with its schema, and finds every unknown field and wrong type in one pass.

use headwater_protocol::subject::likely_mistake;
use serde_json::Value as Schema;
use serde_yaml::{Mapping, Value};

use crate::Object;
use crate::parse::{Data, Node};

/// How close to a field's name an unknown key must be for a suggestion, from 0 to 1.
const SIMILARITY_MIN: f64 = 0.7;

/// A remark on one field.
#[derive(Debug, derive_more::Display)]
#[display("{field}: {message} (line {line})")]
pub struct Finding {
    /// What was found.
    pub kind: FindingKind,
    /// A path such as `spec.sources[1].name`.
    pub field: String,
    /// Counted from the start of the file.
    pub line: usize,
    /// The problem, and how to fix it.
    pub message: String,
}

/// See [`Finding`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FindingKind {
    /// The schema has no such field.
    Unknown,
    /// The schema does not allow the value.
    Invalid,
    /// The object is usable, but may not be what its author meant.
    Warning,
}

impl Object {
    /// The object's value, including its unknown and invalid fields. Null fields are omitted, as by the API server.
    pub fn conform(&self, schema: &Schema) -> (Value, Vec<Finding>) {
        let mut walk = Walk { root: schema, findings: Vec::new() };
        (walk.value(&self.root, schema, ""), walk.findings)
    }
}

/// Whether a field holds a subject filter, or is an item in a list of them.
fn is_filter(path: &str) -> bool {
    let key = path.rsplit('.').next().and_then(|last| last.split('[').next()).unwrap_or_default();
    let keys = ["subjects", "filterSubject", "filterSubjects", "source", "allow", "deny"];
    path.starts_with("spec.") && !path.starts_with("spec.metadata") && keys.contains(&key)
}

struct Walk<'a> {
    root: &'a Schema,
    findings: Vec<Finding>,
}

impl Walk<'_> {
    fn report(&mut self, kind: FindingKind, node: &Node, field: &str, message: String) {
        self.findings.push(Finding { kind, field: field.to_owned(), line: node.line, message });
    }

    fn value(&mut self, node: &Node, schema: &Schema, path: &str) -> Value {
        let mut warning = node.warning.clone();
        let value = match &node.data {
            Data::Text(text) => {
                warning = warning.or_else(|| is_filter(path).then(|| likely_mistake(text))?);
                text.as_str().into()
            }
            Data::Typed(_, text) if schema["type"] == "string" => {
                let text = if node.is_null() { "" } else { text };
                warning.get_or_insert_with(|| format!("read as the string {text:?}; kubectl needs it in quotes"));
                text.into()
            }
            Data::Typed(value, text) => {
                if let (Some(octal), Ok(decimal)) = (value.as_i64(), text.replace('_', "").parse::<i64>())
                    && octal != decimal
                {
                    warning = Some(format!("{text} is octal for {octal}; remove the leading zero to get {decimal}"));
                }
                Value::clone(value)
            }
            Data::List(items) => {
                let item = |(i, item)| self.value(item, &schema["items"], &format!("{path}[{i}]"));
                Value::Sequence(items.iter().enumerate().map(item).collect())
            }
            Data::Map(fields) => self.mapping(fields, schema, path).into(),
        };
        if let Some(expected) = mismatch(&value, schema) {
            self.report(
                FindingKind::Invalid,
                node,
                path,
                format!("must be {expected}, not {}", describe(node, schema)),
            );
        } else if let Some(warning) = warning {
            self.report(FindingKind::Warning, node, path, warning);
        }
        value
    }

    fn mapping(&mut self, fields: &[(String, Node)], schema: &Schema, parent: &str) -> Mapping {
        let mut mapping = Mapping::new();
        for (key, node) in fields {
            let path = join(parent, key);
            let known = schema["properties"].get(key);
            if schema["properties"].is_object() {
                if known.is_none() {
                    let kind = if node.is_null() { FindingKind::Warning } else { FindingKind::Unknown };
                    self.report(kind, node, &path, format!("unknown field; {}", self.hint(key, schema)));
                }
                if node.is_null() {
                    continue;
                }
            }
            let value = self.value(node, known.unwrap_or(&schema["additionalProperties"]), &path);
            mapping.insert(key.as_str().into(), value);
        }
        mapping
    }

    fn hint(&self, key: &str, schema: &Schema) -> String {
        if key.starts_with("//") || key.starts_with("/*") {
            return "JSON has no comments, and YAML's start with #".to_owned();
        }
        if key.contains(|c: char| c.is_whitespace() && !c.is_ascii()) {
            return "replace its non-breaking spaces with plain ones".to_owned();
        }
        let parents = parents_of(key, self.root);
        if !parents.is_empty() {
            return format!("it belongs {}", parents.join(" or "));
        }
        let lower = key.to_lowercase();
        let scores = properties(schema)
            .map(|(name, _)| (strsim::normalized_damerau_levenshtein(&lower, &name.to_lowercase()), name));
        match scores.max_by(|a, b| a.0.total_cmp(&b.0)) {
            Some((score, name)) if score >= SIMILARITY_MIN => format!("did you mean `{name}`?"),
            _ => "correct or remove it".to_owned(),
        }
    }
}

fn join(parent: &str, key: &str) -> String {
    if parent.is_empty() { key.to_owned() } else { format!("{parent}.{key}") }
}

fn properties(schema: &Schema) -> impl Iterator<Item = (&String, &Schema)> {
    schema["properties"].as_object().into_iter().flatten()
}

/// The shallowest places that have a field named `key`.
fn parents_of(key: &str, root: &Schema) -> Vec<String> {
    if root["properties"].get(key).is_some() {
        return vec!["at the top level".to_owned()];
    }
    let (mut level, mut found) = (vec![(String::new(), root)], Vec::new());
    while found.is_empty() && !level.is_empty() {
        for (path, schema) in std::mem::take(&mut level) {
            found.extend(schema["properties"].get(key).map(|_| format!("under `{path}`")));
            level.extend(properties(schema).map(|(name, child)| (join(&path, name), child)));
        }
    }
    found
}

/// What the schema expects, if `value` is something else.
fn mismatch(value: &Value, schema: &Schema) -> Option<String> {
    if let Some(allowed) = schema["enum"].as_array() {
        let words: Vec<&str> = allowed.iter().filter_map(Schema::as_str).collect();
        return value
            .as_str()
            .is_none_or(|word| !words.contains(&word))
            .then(|| format!("one of {}", words.join(", ")));
    }
    let (fits, expected) = match schema["type"].as_str()? {
        "string" => (value.is_string(), "a string"),
        "boolean" => (value.is_bool(), "true or false"),
        "integer" if value.is_number() => (value.is_i64(), "a whole number below 2^63"),
        "integer" => (false, "a whole number"),
        "array" => (value.is_sequence(), "a list"),
        "object" => (value.is_mapping(), "a mapping"),
        _ => return None,
    };
    (!fits).then(|| expected.to_owned())
}

fn describe(node: &Node, schema: &Schema) -> String {
    match &node.data {
        Data::Text(text) if crate::scalar::resolve(text).is_some_and(|value| mismatch(&value, schema).is_none()) => {
            format!("{text:?}; remove the quotes")
        }
        Data::Text(text) => format!("{text:?}"),
        Data::Typed(..) if node.is_null() => "null".to_owned(),
        Data::Typed(_, text) => text.clone(),
        Data::List(_) => "a list".to_owned(),
        Data::Map(_) => "a mapping".to_owned(),
    }
}
