//! The objects of a file, with lists replaced by their items.

use crate::parse::{self, Data, Node};
use crate::{File, encoding};

/// A document, or an item of a list.
#[derive(Debug)]
pub struct Object {
    /// Where it is, such as `a.yaml, document 1, item 2`.
    pub place: String,
    /// Empty if it has none.
    pub api_version: String,
    /// Empty if it has none.
    pub kind: String,
    pub(crate) root: Node,
}

/// A file, document or list that cannot be read.
#[derive(Debug)]
pub struct Unreadable {
    /// Like [`Object::place`].
    pub place: String,
    /// What is wrong.
    pub message: String,
}

/// Everything in the file, in order, except for empty documents. Reading stops at a syntax error.
pub fn read(file: &File) -> Vec<Result<Object, Unreadable>> {
    let decode = |bytes: &[u8]| encoding::decode(bytes).map_err(|why| why.to_string());
    let text = match file.content.as_deref().map_err(String::clone).and_then(decode) {
        Ok(text) => text,
        Err(message) => return vec![Err(Unreadable { place: file.name.clone(), message })],
    };
    let place = |index: usize| format!("{}, document {}", file.name, index + 1);
    let (mut documents, mut found) = (Vec::new(), Vec::new());
    let error = parse::documents(&text, &mut documents).err();
    let error = error.map(|why| Err(Unreadable { place: place(documents.len()), message: why.to_string() }));
    for (index, root) in documents.into_iter().enumerate().filter(|(_, root)| !root.is_null()) {
        Object::new(place(index), root).flatten(&mut found);
    }
    if error.is_some() || found.iter().flatten().any(|object| object.api_version.is_empty()) {
        found.extend(likely_cause(&text).map(|message| Err(Unreadable { place: file.name.clone(), message })));
    }
    found.extend(error);
    found
}

/// Common mistakes whose parser error does not name them.
fn likely_cause(text: &str) -> Option<String> {
    (1..).zip(text.lines().map(|line| line.trim_start_matches(' '))).find_map(|(number, line)| {
        let cause = match line {
            _ if line.starts_with('#') => return None,
            _ if line.starts_with('\u{a0}') || line.contains(":\u{a0}") => "has a non-breaking space; use a plain one",
            _ if line.starts_with('\t') && !text.starts_with('{') => "is indented with a tab; use spaces",
            _ if line.starts_with("//") || line.starts_with("/*") => "is a comment, which JSON lacks; remove it",
            _ if line.starts_with("```") || line.starts_with("~~~") => "is a Markdown fence; remove it",
            _ if line.contains("- *.") || line.contains("[*.") => "has a value that starts with *; quote it",
            _ => return None,
        };
        Some(format!("line {number} {cause}"))
    })
}

impl Object {
    fn new(place: String, root: Node) -> Self {
        let word = |key| root.get(key).and_then(Node::text).unwrap_or_default().to_owned();
        Self { place, api_version: word("apiVersion"), kind: word("kind"), root }
    }

    /// The `apiVersion` up to its slash.
    pub fn group(&self) -> &str {
        self.api_version.split('/').next().unwrap_or_default()
    }

    /// A scalar under `metadata`.
    pub fn metadata(&self, key: &str) -> Option<&str> {
        self.root.get("metadata")?.get(key).filter(|node| !node.is_null())?.text()
    }

    /// The line of a field such as `spec.sources[1].name`, if the object has it.
    pub fn line_of(&self, field: &str) -> Option<usize> {
        let found = field.split(['.', '[']).try_fold(&self.root, |node, step| match &node.data {
            Data::List(items) => items.get(step.strip_suffix(']')?.parse::<usize>().ok()?),
            _ => node.get(step),
        });
        found.map(|node| node.line)
    }

    fn flatten(self, found: &mut Vec<Result<Self, Unreadable>>) {
        let error = |message: String| Err(Unreadable { place: self.place.clone(), message });
        if matches!(self.root.data, Data::List(_)) {
            return found.push(error("is an array; put its objects under `items` of a `kind: List`".to_owned()));
        }
        // A custom kind may end in `List` without being one.
        let is_list = self.kind == "List" || self.kind.ends_with("List") && self.root.get("items").is_some();
        if !is_list {
            return found.push(Ok(self));
        }
        for (key, node) in self.root.fields() {
            match (key.as_str(), &node.data) {
                ("items", Data::List(items)) => {
                    for (index, item) in items.iter().enumerate() {
                        self.item(index, item).flatten(found);
                    }
                }
                ("items", _) if !node.is_null() => {
                    found.push(error(format!("items: must be a list (line {})", node.line)))
                }
                ("apiVersion" | "kind" | "metadata" | "items", _) => {}
                _ => found.push(error(format!("{key}: unknown field; a list has `items` (line {})", node.line))),
            }
        }
    }

    /// The items of a `StreamList` need not repeat their type.
    fn item(&self, index: usize, root: &Node) -> Self {
        let mut item = Self::new(format!("{}, item {}", self.place, index + 1), root.clone());
        if item.kind.is_empty() && item.api_version.is_empty() {
            item.api_version.clone_from(&self.api_version);
            item.kind = self.kind.trim_end_matches("List").to_owned();
        }
        item
    }
}
