//! The public API of the product's libraries, read from their source and compared with the snapshot of a release.
//!
//! A snapshot has one fact per line: a path, and something about it that a program may rely on. It needs no build and no
//! git history. `tests/tidy/README.md` lists what it covers.

mod facts;
mod macros;
mod names;
mod source;
mod spelling;

use std::collections::BTreeSet;
use std::path::Path;

use source::Source;
use spelling::is_in_name;

/// Separates the members of a list in a fact.
const AND: &str = " | ";
/// Precedes the `cfg` of an item that is not always there.
const IF: &str = " if ";
/// Precedes the fields of an exhaustive variant.
const THAT: &str = " that ";
/// Stands between the crate and the name of a type that has no public path.
const UNNAMED: &str = "::_::";

/// The libraries of one source tree.
pub struct Api(Source);

impl Api {
    /// Parses every library under `node`, `crds` and `operator`.
    ///
    /// # Errors
    /// A file is missing, or is not Rust.
    pub fn read(root: &Path) -> Result<Self, String> {
        Source::read(root).map(Self)
    }

    /// The macro calls whose items are unknown, because the macro is another crate's or too complex to expand.
    pub fn unexpanded(&self) -> &BTreeSet<String> {
        &self.0.unexpanded
    }

    /// The snapshot to check later trees against. It has a `#[doc(hidden)]` item only if `earlier`, the text of the earlier
    /// releases' snapshots, lists it.
    pub fn snapshot(&self, earlier: &str) -> String {
        let facts = facts::promised(&self.0, &Listed::new(earlier));
        // A type without a public path matters only if the facts of a named item mention it, and do not mean a namesake.
        let named = facts.iter().filter(|fact| !fact.contains(UNNAMED));
        let mentioned: BTreeSet<_> = named.flat_map(|fact| fact.split(|c| !is_in_name(c) && c != ':')).collect();
        let types = facts.iter().map(|fact| split(fact)).filter(|(_, kind, _)| ["enum", "struct"].contains(kind));
        let types: Vec<_> = types.map(|(path, ..)| path).collect();
        let matters = |fact: &&String| {
            fact.split_once(UNNAMED).is_none_or(|(library, rest)| {
                let name = rest.split(|c| !is_in_name(c)).next().unwrap_or_default();
                let is_namesake = |path: &str| {
                    !path.contains(UNNAMED) && path.starts_with(library) && path.rsplit("::").next() == Some(name)
                };
                mentioned.contains(format!("{}::{name}", library.trim_start_matches("headwater_")).as_str())
                    && !types.iter().any(|path| is_namesake(path))
            })
        };
        facts.iter().filter(matters).flat_map(|fact| [fact.as_str(), "\n"]).collect()
    }

    /// Describes each fact of a release's snapshot that no longer holds.
    pub fn breaks(&self, snapshot: &str) -> Vec<String> {
        let now = facts::all(&self.0, &snapshot.lines().map(|fact| split(fact).0).collect());
        let mut found = Vec::new();
        for released in snapshot.lines().filter(|fact| !now.contains(*fact)) {
            let (path, kind, _) = split(released);
            let prefix = format!("{path} {kind}");
            let mut similar = now.range(prefix.clone()..).take_while(|fact| fact.starts_with(&prefix));
            match similar.find(|fact| split(fact).1 == kind && path != "impl") {
                Some(current) if is_compatible(released, current) => {}
                Some(current) => found.push(format!("changed: {released}\n    now: {current}")),
                None => found.push(format!("gone:    {released}")),
            }
        }
        found
    }
}

/// The items in the snapshots of earlier releases.
struct Listed<'a> {
    paths: BTreeSet<&'a str>,
    /// A type's path and a trait that it implements, or `impl` and the rest of such a fact.
    traits: BTreeSet<(&'a str, &'a str)>,
}

impl<'a> Listed<'a> {
    fn new(snapshots: &'a str) -> Self {
        let mut listed = Self { paths: BTreeSet::new(), traits: BTreeSet::new() };
        for fact in snapshots.lines() {
            let (path, kind, rest) = split(fact);
            listed.paths.insert(path);
            listed.traits.extend(fact.split_once(' ').filter(|_| path == "impl"));
            listed.traits.extend(rest.split(AND).filter(|_| kind == "implements").map(|name| (path, name)));
        }
        listed
    }
}

/// A fact's path, its first word, and the rest.
fn split(fact: &str) -> (&str, &str, &str) {
    let (path, rest) = fact.split_once(' ').unwrap_or((fact, ""));
    let (kind, rest) = rest.split_at(rest.find(|c: char| !c.is_alphabetic()).unwrap_or(rest.len()));
    (path, kind, rest.trim_start())
}

/// Whether a changed fact still gives a program all that the released one did.
fn is_compatible(released: &str, current: &str) -> bool {
    let members = |fact| split(fact).2.split(AND).filter(|member| !member.is_empty()).collect::<BTreeSet<_>>();
    match split(released).1 {
        "implements" => members(released).is_subset(&members(current)),
        "requires" => members(released).is_superset(&members(current)),
        "variant" if !released.contains(THAT) && !current.contains(IF) => {
            current.split(THAT).next() == released.split(IF).next()
        }
        _ => released.split_once(IF).is_some_and(|(unconditional, _)| unconditional == current),
    }
}
