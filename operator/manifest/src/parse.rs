//! Text to trees, with aliases expanded and merge keys applied. Scalars keep their spelling and nodes their line.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::sync::Once;

use libyaml_safer::{Event, EventData, Mark, Parser, ScalarStyle};
use serde_yaml::Value;
use thiserror::Error;

use crate::{json, scalar};

/// Bounds the recursion of everything that walks a tree.
const DEPTH_MAX: usize = 128;
/// Memory that the anchors and aliases of one file may expand to.
const EXPANSION_BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Debug)]
pub(crate) struct Node {
    /// For the value of a mapping, the line of its key.
    pub(crate) line: usize,
    pub(crate) data: Data,
    /// Set where kubectl's reading is probably not what the author meant.
    pub(crate) warning: Option<String>,
}

#[derive(Clone, Debug)]
pub(crate) enum Data {
    Text(String),
    /// A number, boolean or null, with its spelling.
    Typed(Box<Value>, String),
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
}

impl Node {
    pub(crate) fn fields(&self) -> &[(String, Self)] {
        if let Data::Map(fields) = &self.data { fields } else { &[] }
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        self.fields().iter().find(|(name, _)| name == key).map(|(_, node)| node)
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(&self.data, Data::Typed(value, _) if value.is_null())
    }

    /// The spelling of a scalar.
    pub(crate) fn text(&self) -> Option<&str> {
        if let Data::Text(text) | Data::Typed(_, text) = &self.data { Some(text) } else { None }
    }

    /// Deducts the size of a copy at `depth` from `budget`. `None` if that exceeds a limit.
    fn charge(&self, budget: &mut usize, depth: usize) -> Option<()> {
        let keys: usize = self.fields().iter().map(|(key, _)| key.len()).sum();
        let texts: usize = [self.text(), self.warning.as_deref()].into_iter().flatten().map(str::len).sum();
        *budget = budget.checked_sub(size_of::<Self>() + keys + texts).filter(|_| depth <= DEPTH_MAX)?;
        match &self.data {
            Data::List(items) => items.iter().try_for_each(|item| item.charge(budget, depth + 1)),
            _ => self.fields().iter().try_for_each(|(_, field)| field.charge(budget, depth + 1)),
        }
    }
}

/// Why the rest of a file cannot be read.
#[derive(Debug, Error)]
pub(crate) enum Malformed {
    #[error("is not YAML: {0}")]
    Syntax(String),
    #[error("is not YAML near line {line}; quote a value that starts with !")]
    ParserPanic { line: usize },
    #[error("line {line}: nesting is too deep, or aliases expand to too much data")]
    TooLarge { line: usize },
    #[error("line {line}: the value does not match its tag {tag}")]
    Tag { line: usize, tag: String },
    #[error("line {line}: *{anchor} has no complete anchor before it in this document")]
    NoAnchor { line: usize, anchor: String },
    #[error("line {line}: a key must be a string; render templates first")]
    KeyNotText { line: usize },
    #[error("duplicate key {name:?} at line {first} and line {line}; {fix}")]
    DuplicateKey { name: String, first: usize, line: usize, fix: &'static str },
    #[error("line {line}: << needs a mapping or a list of mappings")]
    Merge { line: usize },
}

/// Appends the documents of `text` to `found`, up to the first error.
pub(crate) fn documents(text: &str, found: &mut Vec<Node>) -> Result<(), Malformed> {
    silence_parser_panics();
    let mut lines_before = 0;
    for part in json::as_yaml(text).unwrap_or_else(|| vec![text.to_owned()]) {
        let mut parser = Parser::new();
        parser.set_input(part.as_bytes());
        let mut builder = Builder {
            parser,
            line: 1,
            was_plain: false,
            lines_before,
            anchors: HashMap::new(),
            budget: EXPANSION_BYTES_MAX,
        };
        while let Some(document) = builder.node(0)? {
            found.push(document);
        }
        lines_before += part.matches('\n').count();
    }
    Ok(())
}

/// [`Builder::event`] reports them as errors. All other panics still reach the previous hook.
fn silence_parser_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = take_hook();
        set_hook(Box::new(move |panic| {
            if !panic.location().is_some_and(|at| at.file().contains("libyaml-safer")) {
                previous(panic);
            }
        }));
    });
}

/// Valid YAML that is unlikely to mean what its author intended.
fn suspicious(event: &EventData) -> Option<&'static str> {
    match event {
        EventData::Scalar { value, style: ScalarStyle::Plain, .. } if value.starts_with(['“', '„', '‘']) => {
            Some("the curly quotes are part of the value; use straight ones")
        }
        EventData::Scalar { value, style: ScalarStyle::Folded, .. } if value.is_empty() => {
            Some("a lone > is an empty string in YAML; quote the wildcard")
        }
        _ => None,
    }
}

struct Builder<'a> {
    parser: Parser<&'a [u8]>,
    lines_before: usize,
    /// The line of the last event, and whether it was an unquoted scalar.
    line: usize,
    was_plain: bool,
    anchors: HashMap<String, Node>,
    budget: usize,
}

impl Builder<'_> {
    fn event(&mut self) -> Result<Option<EventData>, Malformed> {
        // The parser panics on `[!tag, a]`. A typo in a reloaded file must not stop a running cluster.
        let next = catch_unwind(AssertUnwindSafe(|| self.parser.next()))
            .map_err(|_| Malformed::ParserPanic { line: self.line })?;
        let line = |mark: Mark| self.lines_before + mark.line as usize + 1;
        let at = |mark: Option<Mark>| {
            mark.map(|mark| format!(" at line {} column {}", line(mark), mark.column + 1)).unwrap_or_default()
        };
        let next = next.transpose().map_err(|error| {
            let context = error.context().map(|context| format!(", {context}{}", at(error.context_mark())));
            Malformed::Syntax(format!("{}{}{}", error.problem(), at(error.problem_mark()), context.unwrap_or_default()))
        })?;
        let Some(Event { data, start_mark, .. }) = next else { return Ok(None) };
        self.line = line(start_mark);
        self.was_plain = matches!(data, EventData::Scalar { style: ScalarStyle::Plain, .. });
        Ok(Some(data))
    }

    /// The next node, or `None` at the end of the enclosing collection or of the input.
    fn node(&mut self, depth: usize) -> Result<Option<Node>, Malformed> {
        while let Some(event) = self.event()? {
            let (line, suspicion) = (self.line, suspicious(&event));
            let too_large = || Malformed::TooLarge { line };
            let (data, anchor, tag) = match event {
                _ if depth > DEPTH_MAX => return Err(too_large()),
                EventData::Scalar { value: text, anchor, tag, .. } => {
                    let value = match &tag {
                        Some(tag) => {
                            Some(scalar::tagged(&text, tag).ok_or_else(|| Malformed::Tag { line, tag: tag.clone() })?)
                        }
                        None => scalar::resolve(&text).filter(|_| self.was_plain),
                    };
                    let data = match value {
                        None => Data::Text(text),
                        Some(Value::String(decoded)) => Data::Text(decoded),
                        Some(value) => Data::Typed(Box::new(value), text),
                    };
                    (data, anchor, tag)
                }
                EventData::SequenceStart { anchor, tag, .. } => {
                    let items = std::iter::from_fn(|| self.node(depth + 1).transpose());
                    (Data::List(items.collect::<Result<_, _>>()?), anchor, tag)
                }
                EventData::MappingStart { anchor, tag, .. } => (self.mapping(depth + 1)?, anchor, tag),
                EventData::Alias { anchor } => {
                    let unknown = || Malformed::NoAnchor { line, anchor: anchor.clone() };
                    let node = self.anchors.get(&anchor).ok_or_else(unknown)?;
                    node.charge(&mut self.budget, depth).ok_or_else(too_large)?;
                    return Ok(Some(Node { line, ..node.clone() }));
                }
                EventData::SequenceEnd | EventData::MappingEnd | EventData::StreamEnd => break,
                EventData::StreamStart { .. } | EventData::DocumentStart { .. } | EventData::DocumentEnd { .. } => {
                    self.anchors.clear();
                    continue;
                }
            };
            let custom = tag.filter(|tag| tag.starts_with('!'));
            let warning = custom.map(|tag| format!("the tag {tag} is ignored; quote a value that starts with !"));
            let node = Node { line, data, warning: warning.or_else(|| suspicion.map(str::to_owned)) };
            if let Some(anchor) = anchor {
                node.charge(&mut self.budget, depth).ok_or_else(too_large)?;
                self.anchors.insert(anchor, node.clone());
            }
            return Ok(Some(node));
        }
        Ok(None)
    }

    fn mapping(&mut self, depth: usize) -> Result<Data, Malformed> {
        let mut fields = Fields::default();
        while let Some(key) = self.node(depth)? {
            let is_merge = self.was_plain && key.text() == Some("<<");
            let Some(mut value) = self.node(depth)? else { break };
            value.line = key.line;
            if is_merge { fields.merge(value)? } else { fields.add(&key, value)? }
        }
        Ok(Data::Map(fields.entries))
    }
}

/// A mapping under construction.
#[derive(Default)]
struct Fields {
    entries: Vec<(String, Node)>,
    positions: HashMap<String, usize>,
    /// The line of each key that was written out, as opposed to merged.
    explicit: HashMap<String, usize>,
}

impl Fields {
    fn add(&mut self, key: &Node, mut value: Node) -> Result<(), Malformed> {
        let line = key.line;
        let name = key.text().ok_or(Malformed::KeyNotText { line })?;
        if let Some(first) = self.explicit.insert(name.to_owned(), line) {
            let fix = if matches!(name, "apiVersion" | "kind") { "separate objects with ---" } else { "remove one" };
            return Err(Malformed::DuplicateKey { name: name.to_owned(), first, line, fix });
        }
        if let Data::Typed(typed, _) = &key.data
            && let Ok(theirs) = serde_json::to_string(typed)
            && theirs != name
        {
            value.warning = Some(format!("the key is kept as written, but kubectl reads it as {theirs}; quote it"));
        }
        self.set(name.to_owned(), value);
        Ok(())
    }

    /// In a list of mappings the first wins. Against the YAML specification, kubectl lets `<<` override earlier keys.
    fn merge(&mut self, value: Node) -> Result<(), Malformed> {
        let line = value.line;
        let sources = if let Data::List(items) = value.data { items } else { vec![value] };
        for source in sources.into_iter().rev() {
            let Data::Map(fields) = source.data else {
                return Err(Malformed::Merge { line });
            };
            for (name, mut field) in fields {
                if let Some(&own) = self.explicit.get(&name) {
                    field.line = own;
                    field.warning = Some(format!("<< at line {line} overrides it, as in kubectl; put << first"));
                }
                self.set(name, field);
            }
        }
        Ok(())
    }

    fn set(&mut self, name: String, value: Node) {
        let position = *self.positions.entry(name.clone()).or_insert(self.entries.len());
        match self.entries.get_mut(position) {
            Some(entry) => entry.1 = value,
            None => self.entries.push((name, value)),
        }
    }
}
