//! A map from subject filters to values, searched by subject.

use std::fmt;

use headwater_protocol::subject::{self, InvalidSubject, Shape, split_token};
use smallvec::SmallVec;

use crate::table::Map;

/// The values of the filters that match one subject.
pub type Matches<'a, V> = SmallVec<[&'a V; 6]>;

/// Literal filters live in a hash map and wildcard filters in a token trie. Both grow and shrink in small steps.
///
/// A client chooses the depth of the trie, so nothing here recurses: `Clone`, `Debug` and `Drop` are not derived.
#[derive(Default)]
pub struct FilterMap<V> {
    literals: Map<Box<[u8]>, V>,
    root: Node<V>,
}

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
        self.root.visit(visit);
    }
}

impl<V: Clone> Clone for FilterMap<V> {
    fn clone(&self) -> Self {
        let mut root = Node::default();
        self.root.visit(|filter, value| {
            subject::tokens(filter).fold(&mut root, Node::add_child).value = Some(value.clone());
        });
        Self { literals: self.literals.clone(), root }
    }
}

impl<V: fmt::Debug> fmt::Debug for FilterMap<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut map = f.debug_map();
        let mut add = |filter: &[u8], value: &V| _ = map.entry(&String::from_utf8_lossy(filter), value);
        self.literals.iter().for_each(|(filter, value)| add(filter, value));
        self.root.visit(add);
        map.finish()
    }
}

impl<V> Default for Node<V> {
    fn default() -> Self {
        Self { value: None, children: Map::default(), any: None, rest: None }
    }
}

impl<V> Drop for Node<V> {
    fn drop(&mut self) {
        let mut below: Vec<_> = self.take_children().collect();
        while let Some(mut node) = below.pop() {
            below.extend(node.take_children());
        }
    }
}

impl<V> Node<V> {
    fn is_empty(&self) -> bool {
        self.value.is_none() && self.children.is_empty() && self.any.is_none() && self.rest.is_none()
    }

    fn child_count(&self) -> usize {
        self.children.len() + usize::from(self.any.is_some()) + usize::from(self.rest.is_some())
    }

    fn take_children(&mut self) -> impl Iterator<Item = Box<Self>> + use<V> {
        let literals = std::mem::take(&mut self.children).into_iter().map(|(_, child)| child);
        literals.chain(self.any.take()).chain(self.rest.take())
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
        // The deepest node on the path that another filter needs, and the token that leaves it.
        let (mut node, mut fork) = (&mut *self, None);
        for (depth, token) in subject::tokens(filter).enumerate() {
            if depth == 0 || node.value.is_some() || node.child_count() > 1 {
                fork = Some((depth, token));
            }
            node = node.child(token)?;
        }
        let value = node.value.take();
        if let Some((depth, token)) = fork.filter(|_| node.is_empty())
            && let Some(kept) = subject::tokens(filter).take(depth).try_fold(self, Self::child)
        {
            match token {
                b"*" => kept.any = None,
                b">" => kept.rest = None,
                literal => drop(kept.children.remove(literal)),
            }
        }
        value
    }

    fn collect<'a>(&'a self, subject: &[u8], found: &mut Matches<'a, V>) {
        // The `*` branches that wait while a literal one is followed.
        let mut later = SmallVec::<[(&Self, &[u8]); 8]>::new();
        let mut next = Some((self, subject));
        while let Some((node, subject)) = next.take().or_else(|| later.pop()) {
            if let Some(value) = node.rest.as_ref().and_then(|rest| rest.value.as_ref()) {
                found.push(value);
            }
            let (token, rest) = split_token(subject);
            let literal = if node.children.is_empty() { None } else { node.children.get(token) };
            for child in [literal, node.any.as_ref()].into_iter().flatten() {
                match (rest, &child.value) {
                    (Some(rest), _) if next.is_none() => next = Some((&**child, rest)),
                    (Some(rest), _) => later.push((&**child, rest)),
                    (None, Some(value)) => found.push(value),
                    (None, None) => {}
                }
            }
        }
    }

    fn visit(&self, mut visit: impl FnMut(&[u8], &V)) {
        // Each node has the length of its parent's path. A path has a dot after every token.
        let mut open: Vec<_> = self.edges().map(|edge| (0, edge)).collect();
        let mut path = Vec::new();
        while let Some((parent_len, (token, node))) = open.pop() {
            path.truncate(parent_len);
            path.extend_from_slice(token);
            if let Some(value) = &node.value {
                visit(&path, value);
            }
            path.push(b'.');
            open.extend(node.edges().map(|edge| (path.len(), edge)));
        }
    }

    /// The children and their tokens, in the reverse of the order in which they are visited.
    fn edges(&self) -> impl Iterator<Item = (&[u8], &Self)> {
        let rest = self.rest.as_deref().map(|child| (&b">"[..], child));
        let any = self.any.as_deref().map(|child| (&b"*"[..], child));
        rest.into_iter().chain(any).chain(self.children.iter().map(|(token, child)| (&**token, &**child)))
    }
}
