//! Reads the modules, items and imports of every library.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use quote::format_ident;
use syn::{Attribute, Item, ItemImpl, ItemMacro, ItemUse, UseTree, Visibility, parse_quote};

use super::macros;

/// A module's path, starting with its crate.
pub(super) type ModulePath = Vec<String>;

/// An item with a name.
pub(super) struct Definition {
    pub(super) module: ModulePath,
    pub(super) name: String,
    pub(super) is_public: bool,
    pub(super) item: Item,
}

/// One name of a `use`, or `*`.
pub(super) struct Import {
    pub(super) name: String,
    pub(super) path: Vec<String>,
    pub(super) is_public: bool,
    pub(super) is_hidden: bool,
}

#[derive(Default)]
pub(super) struct Module {
    /// Indexes into [`Source::definitions`].
    pub(super) definitions: Vec<usize>,
    pub(super) imports: Vec<Import>,
    /// Whether its file starts with `#![doc(hidden)]`.
    pub(super) is_hidden: bool,
}

#[derive(Default)]
pub(super) struct Source {
    pub(super) modules: BTreeMap<ModulePath, Module>,
    pub(super) definitions: Vec<Definition>,
    pub(super) impls: Vec<(ModulePath, ItemImpl)>,
    pub(super) unexpanded: BTreeSet<String>,
    /// The rules of each `macro_rules!`, by crate and name.
    macros: BTreeMap<(String, String), TokenStream>,
    /// Calls wait until their crate is read, because the macro may be in a later module.
    calls: Vec<(ModulePath, ItemMacro)>,
}

impl Source {
    pub(super) fn read(root: &Path) -> Result<Self, String> {
        let mut source = Self::default();
        for directory in ["crds", "node", "operator"].iter().flat_map(|top| libraries(&root.join(top))) {
            let manifest = text(&directory.join("Cargo.toml"))?;
            let name = manifest.lines().find_map(|line| line.strip_prefix("name = \"")?.strip_suffix('"'));
            if let Some(name) = name.filter(|name| name.starts_with("headwater")) {
                let directory = directory.join("src");
                source.add_file(&[name.replace('-', "_")], &directory, &directory.join("lib.rs"))?;
            }
        }
        while let Some((module, call)) = source.calls.pop() {
            let name = call.mac.path.segments.last().map(|last| last.ident.to_string()).unwrap_or_default();
            let rules = source.macros.get(&(module[0].clone(), name.clone()));
            let expanded = rules.and_then(|rules| macros::expand(rules, &call.mac.tokens));
            match expanded.and_then(|tokens| syn::parse2::<syn::File>(without_bodies(tokens)).ok()) {
                Some(file) => source.add(&module, root, file.items)?,
                None => drop(source.unexpanded.insert(format!("{name}! in {}", module.join("::")))),
            }
        }
        Ok(source)
    }

    fn add_file(&mut self, module: &[String], directory: &Path, file: &Path) -> Result<(), String> {
        let file = parse(file)?;
        self.modules.entry(module.to_vec()).or_default().is_hidden = is_hidden(&file.attrs);
        self.add(module, directory, file.items)
    }

    /// Adds items to a module whose submodules are in `directory`.
    fn add(&mut self, module: &[String], directory: &Path, items: Vec<Item>) -> Result<(), String> {
        self.modules.entry(module.to_vec()).or_default();
        for mut item in items.into_iter().filter(|item| !is_for_tests(attributes(item))) {
            match &mut item {
                Item::Use(import) => {
                    let imports = &mut self.modules.entry(module.to_vec()).or_default().imports;
                    flatten(&import.tree, Vec::new(), import, imports);
                }
                Item::Impl(block) => self.impls.push((module.to_vec(), block.clone())),
                Item::Macro(call) => match &call.ident {
                    Some(name) => {
                        self.macros.insert((module[0].clone(), name.to_string()), call.mac.tokens.clone());
                        if has(&call.attrs, "macro_export") {
                            self.define(&module[..1], item);
                        }
                    }
                    None => self.calls.push((module.to_vec(), call.clone())),
                },
                Item::Mod(child) => {
                    let inner = directory.join(child.ident.to_string());
                    let file = Some(inner.with_extension("rs")).filter(|file| file.exists());
                    let path = [module, &[child.ident.to_string()]].concat();
                    match child.content.take() {
                        Some((_, items)) => self.add(&path, &inner, items)?,
                        None => self.add_file(&path, &inner, &file.unwrap_or_else(|| inner.join("mod.rs")))?,
                    }
                    self.define(module, item);
                }
                Item::Struct(spec) => {
                    if let Some(resource) = custom_resource(spec) {
                        self.define(module, resource);
                    }
                    self.define(module, item);
                }
                _ => self.define(module, item),
            }
        }
        Ok(())
    }

    fn define(&mut self, module: &[String], item: Item) {
        let (name, is_public) = match &item {
            Item::Const(it) => (&it.ident, is_public(&it.vis)),
            Item::Enum(it) => (&it.ident, is_public(&it.vis)),
            Item::Fn(it) => (&it.sig.ident, is_public(&it.vis)),
            Item::Macro(ItemMacro { ident: Some(name), .. }) => (name, true),
            Item::Mod(it) => (&it.ident, is_public(&it.vis)),
            Item::Static(it) => (&it.ident, is_public(&it.vis)),
            Item::Struct(it) => (&it.ident, is_public(&it.vis)),
            Item::Trait(it) => (&it.ident, is_public(&it.vis)),
            Item::Type(it) => (&it.ident, is_public(&it.vis)),
            _ => return,
        };
        self.modules.entry(module.to_vec()).or_default().definitions.push(self.definitions.len());
        self.definitions.push(Definition { module: module.to_vec(), name: name.to_string(), is_public, item });
    }
}

pub(super) fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

pub(super) fn has(attributes: &[Attribute], name: &str) -> bool {
    attributes.iter().any(|attribute| attribute.path().is_ident(name))
}

/// What is in the parentheses of each attribute with this name.
pub(super) fn arguments<'a>(attributes: &'a [Attribute], name: &'a str) -> impl Iterator<Item = &'a TokenStream> {
    let named = attributes.iter().filter(move |attribute| attribute.path().is_ident(name));
    named.filter_map(|attribute| Some(&attribute.meta.require_list().ok()?.tokens))
}

pub(super) fn is_hidden(attributes: &[Attribute]) -> bool {
    arguments(attributes, "doc").cloned().flatten().any(|it| matches!(it, TokenTree::Ident(word) if word == "hidden"))
}

pub(super) fn is_for_tests(attributes: &[Attribute]) -> bool {
    arguments(attributes, "cfg").map(ToString::to_string).any(|cfg| cfg == "test" || cfg.starts_with("all (test"))
}

pub(super) fn attributes(item: &Item) -> &[Attribute] {
    match item {
        Item::Const(it) => &it.attrs,
        Item::Enum(it) => &it.attrs,
        Item::Fn(it) => &it.attrs,
        Item::Impl(it) => &it.attrs,
        Item::Macro(it) => &it.attrs,
        Item::Mod(it) => &it.attrs,
        Item::Static(it) => &it.attrs,
        Item::Struct(it) => &it.attrs,
        Item::Trait(it) => &it.attrs,
        Item::Type(it) => &it.attrs,
        Item::Use(it) => &it.attrs,
        _ => &[],
    }
}

/// The struct that kube derives from a spec.
fn custom_resource(spec: &syn::ItemStruct) -> Option<Item> {
    let tokens: Vec<String> = arguments(&spec.attrs, "kube").cloned().flatten().map(|it| it.to_string()).collect();
    let value = |key: &str| {
        let found = tokens.windows(3).find(|window| window[0] == key && window[1] == "=")?;
        Some(format_ident!("{}", found[2].trim_matches('"')))
    };
    let (kind, spec, visibility, status) = (value("kind")?, &spec.ident, &spec.vis, value("status").into_iter());
    Some(parse_quote! { #visibility struct #kind { pub spec: #spec, #(pub status: Option<#status>,)* } })
}

fn flatten(tree: &UseTree, mut path: Vec<String>, whole: &ItemUse, imports: &mut Vec<Import>) {
    let import =
        |name, path| Import { name, path, is_public: is_public(&whole.vis), is_hidden: is_hidden(&whole.attrs) };
    let (last, name) = match tree {
        UseTree::Path(step) => {
            path.push(step.ident.to_string());
            return flatten(&step.tree, path, whole, imports);
        }
        UseTree::Group(group) => {
            return group.items.iter().for_each(|tree| flatten(tree, path.clone(), whole, imports));
        }
        UseTree::Glob(_) => return imports.push(import("*".to_owned(), path)),
        UseTree::Name(it) => (&it.ident, None),
        UseTree::Rename(it) => (&it.ident, Some(it.rename.to_string())),
    };
    if last != "self" {
        path.push(last.to_string());
    }
    imports.extend(name.or_else(|| path.last().cloned()).map(|name| import(name, path)));
}

/// The directories at or below this one that hold a library.
fn libraries(directory: &Path) -> Vec<PathBuf> {
    if !directory.join("Cargo.toml").exists() {
        return Vec::new();
    }
    let below = std::fs::read_dir(directory).into_iter().flatten().flatten().flat_map(|entry| libraries(&entry.path()));
    let mut found: Vec<_> = below.chain(directory.join("src/lib.rs").exists().then(|| directory.to_owned())).collect();
    found.sort();
    found
}

#[expect(clippy::disallowed_methods, reason = "reads the sources, not a store")]
fn text(file: &Path) -> Result<String, String> {
    std::fs::read_to_string(file).map_err(|error| format!("{}: {error}", file.display()))
}

fn parse(file: &Path) -> Result<syn::File, String> {
    let tokens = text(file)?.parse::<TokenStream>().map_err(syn::Error::from);
    let parsed = tokens.and_then(|tokens| syn::parse2::<syn::File>(without_bodies(tokens)));
    parsed.map_err(|error| format!("{}: {error}", file.display()))
}

/// Empties every function, since parsing their statements would take most of the time.
fn without_bodies(tokens: TokenStream) -> TokenStream {
    let (mut is_after_fn, mut is_in_signature) = (false, false);
    let emptied = tokens.into_iter().map(|token| -> TokenTree {
        // `fn(u8)` is a type.
        is_in_signature |= is_after_fn && matches!(token, TokenTree::Ident(_));
        is_after_fn = matches!(&token, TokenTree::Ident(word) if word == "fn");
        match &token {
            TokenTree::Punct(mark) if mark.as_char() == ';' => is_in_signature = false,
            TokenTree::Group(group) if group.delimiter() == Delimiter::Brace => {
                let is_body = std::mem::take(&mut is_in_signature);
                let inside = if is_body { TokenStream::new() } else { without_bodies(group.stream()) };
                return Group::new(Delimiter::Brace, inside).into();
            }
            _ => {}
        }
        token
    });
    emptied.collect()
}
