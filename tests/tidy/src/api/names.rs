//! Resolves paths through modules and imports, and finds every path that another crate can name.

use syn::{Item, Type};

use super::source::{ModulePath, Source, attributes, is_hidden};

/// A module and a function may have the same name.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Namespace {
    Types,
    Values,
}

#[derive(Clone, PartialEq)]
pub(super) enum Target {
    Crate(String),
    /// An index into [`Source::definitions`].
    Defined(usize),
    /// An item of a dependency or the prelude, or a type parameter.
    Foreign(Vec<String>),
}

/// A path that another crate can name.
pub(super) struct Export {
    pub(super) path: String,
    pub(super) target: Target,
    /// Whether the item, or a module or re-export on this path, has `#[doc(hidden)]`.
    pub(super) is_hidden: bool,
}

/// The lookups in progress, since imports may form cycles.
type Trail = Vec<(ModulePath, String, Namespace)>;

pub(super) fn segments(path: &syn::Path) -> Vec<String> {
    path.segments.iter().map(|segment| segment.ident.to_string()).collect()
}

impl Source {
    /// What `path` means in `module`.
    pub(super) fn resolve(&self, module: &[String], path: &[String], namespace: Namespace) -> Option<Target> {
        self.follow(module, path, namespace, &mut Trail::new()).map(|target| self.without_alias(target))
    }

    /// Every public path.
    pub(super) fn exports(&self) -> Vec<Export> {
        let mut found = Vec::new();
        for (root, content) in self.modules.iter().filter(|(module, _)| module.len() == 1) {
            self.export(root, &root[0], content.is_hidden, &mut Vec::new(), &mut found);
        }
        found
    }

    fn export(
        &self,
        module: &[String],
        prefix: &str,
        in_hidden: bool,
        open: &mut Vec<ModulePath>,
        found: &mut Vec<Export>,
    ) {
        if open.iter().any(|outer| outer == module) {
            return;
        }
        open.push(module.to_vec());
        let content = &self.modules[module];
        let defined = content.definitions.iter().filter(|id| self.definitions[**id].is_public);
        let mut names: Vec<_> = defined.map(|&id| (&self.definitions[id].name, Target::Defined(id), false)).collect();
        for import in content.imports.iter().filter(|import| import.is_public) {
            let targets = [Namespace::Types, Namespace::Values]
                .map(|it| self.follow(module, &import.path, it, &mut Trail::new()));
            // A name that one namespace lacks looks foreign there.
            let is_foreign = |target: &Target| matches!(target, Target::Foreign(_));
            let is_own = !targets.iter().flatten().all(is_foreign);
            let targets = targets.into_iter().flatten().filter(|target| is_foreign(target) != is_own);
            names.extend(targets.map(|target| (&import.name, target, import.is_hidden)));
        }
        for (name, target, is_import_hidden) in names {
            let path = format!("{prefix}::{name}");
            match self.as_module(&target) {
                // As in rustdoc, a re-export shows the items of a hidden module.
                Some(inner) if name == "*" => self.export(&inner, prefix, in_hidden || is_import_hidden, open, found),
                inner => {
                    let is_hidden = in_hidden || is_import_hidden || self.is_hidden(&target);
                    if let Some(inner) = inner {
                        self.export(&inner, &path, is_hidden, open, found);
                    }
                    found.push(Export { path, target: self.without_alias(target), is_hidden });
                }
            }
        }
        open.pop();
    }

    /// Whether the item itself has `#[doc(hidden)]`.
    pub(super) fn is_hidden(&self, target: &Target) -> bool {
        self.as_module(target).is_some_and(|module| self.modules[&module].is_hidden)
            || matches!(target, Target::Defined(id) if is_hidden(attributes(&self.definitions[*id].item)))
    }

    pub(super) fn as_module(&self, target: &Target) -> Option<ModulePath> {
        match target {
            Target::Crate(name) => Some(vec![name.clone()]),
            Target::Defined(id) => {
                let it = &self.definitions[*id];
                matches!(it.item, Item::Mod(_)).then(|| it.module.iter().chain([&it.name]).cloned().collect())
            }
            Target::Foreign(_) => None,
        }
    }

    /// `type Old = New;` keeps a name as `use New as Old;` does.
    fn without_alias(&self, target: Target) -> Target {
        if let Target::Defined(id) = target
            && let Item::Type(alias) = &self.definitions[id].item
            && let Type::Path(named) = &*alias.ty
            && named.path.segments.iter().all(|segment| segment.arguments.is_none())
            && let Some(aliased @ Target::Defined(_)) =
                self.resolve(&self.definitions[id].module, &segments(&named.path), Namespace::Types)
        {
            return aliased;
        }
        target
    }

    fn follow(&self, module: &[String], path: &[String], namespace: Namespace, trail: &mut Trail) -> Option<Target> {
        let (last, before) = path.split_last()?;
        let scope = match before {
            [] => module.to_vec(),
            _ => match self.follow(module, before, Namespace::Types, trail)? {
                Target::Foreign(outer) => return Some(Target::Foreign([&outer[..], &path[before.len()..]].concat())),
                outer => self.as_module(&outer)?,
            },
        };
        match last.as_str() {
            "crate" => self.module(&scope[..1]),
            "self" => self.module(&scope),
            "super" => self.module(&scope[..scope.len() - 1]),
            _ => self.look_up(&scope, last, namespace, trail).or_else(|| {
                before.is_empty().then(|| self.module(path).unwrap_or_else(|| Target::Foreign(path.to_vec())))
            }),
        }
    }

    fn module(&self, path: &[String]) -> Option<Target> {
        match path.split_last()? {
            (name, []) => self.modules.contains_key(path).then(|| Target::Crate(name.clone())),
            (name, parent) => self.look_up(parent, name, Namespace::Types, &mut Trail::new()),
        }
    }

    fn look_up(&self, module: &[String], name: &str, namespace: Namespace, trail: &mut Trail) -> Option<Target> {
        let content = &self.modules[module];
        let defined = content.definitions.iter().find(|id| {
            let it = &self.definitions[**id];
            let is_value = matches!(it.item, Item::Const(_) | Item::Fn(_) | Item::Macro(_) | Item::Static(_));
            it.name == name && is_value == (namespace == Namespace::Values)
        });
        let step = (module.to_vec(), name.to_owned(), namespace);
        if defined.is_some() || trail.contains(&step) {
            return defined.copied().map(Target::Defined);
        }
        trail.push(step);
        let mut named = content.imports.iter().filter(|import| import.name == name);
        let found = named.find_map(|import| self.follow(module, &import.path, namespace, trail)).or_else(|| {
            content.imports.iter().filter(|import| import.name == "*").find_map(|glob| {
                let inner = self.as_module(&self.follow(module, &glob.path, Namespace::Types, trail)?)?;
                self.look_up(&inner, name, namespace, trail)
            })
        });
        trail.pop();
        found
    }
}
