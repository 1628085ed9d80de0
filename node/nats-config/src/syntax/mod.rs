//! Parses a configuration into a tree, with its variables and includes resolved.

mod cursor;

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

use self::cursor::{Cursor, Scalar, Syntax};
use crate::{Origin, Report, Sources};

/// The deepest nesting of blocks, lists, includes and environment variables together.
const DEPTH_MAX: usize = 64;
/// What includes and variables may expand to. A few lines of either can double a configuration many times.
const EXPANDED_BYTES_MAX: usize = 32 << 20;
/// The least that a value, or a read of a file or variable, counts against [`EXPANDED_BYTES_MAX`].
const ITEM_BYTES: usize = 256;
const TOO_DEEP: &str = "blocks, includes or variables are nested more than 64 deep";

#[derive(Clone)]
pub(crate) enum Value {
    Text(String),
    Integer(i64),
    Float(f64),
    Bool(bool),
    /// Each item has its own line, and the name of the list.
    List(Vec<Entry>),
    Map(Vec<Entry>),
    /// A variable that could not be resolved, which has been reported.
    Unresolved,
}

#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) key: String,
    pub(crate) value: Value,
    pub(crate) origin: Origin,
    /// Another entry refers to it, so it need not be a setting.
    pub(crate) is_variable: bool,
}

impl Entry {
    pub(crate) fn new(key: &str, value: Value, origin: Origin) -> Self {
        Self { key: key.to_owned(), value, origin, is_variable: false }
    }
}

impl Value {
    /// Its size in bytes, and its depth.
    fn measure(&self) -> (usize, usize) {
        match self {
            Self::Text(text) => (ITEM_BYTES + text.len(), 0),
            Self::List(entries) | Self::Map(entries) => entries.iter().fold((ITEM_BYTES, 1), |all, entry| {
                let (bytes, depth) = entry.value.measure();
                (all.0 + entry.key.len() + bytes, all.1.max(depth + 1))
            }),
            _ => (ITEM_BYTES, 0),
        }
    }
}

/// A block that is being read. A repeated key replaces the earlier one.
#[derive(Default)]
struct Scope {
    entries: Vec<Entry>,
    positions: HashMap<String, usize>,
}

struct Parser<'a> {
    sources: &'a dyn Sources,
    report: &'a mut Report,
    /// Innermost last. An included file or an environment variable sees none of those around it.
    scopes: Vec<Scope>,
    open_files: Vec<Arc<Path>>,
    depth: usize,
    expanded_bytes: usize,
}

/// A syntax error ends its file, because what follows could be the rest of a secret.
pub(crate) fn parse(path: &Path, sources: &dyn Sources, report: &mut Report) -> Option<Vec<Entry>> {
    let mut parser =
        Parser { sources, report, scopes: Vec::new(), open_files: Vec::new(), depth: 0, expanded_bytes: 0 };
    let flag = Origin { place: None, name: "-c".into() };
    let entries = parser.file(path.into(), &flag)?;
    if entries.is_empty() {
        report.warn(&flag, format_args!("{} has no settings", path.display()));
    }
    Some(entries)
}

impl Parser<'_> {
    fn origin(&self, line: usize, name: Arc<str>) -> Origin {
        Origin { place: self.open_files.last().map(|file| (Arc::clone(file), line)), name }
    }

    fn expand(&mut self, bytes: usize) -> Syntax<()> {
        self.expanded_bytes = self.expanded_bytes.saturating_add(bytes);
        if self.expanded_bytes > EXPANDED_BYTES_MAX { Err("the configuration expands to over 32 MiB") } else { Ok(()) }
    }

    fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> Syntax<T>) -> Syntax<T> {
        if self.depth >= DEPTH_MAX {
            return Err(TOO_DEEP);
        }
        self.depth += 1;
        let result = read(self);
        self.depth -= 1;
        result
    }

    /// Reads another text, in a scope of its own.
    fn isolated<T>(&mut self, text: &str, read: impl FnOnce(&mut Self) -> Syntax<T>) -> Syntax<T> {
        self.expand(ITEM_BYTES + text.len())?;
        let outer = std::mem::take(&mut self.scopes);
        let result = self.nested(read);
        self.scopes = outer;
        result
    }

    fn file(&mut self, path: Arc<Path>, named_at: &Origin) -> Option<Vec<Entry>> {
        let text =
            if self.open_files.contains(&path) { Err("includes itself".into()) } else { self.sources.file(&path) };
        let text = self.report.check(named_at, text.map_err(|why| format!("{}: {why}", path.display())))?;
        self.open_files.push(path);
        let mut cursor = Cursor::new(&text);
        let entries = self.isolated(&text, |parser| parser.map(&mut cursor, true));
        let end = self.origin(cursor.line, "".into());
        self.open_files.pop();
        self.report.check(&end, entries)
    }

    fn map(&mut self, cursor: &mut Cursor<'_>, is_file: bool) -> Syntax<Vec<Entry>> {
        self.scopes.push(Scope::default());
        self.entries(cursor, is_file)?;
        Ok(self.scopes.pop().unwrap_or_default().entries)
    }

    fn entries(&mut self, cursor: &mut Cursor<'_>, is_file: bool) -> Syntax<()> {
        let (first_line, mut secret_line) = (cursor.line, None);
        loop {
            cursor.skip_blank();
            if cursor.rest.is_empty() {
                cursor.line = first_line;
                return if is_file { Ok(()) } else { Err("this { is never closed") };
            } else if cursor.eat("}") {
                return if is_file { Err("this } closes nothing") } else { Ok(()) };
            } else if is_file && cursor.eat("{") {
                // A whole file may be in braces, as JSON is.
                self.entries(cursor, false)?;
            } else {
                self.entry(cursor, is_file, &mut secret_line)?;
                cursor.end_value(",;")?;
            }
        }
    }

    /// A comma in an unquoted secret turns the rest of it into a key, so later keys on `secret_line` are not named.
    fn entry(&mut self, cursor: &mut Cursor<'_>, is_file: bool, secret_line: &mut Option<usize>) -> Syntax<()> {
        let (line, is_quoted) = (cursor.line, cursor.is_at_quote());
        let key = cursor.word(":={[]")?;
        if !is_quoted && key.eq_ignore_ascii_case("include") && cursor.eat(" \t") {
            return self.include(cursor);
        }
        cursor.skip_whitespace();
        // A word that is alone on its line may come from a file of tokens.
        let is_alone = cursor.line != line && !cursor.rest.starts_with(['{', '[']);
        let origin = self.origin(line, if is_alone || *secret_line == Some(line) { "" } else { key }.into());
        cursor.eat(":=");
        if is_file {
            cursor.skip_spaces()
        } else {
            cursor.skip_whitespace()
        }
        let is_secret = ["pass", "token", "secret", "key"].iter().any(|part| key.to_ascii_lowercase().contains(part));
        if is_secret && key != "key_file" && !cursor.is_at_quote() {
            *secret_line = Some(cursor.line);
        }
        let value = self.value(cursor, &origin)?;
        self.define(Entry::new(key, value, origin));
        Ok(())
    }

    fn include(&mut self, cursor: &mut Cursor<'_>) -> Syntax<()> {
        cursor.skip_spaces();
        let origin = self.origin(cursor.line, "include".into());
        let directory = self.open_files.last().and_then(|file| file.parent()).unwrap_or(Path::new(""));
        // As in nats-server, even a path that starts with a slash is relative.
        let path = directory.join(cursor.word(";}")?.trim_start_matches('/'));
        self.expand(ITEM_BYTES + path.as_os_str().len())?;
        for entry in self.file(path.into(), &origin).unwrap_or_default() {
            self.define(entry);
        }
        Ok(())
    }

    fn define(&mut self, entry: Entry) {
        let Scope { entries, positions } = self.scopes.last_mut().expect("entries are read inside a map");
        let position = *positions.entry(entry.key.clone()).or_insert(entries.len());
        let Some(earlier) = entries.get_mut(position) else { return entries.push(entry) };
        if !earlier.is_variable {
            self.report.warn(&earlier.origin, format_args!("replaced by {}", entry.origin));
        }
        *earlier = entry;
    }

    fn value(&mut self, cursor: &mut Cursor<'_>, origin: &Origin) -> Syntax<Value> {
        if cursor.eat("{") {
            self.nested(|parser| parser.map(cursor, false)).map(Value::Map)
        } else if cursor.eat("[") {
            self.nested(|parser| parser.list(cursor, origin)).map(Value::List)
        } else {
            match cursor.scalar()? {
                Scalar::Value(value) => Ok(value),
                Scalar::Variable(name) => self.variable(&name, origin),
            }
        }
    }

    fn list(&mut self, cursor: &mut Cursor<'_>, of: &Origin) -> Syntax<Vec<Entry>> {
        let (first_line, mut items) = (cursor.line, Vec::new());
        loop {
            cursor.skip_blank();
            if cursor.eat("]") {
                return Ok(items);
            } else if cursor.rest.is_empty() {
                cursor.line = first_line;
                return Err("this [ is never closed");
            }
            let origin = self.origin(cursor.line, Arc::clone(&of.name));
            items.push(Entry::new("", self.value(cursor, &origin)?, origin));
            cursor.end_value(",")?;
        }
    }

    fn variable(&mut self, name: &str, origin: &Origin) -> Syntax<Value> {
        let mut scopes = self.scopes.iter_mut().rev();
        if let Some(entry) = scopes.find_map(|scope| scope.entries.get_mut(*scope.positions.get(name)?)) {
            entry.is_variable = true;
            let ((bytes, depth), value) = (entry.value.measure(), entry.value.clone());
            self.expand(bytes)?;
            return if self.depth + depth > DEPTH_MAX { Err(TOO_DEEP) } else { Ok(value) };
        }
        let value = match self.sources.variable(name) {
            Some(text) => self.environment_value(&text, origin).map_err(|why| format!("in the environment: {why}")),
            None => {
                Err("is not defined above in this file or in the environment; quote text that starts with $".into())
            }
        };
        self.expand(ITEM_BYTES)?;
        // Any other name may be a password that starts with $.
        let is_conventional = name.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_');
        let shown = if is_conventional { format!("${name}") } else { "the variable".to_owned() };
        Ok(self.report.check(origin, value.map_err(|why| format!("{shown} {why}"))).unwrap_or(Value::Unresolved))
    }

    fn environment_value(&mut self, text: &str, origin: &Origin) -> Syntax<Value> {
        let mut cursor = Cursor { rest: text.trim(), line: origin.place.as_ref().map_or(1, |(_, line)| *line) };
        if cursor.rest.is_empty() {
            return Ok(Value::Text(String::new()));
        }
        let value = self.isolated(text, |parser| parser.value(&mut cursor, origin))?;
        cursor.skip_blank();
        if cursor.rest.is_empty() { Ok(value) } else { Err("holds several values; put quotes inside the variable") }
    }
}
