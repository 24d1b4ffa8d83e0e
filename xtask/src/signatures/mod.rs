//! Checks that no public signature exposes a private dependency. openraft and bincode are
//! implementation details that may be replaced.
//!
//! The check parses the sources with `syn`. It covers every `pub` item outside tests, with its
//! fields, variants, methods, bounds and derives, and the trait implementations of public types.
//! Names are resolved through `use`, `type` and re-exports within the crate ([`names`]). The
//! `unreachable_pub` lint guarantees that `pub` items really are exported.
//!
//! The output of the crate's own macros is not inspected. A macro of a private dependency that
//! generates a public item is detected.

mod names;

use crate::tree::{SourceFile, Tree};
use names::{Names, is_private_dependency};

pub(crate) use names::is_test;
use proc_macro2::{TokenStream, TokenTree};
use std::collections::BTreeSet;
use syn::visit::{self, Visit};
use syn::{
    Attribute, Field, Fields, ImplItem, Item, ItemImpl, ItemMacro, ItemTrait, Path, Type, UseTree,
    Visibility,
};

pub(crate) fn check(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    for one in tree.crates() {
        let directory = format!("{}/src/", one.directory);
        let files = tree.rust().filter(|file| file.path.starts_with(&directory));
        match parse(files) {
            Ok(files) => check_crate(&files, &mut problems),
            Err(problem) => problems.push(problem),
        }
    }
    problems
}

/// A parsed source file.
struct Parsed<'a> {
    path: &'a str,
    items: Vec<Item>,
}

fn parse<'a>(files: impl Iterator<Item = &'a SourceFile>) -> Result<Vec<Parsed<'a>>, String> {
    files
        .map(|file| match syn::parse_file(&file.text) {
            Ok(parsed) => Ok(Parsed {
                path: &file.path,
                items: parsed.items,
            }),
            Err(error) => Err(format!("{}: {error}", file.path)),
        })
        .collect()
}

fn check_crate(files: &[Parsed<'_>], problems: &mut Vec<String>) {
    let aliases = names::aliases(files.iter().map(|file| file.items.as_slice()));
    let public: BTreeSet<String> = files
        .iter()
        .flat_map(|file| names::public_types(&file.items))
        .collect();
    let names = files.iter().map(|file| Names::of(&file.items, &aliases));
    let names: Vec<Names> = names.collect();
    let defined = names.iter().flat_map(Names::defined).cloned();
    let hidden = defined.filter(|name| !public.contains(name)).collect();
    for (file, names) in files.iter().zip(&names) {
        let mut checker = ApiChecker {
            names,
            hidden: &hidden,
            found: BTreeSet::new(),
        };
        checker.items(&file.items);
        let found = checker.found.into_iter();
        problems.extend(found.map(|what| format!("{}: {what}", file.path)));
    }
}

/// A checker for the public items of one file.
struct ApiChecker<'a> {
    names: &'a Names,
    /// Names of the crate's private types. Their `impl` blocks may be in other files than their
    /// definitions.
    hidden: &'a BTreeSet<String>,
    found: BTreeSet<String>,
}

impl ApiChecker<'_> {
    fn items(&mut self, items: &[Item]) {
        for item in items {
            self.item(item);
        }
    }

    fn item(&mut self, item: &Item) {
        match item {
            Item::Mod(module) if !is_test(&module.attrs) => {
                self.items(module.content.as_ref().map_or(&[], |(_, items)| items));
            }
            Item::Impl(block) => self.block(block),
            Item::Macro(call) => self.macro_call(call),
            Item::Use(uses) if is_public(&uses.vis) => self.re_export(&uses.tree, &mut Vec::new()),
            Item::ExternCrate(one)
                if is_public(&one.vis) && is_private_dependency(&one.ident.to_string()) =>
            {
                self.report("pub extern crate", &one.ident);
            }
            Item::Fn(one) if is_public(&one.vis) => {
                let named = self.mentions(|checker| checker.visit_signature(&one.sig));
                self.report_all(&format!("pub fn {}", one.sig.ident), named);
            }
            Item::Struct(one) if is_public(&one.vis) => {
                let named = self.mentions(|checker| checker.visit_generics(&one.generics));
                let place = format!("pub struct {}", one.ident);
                self.report_all(&place, named);
                self.fields(&place, &one.fields, false);
                self.derives(&place, &one.attrs);
            }
            Item::Union(one) if is_public(&one.vis) => {
                let named = self.mentions(|checker| checker.visit_item_union(one));
                self.report_all(&format!("pub union {}", one.ident), named);
            }
            Item::Enum(one) if is_public(&one.vis) => {
                let named = self.mentions(|checker| checker.visit_generics(&one.generics));
                let place = format!("pub enum {}", one.ident);
                self.report_all(&place, named);
                for variant in &one.variants {
                    self.fields(&place, &variant.fields, true);
                }
                self.derives(&place, &one.attrs);
            }
            Item::Type(one) if is_public(&one.vis) => {
                let named = self.mentions(|checker| checker.visit_item_type(one));
                self.report_all(&format!("pub type {}", one.ident), named);
            }
            Item::Const(one) if is_public(&one.vis) => {
                let named = self.mentions(|checker| checker.visit_type(&one.ty));
                self.report_all(&format!("pub const {}", one.ident), named);
            }
            Item::Static(one) if is_public(&one.vis) => {
                let named = self.mentions(|checker| checker.visit_type(&one.ty));
                self.report_all(&format!("pub static {}", one.ident), named);
            }
            Item::Trait(one) if is_public(&one.vis) => self.check_trait(one),
            _ => {}
        }
    }

    /// Checks a trait. Its items are as public as the trait, but the bodies of default methods are
    /// not part of the API.
    fn check_trait(&mut self, definition: &ItemTrait) {
        let mut bare = definition.clone();
        for item in &mut bare.items {
            if let syn::TraitItem::Fn(method) = item {
                method.default = None;
            }
        }
        let named = self.mentions(|checker| checker.visit_item_trait(&bare));
        self.report_all(&format!("pub trait {}", definition.ident), named);
    }

    fn fields(&mut self, place: &str, fields: &Fields, all: bool) {
        let shown = |field: &&Field| all || is_public(&field.vis);
        for field in fields.iter().filter(shown) {
            let named = self.mentions(|checker| checker.visit_type(&field.ty));
            self.report_all(place, named);
        }
    }

    /// Checks an `impl` block. The implementations for a public type are part of the API.
    fn block(&mut self, block: &ItemImpl) {
        let Some(of) = last_of(&block.self_ty) else {
            return;
        };
        if self.hidden.contains(&of) || is_test(&block.attrs) {
            return;
        }
        let head = self.mentions(|checker| {
            checker.visit_generics(&block.generics);
            checker.visit_type(&block.self_ty);
            if let Some((path, _)) = &block.trait_ {
                checker.visit_path(path);
            }
        });
        self.report_all(&format!("impl for {of}"), head);
        for item in &block.items {
            self.block_item(&of, block.trait_.is_some(), item);
        }
    }

    fn block_item(&mut self, of: &str, is_trait: bool, item: &ImplItem) {
        let shown = |vis: &Visibility| is_trait || is_public(vis);
        let named = match item {
            ImplItem::Fn(one) if shown(&one.vis) => {
                self.mentions(|checker| checker.visit_signature(&one.sig))
            }
            ImplItem::Const(one) if shown(&one.vis) => {
                self.mentions(|checker| checker.visit_type(&one.ty))
            }
            ImplItem::Type(one) if shown(&one.vis) => {
                self.mentions(|checker| checker.visit_type(&one.ty))
            }
            _ => BTreeSet::new(),
        };
        self.report_all(&format!("impl of {of}"), named);
    }

    fn re_export(&mut self, tree: &UseTree, before: &mut Vec<String>) {
        match tree {
            UseTree::Path(step) => {
                before.push(step.ident.to_string());
                self.re_export(&step.tree, before);
                before.pop();
            }
            UseTree::Group(group) => {
                for one in &group.items {
                    self.re_export(one, before);
                }
            }
            UseTree::Name(name) => self.re_exported(before, &name.ident.to_string()),
            UseTree::Rename(name) => self.re_exported(before, &name.ident.to_string()),
            UseTree::Glob(_) => self.re_exported(before, "*"),
        }
    }

    fn re_exported(&mut self, before: &[String], name: &str) {
        let path: Vec<&str> = before.iter().map(String::as_str).chain([name]).collect();
        if self.names.is_private_path(&path) {
            self.report("pub use", path.join("::"));
        }
    }

    fn derives(&mut self, place: &str, attributes: &[Attribute]) {
        for attribute in attributes
            .iter()
            .filter(|one| one.path().is_ident("derive"))
        {
            let list = attribute.parse_args_with(
                syn::punctuated::Punctuated::<Path, syn::Token![,]>::parse_terminated,
            );
            for path in list.into_iter().flatten() {
                let named = self.mentions(|checker| checker.visit_path(&path));
                self.report_all(place, named);
            }
        }
    }

    /// Checks for a macro of a private dependency that generates a public item, and for an exported
    /// macro that refers to a private dependency.
    fn macro_call(&mut self, call: &ItemMacro) {
        let words = words(call.mac.tokens.clone());
        let exported = call
            .attrs
            .iter()
            .any(|one| one.path().is_ident("macro_export"));
        let made = words.windows(2).any(|two| two[0] == "pub" && two[1] != "(");
        let path = self.mentions(|checker| checker.visit_path(&call.mac.path));
        if made {
            self.report_all("a macro that generates a public item", path);
        }
        for word in words
            .iter()
            .filter(|word| exported && is_private_dependency(word))
        {
            self.report("#[macro_export]", word);
        }
    }

    /// Returns the paths into private dependencies that `visit` encounters.
    fn mentions(&self, visit: impl FnOnce(&mut Mentions<'_>)) -> BTreeSet<String> {
        let mut mentions = Mentions {
            names: self.names,
            found: BTreeSet::new(),
        };
        visit(&mut mentions);
        mentions.found
    }

    fn report_all(&mut self, place: &str, named: BTreeSet<String>) {
        for path in named {
            self.report(place, path);
        }
    }

    fn report(&mut self, place: &str, named: impl std::fmt::Display) {
        self.found.insert(format!(
            "{place} exposes {named}, which belongs to a private dependency"
        ));
    }
}

/// A visitor that collects paths into private dependencies.
struct Mentions<'a> {
    names: &'a Names,
    found: BTreeSet<String>,
}

impl<'ast> Visit<'ast> for Mentions<'_> {
    fn visit_path(&mut self, path: &'ast Path) {
        let segments: Vec<String> = path
            .segments
            .iter()
            .map(|one| one.ident.to_string())
            .collect();
        let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
        if self.names.is_private_path(&segments) {
            self.found.insert(segments.join("::"));
        }
        visit::visit_path(self, path);
    }
}

pub(crate) fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

/// Returns the last path segment of a type, looking through references: `Vec` for
/// `std::vec::Vec<T>`.
fn last_of(of: &Type) -> Option<String> {
    match of {
        Type::Path(path) => Some(path.path.segments.last()?.ident.to_string()),
        Type::Reference(to) => last_of(&to.elem),
        _ => None,
    }
}

/// Flattens a token stream into words, with `(` for each opening parenthesis.
fn words(tokens: TokenStream) -> Vec<String> {
    tokens.into_iter().flat_map(words_of).collect()
}

fn words_of(token: TokenTree) -> Vec<String> {
    match token {
        TokenTree::Group(group) => {
            let opens = match group.delimiter() {
                proc_macro2::Delimiter::Parenthesis => "(",
                _ => "{",
            };
            let inner = words(group.stream());
            [opens.to_owned()].into_iter().chain(inner).collect()
        }
        other => vec![other.to_string()],
    }
}

#[cfg(test)]
mod tests;
