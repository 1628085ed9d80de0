//! A map from subject filters to values, searched by subject.

use headwater_protocol::subject::{self, InvalidSubject, Shape, split_token};
use smallvec::SmallVec;

use crate::table::Map;

/// The values of the filters that match one subject.
pub type Matches<'a, V> = SmallVec<[&'a V; 6]>;

/// Literal filters live in a hash map and wildcard filters in a token trie. Both grow and shrink in small steps.
#[derive(Clone, Debug, Default)]
pub struct FilterMap<V> {
    literals: Map<Box<[u8]>, V>,
    root: Node<V>,
}

#[derive(Clone, Debug, Default)]
struct Node<V> {
    value: Option<V>,
    children: Map<Box<[u8]>, Box<Node<V>>>,
    /// The child for `*`.
    any: Option<Box<Node<V>>>,
    /// The child for `>`.
    rest: Option<Box<Node<V>>>,
}

impl<V: Default> FilterMap<V> {
    /// Whether there are no filters.
    pub fn is_empty(&self) -> bool {
        self.literals.is_empty() && self.root.is_empty()
    }

    /// The value of `filter`, which `new` creates if there is none.
    pub fn get_or_insert_with(&mut self, filter: &[u8], new: impl FnOnce() -> V) -> Result<&mut V, InvalidSubject> {
        match subject::shape(filter) {
            Shape::Invalid => Err(InvalidSubject),
            Shape::Literal => Ok(self.literals.get_or_insert_with(filter.into(), new)),
            Shape::Wildcard => {
                Ok(subject::tokens(filter).fold(&mut self.root, Node::add_child).value.get_or_insert_with(new))
            }
        }
    }

    /// The value of exactly `filter`, to change it.
    pub fn get_mut(&mut self, filter: &[u8]) -> Option<&mut V> {
        if !subject::has_wildcards(filter) {
            return self.literals.get_mut(filter);
        }
        subject::tokens(filter).try_fold(&mut self.root, Node::child)?.value.as_mut()
    }

    /// The value of the filter without wildcards that equals `subject`.
    pub fn literal(&self, subject: &[u8]) -> Option<&V> {
        self.literals.get(subject)
    }

    /// Removes `filter` and the trie nodes that only it needed.
    pub fn remove(&mut self, filter: &[u8]) -> Option<V> {
        if subject::has_wildcards(filter) { self.root.remove(filter) } else { self.literals.remove(filter) }
    }

    /// The values of all filters that match `subject`, the literal one first.
    pub fn matches(&self, subject: &[u8]) -> Matches<'_, V> {
        let mut found = Matches::new();
        if let Some(value) = self.literals.get(subject) {
            found.push(value);
        }
        if !self.root.is_empty() {
            self.root.collect(subject, &mut found);
        }
        found
    }

    /// Calls `visit` with every filter and its value.
    pub fn for_each(&self, mut visit: impl FnMut(&[u8], &V)) {
        self.literals.iter().for_each(|(filter, value)| visit(filter, value));
        self.root.visit(&mut Vec::new(), &mut visit);
    }
}

impl<V: Default> Node<V> {
    fn is_empty(&self) -> bool {
        self.value.is_none() && self.children.is_empty() && self.any.is_none() && self.rest.is_none()
    }

    fn child(&mut self, token: &[u8]) -> Option<&mut Self> {
        match token {
            b"*" => self.any.as_deref_mut(),
            b">" => self.rest.as_deref_mut(),
            literal => self.children.get_mut(literal).map(Box::as_mut),
        }
    }

    fn add_child(&mut self, token: &[u8]) -> &mut Self {
        let child: &mut Box<Self> = match token {
            b"*" => self.any.get_or_insert_default(),
            b">" => self.rest.get_or_insert_default(),
            literal => self.children.get_or_insert_with(literal.into(), Box::default),
        };
        child
    }

    fn remove(&mut self, filter: &[u8]) -> Option<V> {
        let (token, rest) = split_token(filter);
        let child = self.child(token)?;
        let value = match rest {
            Some(rest) => child.remove(rest),
            None => child.value.take(),
        };
        if child.is_empty() {
            match token {
                b"*" => self.any = None,
                b">" => self.rest = None,
                literal => drop(self.children.remove(literal)),
            }
        }
        value
    }

    fn collect<'a>(&'a self, subject: &[u8], found: &mut Matches<'a, V>) {
        if let Some(value) = self.rest.as_ref().and_then(|rest| rest.value.as_ref()) {
            found.push(value);
        }
        let (token, rest) = split_token(subject);
        let literal = if self.children.is_empty() { None } else { self.children.get(token) };
        for child in [literal, self.any.as_ref()].into_iter().flatten() {
            match (rest, &child.value) {
                (Some(rest), _) => child.collect(rest, found),
                (None, Some(value)) => found.push(value),
                (None, None) => {}
            }
        }
    }

    /// `path` has a dot in front of every token.
    fn visit(&self, path: &mut Vec<u8>, visit: &mut impl FnMut(&[u8], &V)) {
        if let Some(value) = &self.value {
            visit(&path[1..], value);
        }
        let literals = self.children.iter().map(|(token, child)| (&**token, child));
        let any = self.any.as_ref().map(|child| (&b"*"[..], child));
        let rest = self.rest.as_ref().map(|child| (&b">"[..], child));
        for (token, child) in literals.chain(any).chain(rest) {
            let before = path.len();
            path.push(b'.');
            path.extend_from_slice(token);
            child.visit(path, visit);
            path.truncate(before);
        }
    }
}
