//! States what a program may rely on in each public item.

use std::collections::{BTreeMap, BTreeSet};

use quote::format_ident;
use syn::punctuated::Punctuated;
use syn::{Attribute, Fields, ImplItem, Item, ItemImpl, Signature, Token, TraitItem, Type, parse_quote};

use super::names::{Export, Namespace, Target, segments};
use super::source::{Definition, Source, arguments, attributes, has, is_for_tests, is_hidden, is_public};
use super::spelling::{Speller, text};
use super::{AND, IF, Listed, THAT, UNNAMED};

/// Configuration, spec and status structs may gain fields if they have a `Default`. They are the structs of the CRDs, and
/// those whose name ends in one of these.
const MAY_GROW: [&str; 10] =
    ["Args", "Config", "Facts", "Info", "Limits", "Options", "Report", "Settings", "Spec", "Status"];

/// Every fact. An item with several paths is described under one, which is among `released` if possible, so that neither a
/// move nor a new name changes its facts.
pub(super) fn all(source: &Source, released: &BTreeSet<&str>) -> BTreeSet<String> {
    of(source, &source.exports(), released, None)
}

/// The facts of a new release. They omit the hidden items that are not `listed`.
pub(super) fn promised(source: &Source, listed: &Listed<'_>) -> BTreeSet<String> {
    let exports = source.exports();
    let shown = exports.iter().filter(|export| !export.is_hidden).map(|export| export.path.as_str());
    of(source, &exports, &shown.chain(listed.paths.iter().copied()).collect(), Some(listed))
}

fn of(source: &Source, exports: &[Export], released: &BTreeSet<&str>, listed: Option<&Listed<'_>>) -> BTreeSet<String> {
    let paths = recorded_paths(source, exports, released);
    let hidden = hidden_definitions(source, exports);
    let speller = |module| Speller { source, paths: &paths, module, own: None };
    let mut facts = Facts { listed, ..Facts::default() };
    for Export { path, target, is_hidden } in exports {
        match target {
            _ if facts.omits(path, *is_hidden) => {}
            Target::Defined(id) if source.as_module(target).is_some() => {
                facts.add(path, &format!("mod{}", condition(attributes(&source.definitions[*id].item))));
            }
            Target::Crate(_) => facts.add(path, "mod"),
            Target::Defined(id) if paths[id] == *path => {}
            Target::Defined(id) => facts.add(path, &format!("is {}", paths[id])),
            Target::Foreign(foreign) => facts.add(path, &format!("is {}", foreign.join("::"))),
        }
    }
    for (module, block) in &source.impls {
        facts.implementation(Speller { own: Some(&block.self_ty), ..speller(module) }, block, &hidden);
    }
    for (id, path) in &paths {
        let definition = &source.definitions[*id];
        facts.in_hidden = hidden.contains(id);
        if !facts.omits(path, false) {
            facts.definition(speller(&definition.module), path, definition);
        }
    }
    for (path, traits) in std::mem::take(&mut facts.traits) {
        let kept: BTreeSet<_> = traits.into_iter().filter_map(|(name, is_kept)| is_kept.then_some(name)).collect();
        if !kept.is_empty() {
            facts.add(&path, &list("implements", kept));
        }
    }
    facts.lines
}

/// The definitions whose public paths are all hidden, or that have none and are hidden themselves.
fn hidden_definitions(source: &Source, exports: &[Export]) -> BTreeSet<usize> {
    let exported = |is_hidden| {
        exports.iter().filter_map(move |export| match export.target {
            Target::Defined(id) if export.is_hidden == is_hidden => Some(id),
            _ => None,
        })
    };
    let marked = (0..source.definitions.len()).filter(|id| source.is_hidden(&Target::Defined(*id)));
    let shown: BTreeSet<_> = exported(false).collect();
    marked.chain(exported(true)).filter(|id| !shown.contains(id)).collect()
}

fn recorded_paths(source: &Source, exports: &[Export], released: &BTreeSet<&str>) -> BTreeMap<usize, String> {
    let mut candidates = BTreeSet::new();
    for Export { path, target, .. } in exports {
        if let Target::Defined(id) = target {
            candidates.insert((*id, !released.contains(path.as_str()), false, path.clone()));
        }
    }
    // A public type without a public path still reaches callers, through a signature.
    for (id, it) in source.definitions.iter().enumerate() {
        if it.is_public && matches!(it.item, Item::Enum(_) | Item::Struct(_) | Item::Trait(_)) {
            let path = format!("{}{UNNAMED}{}", it.module[0], it.name);
            candidates.insert((id, !released.contains(path.as_str()), true, path));
        }
    }
    // The best candidate comes last, and stays.
    let mut paths = BTreeMap::new();
    paths.extend(candidates.into_iter().rev().map(|(id, _, _, path)| (id, path)));
    paths
}

#[derive(Default)]
struct Facts<'a> {
    lines: BTreeSet<String>,
    /// What each type implements, and whether to state it.
    traits: BTreeMap<String, BTreeMap<String, bool>>,
    /// The only hidden items to state. `None` states all.
    listed: Option<&'a Listed<'a>>,
    /// Whether the definition or `impl` block at hand is hidden, and all its members with it.
    in_hidden: bool,
}

impl Facts<'_> {
    fn omits(&self, path: &str, is_hidden: bool) -> bool {
        (is_hidden || self.in_hidden) && self.listed.is_some_and(|listed| !listed.paths.contains(path))
    }

    fn omits_trait(&self, path: &str, name: &str) -> bool {
        self.in_hidden && self.listed.is_some_and(|listed| !listed.traits.contains(&(path, name)))
    }

    fn implements(&mut self, path: &str, name: String) {
        let is_kept = !self.omits_trait(path, &name);
        *self.traits.entry(path.to_owned()).or_default().entry(name).or_default() |= is_kept;
    }

    fn add(&mut self, path: &str, fact: &str) {
        self.lines.insert(format!("{path} {fact}"));
    }

    fn function(&mut self, speller: Speller<'_>, path: &str, signature: &Signature, suffix: &str) {
        self.add(path, &format!("{}{suffix}", speller.signature(signature)));
        if signature.constness.is_some() {
            self.add(path, "evaluates at compile time");
        }
    }

    fn definition(&mut self, speller: Speller<'_>, path: &str, definition: &Definition) {
        let cfg = condition(attributes(&definition.item));
        let heading = |kind: &str, generics| {
            let (parameters, clause) = speller.generics(generics);
            format!("{kind}{parameters}{clause}{cfg}")
        };
        let name = format_ident!("{}", definition.name);
        let own: Type = parse_quote!(#name);
        let inside = Speller { own: Some(&own), ..speller };
        match &definition.item {
            Item::Const(it) => self.add(path, &format!("const {}{cfg}", speller.ty(&it.ty))),
            Item::Static(it) => self.add(path, &format!("static {}{cfg}", speller.ty(&it.ty))),
            Item::Macro(_) => self.add(path, &format!("macro{cfg}")),
            Item::Fn(it) => self.function(speller, path, &it.sig, &cfg),
            Item::Type(it) => {
                self.add(path, &heading("type", &it.generics));
                self.add(path, &format!("is {}", speller.ty(&it.ty)));
            }
            Item::Struct(it) => {
                self.add(path, &heading("struct", &it.generics));
                self.derives(inside, path, &it.attrs, it.fields.iter());
                let is_settings =
                    definition.module[0] == "headwater_crds" || MAY_GROW.iter().any(|end| path.ends_with(end));
                let may_grow =
                    is_settings && self.traits.get(path).is_some_and(|traits| traits.contains_key("Default"));
                let is_closed =
                    !has(&it.attrs, "non_exhaustive") && it.fields.iter().all(|field| is_public(&field.vis));
                let names = self.fields(inside, path, &it.fields, |field| is_public(&field.vis));
                match (is_closed, may_grow, names) {
                    (true, true, _) => self.add(path, "takes ..Default::default()"),
                    (true, false, Some(names)) => self.add(path, &names),
                    _ => {}
                }
            }
            Item::Enum(it) => {
                self.add(path, &heading("enum", &it.generics));
                self.derives(inside, path, &it.attrs, it.variants.iter().flat_map(|variant| &variant.fields));
                self.variants(inside, path, it);
            }
            Item::Trait(it) => {
                self.add(path, &heading("trait", &it.generics));
                self.trait_items(speller, path, it);
            }
            _ => {}
        }
    }

    /// Adds the visible fields, and returns the fact that there are no others, unless one is omitted.
    fn fields(
        &mut self,
        speller: Speller<'_>,
        path: &str,
        fields: &Fields,
        is_visible: fn(&syn::Field) -> bool,
    ) -> Option<String> {
        let (mut names, mut is_complete) = (BTreeSet::new(), true);
        for (field, member) in fields.iter().zip(fields.members()).filter(|(field, _)| is_visible(field)) {
            let name = text(&member);
            let path = format!("{path}.{name}");
            if self.omits(&path, is_hidden(&field.attrs)) {
                is_complete = false;
                continue;
            }
            self.add(&path, &format!("field {}{}", speller.ty(&field.ty), condition(&field.attrs)));
            names.insert(name);
        }
        is_complete.then(|| list(if matches!(fields, Fields::Unit) { "has nothing" } else { "has only" }, names))
    }

    fn variants(&mut self, speller: Speller<'_>, path: &str, item: &syn::ItemEnum) {
        let variants = || item.variants.iter().filter(|variant| !is_for_tests(&variant.attrs));
        let mut is_complete = true;
        for variant in variants() {
            let path = format!("{path}::{}", variant.ident);
            if self.omits(&path, is_hidden(&variant.attrs)) {
                is_complete = false;
                continue;
            }
            let value =
                variant.discriminant.as_ref().map(|(_, value)| format!(" = {}", text(value))).unwrap_or_default();
            let names = self.fields(speller, &path, &variant.fields, |_| true);
            let names = names.filter(|_| !has(&variant.attrs, "non_exhaustive"));
            let shape = names.map(|names| format!("{THAT}{names}")).unwrap_or_default();
            self.add(&path, &format!("variant{value}{shape}{}", condition(&variant.attrs)));
        }
        if is_complete && !has(&item.attrs, "non_exhaustive") {
            self.add(path, &list("has only", variants().map(|variant| variant.ident.to_string()).collect()));
        }
    }

    fn derives<'a>(
        &mut self,
        speller: Speller<'_>,
        path: &str,
        attributes: &[Attribute],
        fields: impl Iterator<Item = &'a syn::Field>,
    ) {
        let lists = attributes.iter().filter(|attribute| attribute.path().is_ident("derive"));
        let derived = lists.flat_map(|list| list.parse_args_with(Punctuated::<syn::Path, Token![,]>::parse_terminated));
        let mut traits: BTreeSet<_> = derived.flatten().map(|name| speller.trait_name(&name)).collect();
        // thiserror derives these too.
        if traits.contains("Error") {
            traits.insert("Display".to_owned());
            traits.extend(fields.filter(|it| has(&it.attrs, "from")).map(|it| format!("From<{}>", speller.ty(&it.ty))));
        }
        for name in traits {
            self.implements(path, name);
        }
    }

    fn trait_items(&mut self, speller: Speller<'_>, path: &str, item: &syn::ItemTrait) {
        self.add(path, &list("extends", item.supertraits.iter().map(|bound| speller.bound(bound)).collect()));
        let (mut required, mut is_dyn_compatible, mut is_complete) = (BTreeSet::new(), true, true);
        for member in &item.items {
            let (name, attributes, fact, has_default) = match member {
                TraitItem::Fn(it) => {
                    is_dyn_compatible &= allows_dyn(&it.sig);
                    (&it.sig.ident, &it.attrs, speller.signature(&it.sig), it.default.is_some())
                }
                TraitItem::Const(it) => {
                    is_dyn_compatible = false;
                    (&it.ident, &it.attrs, format!("const {}", speller.ty(&it.ty)), it.default.is_some())
                }
                TraitItem::Type(it) => (
                    &it.ident,
                    &it.attrs,
                    list("type", it.bounds.iter().map(|bound| speller.bound(bound)).collect()),
                    false,
                ),
                _ => continue,
            };
            let path = format!("{path}::{name}");
            if self.omits(&path, is_hidden(attributes)) {
                is_complete &= has_default;
                continue;
            }
            self.add(&path, &fact);
            required.extend((!has_default).then(|| name.to_string()));
        }
        if is_complete {
            self.add(path, &list("requires", required));
        }
        if is_dyn_compatible {
            self.add(path, "allows dyn");
        }
    }

    fn implementation(&mut self, speller: Speller<'_>, block: &ItemImpl, hidden: &BTreeSet<usize>) {
        let defined = |path: &syn::Path| match speller.source.resolve(speller.module, &segments(path), Namespace::Types)
        {
            Some(Target::Defined(id)) => Some(id),
            _ => None,
        };
        let mut involved = Involved(Vec::new());
        syn::visit_mut::VisitMut::visit_type_mut(&mut involved, &mut block.self_ty.clone());
        if let Some((implemented, _)) = &block.trait_ {
            syn::visit_mut::VisitMut::visit_path_mut(&mut involved, &mut implemented.clone());
        }
        let involved: Vec<_> = involved.0.iter().filter_map(defined).collect();
        self.in_hidden = is_hidden(&block.attrs) || involved.iter().any(|id| hidden.contains(id));
        let owner = named(&block.self_ty).and_then(defined).and_then(|id| speller.paths.get(&id));
        let cfg = condition(&block.attrs);
        let (parameters, clause) = speller.generics(&block.generics);
        let Some((implemented, _)) = &block.trait_ else {
            let Some(owner) = owner else { return };
            let own = speller.ty(&block.self_ty);
            let scope = if own.contains('<') { format!(" in impl{parameters} {own}{clause}") } else { String::new() };
            let is_stated =
                |facts: &Self, name: &syn::Ident, visibility: &syn::Visibility, attributes: &[Attribute]| {
                    is_public(visibility)
                        && !is_for_tests(attributes)
                        && !facts.omits(&format!("{owner}::{name}"), is_hidden(attributes))
                };
            for member in &block.items {
                match member {
                    ImplItem::Fn(it) if is_stated(self, &it.sig.ident, &it.vis, &it.attrs) => {
                        let suffix = format!("{scope}{cfg}{}", condition(&it.attrs));
                        self.function(speller, &format!("{owner}::{}", it.sig.ident), &it.sig, &suffix);
                    }
                    ImplItem::Const(it) if is_stated(self, &it.ident, &it.vis, &it.attrs) => {
                        let fact = format!("const {}{scope}{cfg}{}", speller.ty(&it.ty), condition(&it.attrs));
                        self.add(&format!("{owner}::{}", it.ident), &fact);
                    }
                    _ => {}
                }
            }
            return;
        };
        // Nobody can rely on an implementation that involves a private type or trait.
        if involved.iter().any(|id| !speller.paths.contains_key(id)) {
            return;
        }
        let mut name = speller.trait_name(implemented);
        // Of a type that callers cannot name, they meet only the associated types of the standard traits.
        let is_named = !owner.is_some_and(|owner| owner.contains(UNNAMED));
        for member in &block.items {
            if let ImplItem::Type(it) = member
                && (is_named || ["Item", "Output", "Target"].iter().any(|standard| it.ident == standard))
            {
                name += &format!(" with {} = {}", it.ident, speller.ty(&it.ty));
            }
        }
        if let Some(owner) = owner.filter(|_| matches!(*block.self_ty, Type::Path(_))) {
            return self.implements(owner, name + &cfg);
        }
        let fact = format!("{name} for {}{cfg}", speller.ty(&block.self_ty));
        if !self.omits_trait("impl", &fact) {
            self.add("impl", &fact);
        }
    }
}

/// Collects the paths in a type.
struct Involved(Vec<syn::Path>);

impl syn::visit_mut::VisitMut for Involved {
    fn visit_path_mut(&mut self, path: &mut syn::Path) {
        self.0.push(path.clone());
        syn::visit_mut::visit_path_mut(self, path);
    }
}

/// The type or trait that an `impl` block is for.
fn named(ty: &Type) -> Option<&syn::Path> {
    match ty {
        Type::Path(it) => Some(&it.path),
        Type::TraitObject(it) => match it.bounds.first()? {
            syn::TypeParamBound::Trait(bound) => Some(&bound.path),
            _ => None,
        },
        _ => None,
    }
}

/// Whether a trait with this method can be used as `dyn Trait`.
fn allows_dyn(signature: &Signature) -> bool {
    let types =
        signature.inputs.iter().skip(1).map(text).chain([text(&signature.output)]).collect::<Vec<_>>().join(" ");
    let is_static =
        types.replace("Self::", "").split(|c: char| !c.is_alphanumeric()).any(|it| it == "impl" || it == "Self");
    let is_generic = signature.generics.type_params().next().is_some();
    text(&signature.generics.where_clause).contains("Self:Sized")
        || (signature.receiver().is_some() && signature.asyncness.is_none() && !is_generic && !is_static)
}

fn condition(attributes: &[Attribute]) -> String {
    arguments(attributes, "cfg").map(|cfg| format!("{IF}{}", text(cfg))).collect::<Vec<_>>().concat()
}

fn list(kind: &str, members: BTreeSet<String>) -> String {
    format!("{kind} {}", Vec::from_iter(members).join(AND)).trim_end().to_owned()
}
