//! The modules directly below these roots form no cycle. A root is a crate root or a top-level module. Every `crate::`
//! or `super::` path outside tests counts as a use, and a name that a root imports counts for the module that it comes
//! from. A method call names no module, so it does not count.

#![expect(clippy::disallowed_methods, reason = "reads and writes sources, not a store")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use quote::ToTokens;
use syn::{Attribute, ImplItem, Item, ItemMod, UseTree};

const BROKER: &str = "node/broker/src/lib.rs";
const BROKER_STATE: &str = "node/broker/src/state.rs";
const RAFT: &str = "node/raft/src/lib.rs";
const OPERATOR: &str = "operator/src/main.rs";

/// Stands for the items that the root itself defines. It counts as using every module.
const ROOT: &str = "crate";

/// For each module directly below the root, the others that it uses.
type Uses = BTreeMap<String, BTreeSet<String>>;

/// The segments of a path from the crate root.
type ItemPath = Vec<String>;

#[test]
fn top_level_modules_form_no_cycle() {
    for root in [BROKER, RAFT, OPERATOR] {
        let uses = uses(&in_repository(root));
        assert!(uses.len() > 5, "{root} has only {uses:?}");
        assert_eq!(cycle(&uses), None, "in {root}");
    }
}

#[test]
fn each_layer_uses_only_those_that_its_crate_lists_before_it() {
    for root in [BROKER, RAFT].map(in_repository) {
        let offenders = against_the_table(&root);
        assert!(offenders.is_empty(), "{}: {offenders:#?}", root.display());
    }
}

/// The header of `state.rs` says why the exception stays. Every other use points down the table, so every cycle has it.
#[test]
fn the_state_of_the_broker_is_layered_except_that_a_connection_knows_its_router() {
    assert_eq!(against_the_table(&in_repository(BROKER_STATE)), ["conn uses router"]);
}

#[test]
fn a_cycle_below_a_module_is_found_in_every_spelling() {
    for (code, found) in [
        ("use super::y::Y;", "x y x"),
        ("use crate::a::y::Y;", "x y x"),
        ("use crate::{b::B, a::{y::Y}};", "x y x"),
        ("use super::super::a::y::Y;", "x y x"),
        ("use crate::Exported;", "x y x"),
        ("use super::Alias;", "crate x crate"),
        ("use crate::y::Y; use crate::b::y; use crate::B;", ""),
        ("use super::super::y::Y; use super::{super::b::B};", ""),
    ] {
        let tree = tree_of(&[
            ("lib.rs", "mod a; mod b; mod y; pub use a::y::Y as Exported; pub use b::y::B;"),
            ("a.rs", "mod x; mod y; type Alias = y::Y;"),
            ("a/x.rs", code),
            ("a/y.rs", "use super::x::X;"),
        ]);
        assert_eq!(cycle(&uses(&tree.path().join("a.rs"))).unwrap_or_default(), found, "{code}");
    }
}

#[test]
fn a_cycle_is_found_in_every_spelling() {
    for (file, code, found) in [
        ("a.rs", "use crate::b::B;", "a b a"),
        ("a.rs", "use super::b;", "a b a"),
        ("a.rs", "use crate::{a::{X, Y},\n b::B};", "a b a"),
        ("a.rs", "fn f() { println!(\"{}\", crate::b::g::<u8>()) }", "a b a"),
        ("a.rs", "mod inline { struct S(super::super::b::B); }", "a b a"),
        ("a/child.rs", "use super::super::b::B;", "a b a"),
        ("a/child.rs", "use super::{super::b::B, X};", "a b a"),
        ("elsewhere.rs", "use crate::b::B;", "a b a"),
        ("a.rs", "use crate::B;", "a b a"),
        ("a.rs", "use crate::Renamed;", "a b a"),
        ("a.rs", "use crate::c::C;", "a c b a"),
        ("a.rs", "use crate::InRoot;", "a crate a"),
        ("a.rs", "use crate::*;", "a crate a"),
        ("a.rs", "#[cfg(not(test))] use crate::b::B;", "a b a"),
        ("a/child.rs", "use super::b; pub(crate) struct S; // crate::b", ""),
        ("a.rs", "/// [`crate::b`]\nconst S: &str = \"crate::b\";", ""),
        ("a.rs", "#[cfg(test)] mod tests { use crate::b::B; }", ""),
        ("a.rs", "impl A { #[cfg(test)] fn f(_: crate::B) {} }", ""),
    ] {
        let tree = sample("", file, code);
        assert_eq!(cycle(&uses(&tree.path().join("lib.rs"))).unwrap_or_default(), found, "{code}");
    }
}

#[test]
fn a_table_that_is_out_of_order_or_out_of_date_is_found() {
    for (table, found) in [
        ("//! | `a`, [`b`] | Below `c` |\n//! | `c` | |", ""),
        ("//! | `a`, `c`, `b` | |", "c uses b"),
        ("//! | `a`, `b` | |", "c is not listed"),
        ("//! | `a`, `b`, `c`, `d` | |", "d is no module"),
    ] {
        let tree = sample(table, "a.rs", "");
        assert_eq!(against_the_table(&tree.path().join("lib.rs")).join(", "), found, "{table}");
    }
}

/// A crate in which `c` uses `b` and `b` uses `a`, with `code` added to `file`.
fn sample(docs: &str, file: &str, code: &str) -> tempfile::TempDir {
    let root = format!("{docs}\nmod a; mod b; mod c; pub use b::{{B, Old as Renamed}}; struct InRoot;");
    let tree = tree_of(&[
        ("lib.rs", root.as_str()),
        ("a.rs", "mod child; #[path = \"elsewhere.rs\"] mod moved;"),
        ("a/child.rs", ""),
        ("elsewhere.rs", ""),
        ("b/mod.rs", "use super::a::A;"),
        ("c.rs", "use crate::b::B;"),
    ]);
    let path = tree.path().join(file);
    std::fs::write(&path, [&std::fs::read_to_string(&path).unwrap(), code].join("\n")).unwrap();
    tree
}

fn tree_of(files: &[(&str, &str)]) -> tempfile::TempDir {
    let tree = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = tree.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    tree
}

fn in_repository(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(file)
}

/// One of the shortest cycles, as the names along it.
fn cycle(uses: &Uses) -> Option<String> {
    let cycle_through = |start: &str| {
        let (mut trails, mut seen) = (std::collections::VecDeque::from([vec![start]]), BTreeSet::new());
        while let Some(trail) = trails.pop_front() {
            for next in &uses[*trail.last().unwrap()] {
                let longer = [&trail[..], &[next.as_str()]].concat();
                if next == start {
                    return Some((longer.len(), longer.join(" ")));
                }
                if seen.insert(next) {
                    trails.push_back(longer);
                }
            }
        }
        None
    };
    uses.keys().filter_map(|start| cycle_through(start)).min().map(|(_, names)| names)
}

/// Where the code differs from the table in the documentation of `root`, whose first column lists the modules.
fn against_the_table(root: &Path) -> Vec<String> {
    let (uses, text) = (uses(root), std::fs::read_to_string(root).unwrap());
    let cells = text.lines().filter_map(|line| line.strip_prefix("//! |")?.split('|').next());
    let layers: Vec<&str> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
    let unknown = layers.iter().filter(|layer| !uses.contains_key(**layer));
    let mut offenders: Vec<_> = unknown.map(|layer| format!("{layer} is no module")).collect();
    for (module, used) in uses.iter().filter(|(module, _)| *module != ROOT) {
        let Some(rank) = layers.iter().position(|layer| layer == module) else {
            offenders.push(format!("{module} is not listed"));
            continue;
        };
        let upward = used.iter().filter(|used| !layers[..rank].contains(&used.as_str()));
        offenders.extend(upward.map(|used| format!("{module} uses {used}")));
    }
    offenders
}

fn uses(root: &Path) -> Uses {
    let (dir, stem) = (root.parent().unwrap(), root.file_stem().unwrap().to_str().unwrap());
    let (prefix, below, mut imports) = match stem {
        "lib" | "main" => (Vec::new(), dir.to_owned(), Vec::new()),
        _ => (vec![stem.to_owned()], dir.join(stem), imports_of(&dir.join("lib.rs"), &[])),
    };
    imports.extend(imports_of(root, &prefix));
    let mut named = BTreeMap::<String, Vec<ItemPath>>::new();
    for item in items_of(root) {
        if let Item::Mod(module) = item
            && !is_test(&module.attrs)
        {
            let paths = named.entry(module.ident.to_string()).or_default();
            read_module(module, dir, &below, &prefix, paths);
        }
    }
    let module_of =
        |path: &[String]| path.strip_prefix(&prefix[..])?.first().filter(|name| named.contains_key(*name)).cloned();
    // `None` for a path that does not lead into the root.
    let owner = |path: &ItemPath| {
        let imported = || module_of(&imports.iter().find(|(name, _)| path.starts_with(name))?.1);
        module_of(path).or_else(imported).or_else(|| path.starts_with(&prefix).then(|| ROOT.to_owned()))
    };
    let mut uses = Uses::from([(ROOT.to_owned(), named.keys().cloned().collect())]);
    for (module, paths) in &named {
        uses.insert(module.clone(), paths.iter().filter_map(owner).filter(|used| used != module).collect());
    }
    uses
}

/// Each name that `file`, which is the module `at`, imports, and where it comes from.
fn imports_of(file: &Path, at: &[String]) -> Vec<(ItemPath, ItemPath)> {
    let mut imports = Vec::new();
    for item in items_of(file) {
        if let Item::Use(import) = item
            && !is_test(&import.attrs)
        {
            read_import(&import.tree, at, at, &mut imports);
        }
    }
    imports
}

fn read_import(tree: &UseTree, at: &[String], from: &[String], imports: &mut Vec<(ItemPath, ItemPath)>) {
    match tree {
        UseTree::Path(path) => read_import(&path.tree, at, &step(from, &path.ident), imports),
        UseTree::Group(group) => group.items.iter().for_each(|tree| read_import(tree, at, from, imports)),
        UseTree::Name(name) if name.ident != "self" => imports.push((step(at, &name.ident), step(from, &name.ident))),
        UseTree::Rename(name) => imports.push((step(at, &name.rename), step(from, &name.ident))),
        UseTree::Name(_) | UseTree::Glob(_) => {}
    }
}

/// Where one segment of a path leads.
fn step(from: &[String], segment: &impl ToString) -> ItemPath {
    match segment.to_string().as_str() {
        "crate" => Vec::new(),
        "self" => from.to_vec(),
        "super" => from[..from.len().saturating_sub(1)].to_vec(),
        name => [from, &[name.to_owned()]].concat(),
    }
}

/// Collects the paths that `module` and its children use. `beside` is the directory of the file that
/// declares it, and `below` is where its own file is by default.
fn read_module(module: ItemMod, beside: &Path, below: &Path, parent: &[String], paths: &mut Vec<ItemPath>) {
    let (dir, at) = (below.join(module.ident.to_string()), step(parent, &module.ident));
    let (items, beside, below) = match (module.content, path_attribute(&module.attrs)) {
        (Some((_, items)), _) => (items, dir.clone(), dir),
        (None, Some(path)) => {
            let file = beside.join(path);
            let dir = file.parent().unwrap().to_owned();
            (items_of(&file), dir.clone(), dir)
        }
        (None, None) if dir.join("mod.rs").exists() => (items_of(&dir.join("mod.rs")), dir.clone(), dir),
        (None, None) => (items_of(&dir.with_extension("rs")), below.to_owned(), dir),
    };
    for mut item in items {
        if let Item::Impl(block) = &mut item {
            block.items.retain(|item| !matches!(item, ImplItem::Fn(method) if is_test(&method.attrs)));
        }
        match item {
            _ if is_test(&attributes(&item)) => {}
            Item::Mod(child) => read_module(child, &beside, &below, &at, paths),
            item => read_tokens(item.into_token_stream(), &at, paths),
        }
    }
}

/// Works on tokens, so that paths in the arguments of macros count too.
fn read_tokens(tokens: TokenStream, at: &[String], paths: &mut Vec<ItemPath>) {
    let tokens: Vec<_> = tokens.into_iter().collect();
    for (index, token) in tokens.iter().enumerate() {
        match token {
            // The rest of a path was read with its start.
            _ if index >= 2 && is_separator(&tokens[index - 2..]) => {}
            TokenTree::Group(group) => read_tokens(group.stream(), at, paths),
            TokenTree::Ident(word) if (word == "crate" || word == "super") && is_separator(&tokens[index + 1..]) => {
                follow(&tokens[index..], at, paths);
            }
            _ => {}
        }
    }
}

/// Follows the path or `{...}` group at the start of `tokens`.
fn follow(tokens: &[TokenTree], from: &[String], paths: &mut Vec<ItemPath>) {
    match tokens {
        [TokenTree::Group(group), ..] if group.delimiter() == Delimiter::Brace => {
            let inner: Vec<_> = group.stream().into_iter().collect();
            inner.split(|token| is_punct(token, ',')).for_each(|path| follow(path, from, paths));
        }
        [segment, rest @ ..] if is_separator(rest) => follow(&rest[2..], &step(from, segment), paths),
        [last, ..] => paths.push(step(from, last)),
        [] => {}
    }
}

/// Whether `tokens` start with `::`.
fn is_separator(tokens: &[TokenTree]) -> bool {
    matches!(tokens, [first, second, ..] if is_punct(first, ':') && is_punct(second, ':'))
}

fn is_punct(token: &TokenTree, wanted: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == wanted)
}

fn items_of(file: &Path) -> Vec<Item> {
    let text = std::fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    syn::parse_file(&text).unwrap_or_else(|error| panic!("{}: {error}", file.display())).items
}

fn attributes(item: &Item) -> Vec<Attribute> {
    let leading = |input: syn::parse::ParseStream<'_>| {
        let attributes = input.call(Attribute::parse_outer)?;
        input.parse::<TokenStream>().map(|_| attributes)
    };
    syn::parse::Parser::parse2(leading, item.to_token_stream()).unwrap()
}

fn is_test(attributes: &[Attribute]) -> bool {
    let mut lists = attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok());
    lists.any(|list| list.path.is_ident("cfg") && list.tokens.to_string() == "test")
}

fn path_attribute(attributes: &[Attribute]) -> Option<String> {
    let attribute = attributes.iter().find(|attribute| attribute.path().is_ident("path"))?;
    let value = &attribute.meta.require_name_value().ok()?.value;
    Some(syn::parse2::<syn::LitStr>(value.to_token_stream()).ok()?.value())
}
