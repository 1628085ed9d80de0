//! Spells types and signatures in one way, however the source imports, aliases or formats them.

use std::collections::BTreeMap;

use quote::{ToTokens, format_ident};
use syn::visit_mut::{self, VisitMut};
use syn::{FnArg, Generics, Item, PathSegment, Signature, Type};

use super::names::{Namespace, Target, segments};
use super::source::Source;

/// Spells what is written in one module.
#[derive(Clone, Copy)]
pub(super) struct Speller<'a> {
    pub(super) source: &'a Source,
    /// The path under which each public definition is recorded.
    pub(super) paths: &'a BTreeMap<usize, String>,
    pub(super) module: &'a [String],
    /// What `Self` stands for.
    pub(super) own: Option<&'a Type>,
}

impl Speller<'_> {
    pub(super) fn ty(mut self, ty: &Type) -> String {
        let mut ty = ty.clone();
        self.visit_type_mut(&mut ty);
        text(&ty)
    }

    /// A trait as a `derive` names it.
    pub(super) fn trait_name(mut self, path: &syn::Path) -> String {
        let mut path = path.clone();
        self.visit_path_mut(&mut path);
        text(&path.segments.last()).replace("<'de>", "").replace("KubeSchema", "JsonSchema")
    }

    pub(super) fn bound(mut self, bound: &syn::TypeParamBound) -> String {
        let mut bound = bound.clone();
        self.visit_type_param_bound_mut(&mut bound);
        text(&bound)
    }

    /// The parameters, and the `where` clause with a space before it.
    pub(super) fn generics(mut self, generics: &Generics) -> (String, String) {
        let mut generics = generics.clone();
        self.visit_generics_mut(&mut generics);
        (text(&generics), generics.where_clause.map(|clause| format!(" {}", text(&clause))).unwrap_or_default())
    }

    /// Without the names of the arguments, which no caller depends on.
    pub(super) fn signature(self, signature: &Signature) -> String {
        let inputs = signature.inputs.iter().map(|input| match input {
            FnArg::Receiver(receiver) => format!("self: {}", Speller { own: None, ..self }.ty(&type_of(receiver))),
            FnArg::Typed(argument) => self.ty(&argument.ty),
        });
        let inputs = inputs.collect::<Vec<_>>().join(", ");
        let output = match &signature.output {
            syn::ReturnType::Default => String::new(),
            syn::ReturnType::Type(_, ty) => format!(" -> {}", self.ty(ty)),
        };
        let (parameters, clause) = self.generics(&signature.generics);
        let asyncness = if signature.asyncness.is_some() { " async" } else { "" };
        let safety = if matches!(signature.safety, syn::Safety::Unsafe(_)) { " unsafe" } else { "" };
        format!("fn{parameters}({inputs}){asyncness}{safety}{output}{clause}")
    }
}

fn type_of(receiver: &syn::Receiver) -> Type {
    match &receiver.kind {
        syn::ReceiverKind::Reference(_, lifetime, mutability) => syn::parse_quote!(&#lifetime #mutability Self),
        syn::ReceiverKind::Typed(_, ty) => (**ty).clone(),
        _ => syn::parse_quote!(Self),
    }
}

impl VisitMut for Speller<'_> {
    fn visit_type_mut(&mut self, ty: &mut Type) {
        if let Type::Path(named) = ty {
            if let Some(own) = self.own.filter(|_| named.path.is_ident("Self")) {
                *ty = own.clone();
                return Speller { own: None, ..*self }.visit_type_mut(ty);
            }
            if let Some(Target::Defined(id)) =
                self.source.resolve(self.module, &segments(&named.path), Namespace::Types)
                && let Item::Type(alias) = &self.source.definitions[id].item
                && alias.generics.params.is_empty()
            {
                *ty = (*alias.ty).clone();
                return Speller { module: &self.source.definitions[id].module, ..*self }.visit_type_mut(ty);
            }
        }
        visit_mut::visit_type_mut(self, ty);
    }

    fn visit_type_path_mut(&mut self, named: &mut syn::TypePath) {
        // In `<T as Trait>::Item`, the position of `as` counts segments, so they must stay.
        match &mut named.qself {
            Some(qualified) => self.visit_type_mut(&mut qualified.ty),
            None => self.visit_path_mut(&mut named.path),
        }
    }

    /// A library's item becomes its crate and name, and any other the path that it was imported by.
    fn visit_path_mut(&mut self, path: &mut syn::Path) {
        visit_mut::visit_path_mut(self, path);
        let names = match self.source.resolve(self.module, &segments(path), Namespace::Types) {
            Some(Target::Foreign(names)) => names,
            Some(Target::Defined(id)) => {
                let it = &self.source.definitions[id];
                let recorded =
                    self.paths.get(&id).and_then(|it| Some((it.split_once("::")?.0, it.rsplit_once("::")?.1)));
                let (library, name) = recorded.unwrap_or((&it.module[0], &it.name));
                vec![library.trim_start_matches("headwater_").to_owned(), name.to_owned()]
            }
            _ => return,
        };
        let arguments = path.segments.pop().map(|last| last.arguments).unwrap_or_default();
        path.leading_colon = None;
        path.segments = names.iter().map(|name| PathSegment::from(format_ident!("{name}"))).collect();
        if let Some(last) = path.segments.last_mut() {
            last.arguments = arguments;
        }
    }
}

pub(super) fn is_in_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Tokens with conventional spaces, and without trailing commas.
pub(super) fn text(tokens: &impl ToTokens) -> String {
    let mut tight = String::new();
    for piece in tokens.to_token_stream().to_string().split_whitespace() {
        if tight.ends_with(is_in_name) && piece.starts_with(is_in_name) {
            tight.push(' ');
        }
        tight.push_str(piece);
    }
    let spaced = [(",)", ")"), (",>", ">"), (",", ", "), ("->", " -> "), ("+", " + "), ("=", " = ")];
    spaced.iter().fold(tight.trim_end_matches(',').to_owned(), |text, (from, to)| text.replace(from, to))
}
