//! Prints types and signatures in a form that doesn't depend on how the source spells them.
//!
//! Paths are resolved, aliases and constants are replaced by their definitions, generic parameters
//! are numbered, bounds are sorted into a `where` clause, and the names of arguments are dropped.

use super::exports::Names;
use super::index::{Index, ItemId, ModuleId, Namespace, Target};
use proc_macro2::{Delimiter, Spacing, TokenTree};
use quote::ToTokens;
use std::collections::{BTreeMap, BTreeSet};
use syn::{FnArg, GenericParam, Generics, Item, Signature, WherePredicate};

/// Stands for a type or trait that other crates can't use.
pub(super) const PRIVATE: &str = "{private}";

/// The items of the standard library that the source may name without a path.
const PRELUDE: &str = "boxed::Box clone::Clone cmp::Eq cmp::Ord cmp::PartialEq cmp::PartialOrd \
    convert::AsRef convert::From convert::Into convert::TryFrom default::Default fmt::Debug \
    future::Future hash::Hash iter::FromIterator iter::IntoIterator iter::Iterator marker::Copy \
    marker::Send marker::Sync marker::Unpin ops::Drop option::Option result::Result string::String \
    vec::Vec";

/// The names that are visible at one place in the source.
#[derive(Clone)]
pub(super) struct Scope<'a> {
    index: &'a Index,
    names: &'a Names,
    module: ModuleId,
    /// The replacement of each generic parameter, and of `Self`.
    parameters: BTreeMap<String, Vec<String>>,
}

impl<'a> Scope<'a> {
    /// Returns the scope in which an item is defined.
    pub(super) fn of(index: &'a Index, names: &'a Names, item: ItemId) -> Self {
        Self {
            index,
            names,
            module: index.items[item].module,
            parameters: BTreeMap::new(),
        }
    }

    pub(super) fn with_generics(&self, generics: &Generics) -> Self {
        let mut scope = self.clone();
        for name in generics.params.iter().map(parameter_name) {
            let prefix = if name.starts_with('\'') { "'l" } else { "T" };
            let earlier = scope
                .parameters
                .values()
                .filter(|to| to[0].starts_with(prefix));
            let replacement = format!("{prefix}{}", earlier.count());
            scope.parameters.insert(name, vec![replacement]);
        }
        scope
    }

    pub(super) fn with_self(mut self, self_type: &impl ToTokens) -> Self {
        self.parameters
            .insert("Self".to_owned(), self.words(self_type));
        self
    }

    pub(super) fn words(&self, syntax: &impl ToTokens) -> Vec<String> {
        self.normalize(&words(syntax))
    }

    /// Prints a type or a bound. The enclosing type is printed as `Self`.
    pub(super) fn text(&self, syntax: &impl ToTokens) -> String {
        let mut words = self.words(syntax);
        if let Some(own) = self.parameters.get("Self") {
            while let Some(at) = words.windows(own.len()).position(|part| part == own) {
                words.splice(at..at + own.len(), ["Self".to_owned()]);
            }
        }
        join(&words)
    }

    /// Prints a signature without its name and without `const`.
    pub(super) fn signature(&self, signature: &Signature) -> String {
        let scope = self.with_generics(&signature.generics);
        let inputs = signature.inputs.iter().map(|input| match input {
            FnArg::Receiver(receiver) => scope.text(&receiver.ty).replace("Self", "self"),
            FnArg::Typed(argument) => scope.text(&argument.ty),
        });
        let Signature {
            asyncness,
            unsafety,
            abi,
            generics,
            ..
        } = signature;
        let output = format!(" {}", scope.text(&signature.output));
        format!(
            "{}{}({}){}{}",
            quote::quote!(#asyncness #unsafety #abi fn),
            scope.parameters(generics),
            inputs.collect::<Vec<_>>().join(", "),
            output.trim_end(),
            scope.bounds(generics),
        )
    }

    /// Prints the generic parameters with their defaults.
    pub(super) fn parameters(&self, generics: &Generics) -> String {
        let all = generics.params.iter().map(|parameter| match parameter {
            GenericParam::Lifetime(one) => self.text(&one.lifetime),
            GenericParam::Type(syn::TypeParam {
                ident,
                eq_token,
                default,
                ..
            }) => self.text(&quote::quote!(#ident #eq_token #default)),
            GenericParam::Const(one) => self.text(one),
        });
        enclose("<", all, ">")
    }

    /// Prints the bounds of the generic parameters as a `where` clause.
    pub(super) fn bounds(&self, generics: &Generics) -> String {
        let mut all = BTreeSet::new();
        let mut add = |subject: &dyn ToTokens, bound: &dyn ToTokens| {
            all.insert(format!("{}: {}", self.text(&subject), self.text(&bound)));
        };
        for one in generics.type_params() {
            one.bounds.iter().for_each(|bound| add(&one.ident, bound));
        }
        for one in generics.lifetimes() {
            one.bounds
                .iter()
                .for_each(|bound| add(&one.lifetime, bound));
        }
        for predicate in generics.where_clause.iter().flat_map(|one| &one.predicates) {
            match predicate {
                WherePredicate::Type(one) => one
                    .bounds
                    .iter()
                    .for_each(|bound| add(&one.bounded_ty, bound)),
                WherePredicate::Lifetime(one) => one
                    .bounds
                    .iter()
                    .for_each(|bound| add(&one.lifetime, bound)),
                _ => {}
            }
        }
        enclose(" where ", all, "")
    }

    fn normalize(&self, mut rest: &[String]) -> Vec<String> {
        let mut output: Vec<String> = Vec::new();
        while let Some(word) = rest.split_off_first() {
            let last = output.last().map_or("", String::as_str);
            let is_member = last == "::";
            let is_root = !last.ends_with(|c: char| c.is_alphanumeric() || c == '>')
                || ["->", "as", "dyn", "impl", "mut"].contains(&last);
            let next = rest.first().map_or("", String::as_str);
            if (word == "::" && is_root) || (word == "," && next == ">") {
                continue;
            }
            if let Some(replacement) = self.parameters.get(word).filter(|_| !is_member) {
                output.extend_from_slice(replacement);
            } else if is_member || next == "=" || !is_name(word) {
                output.push(word.clone());
            } else {
                output.extend(self.path(word, &mut rest));
            }
        }
        output
    }

    /// Resolves the path that begins with `first`, and removes its other words from `rest`.
    fn path(&self, first: &str, rest: &mut &[String]) -> Vec<String> {
        let mut path = vec![first.to_owned()];
        let resolve = |path: &[String], namespace| self.index.resolve(self.module, path, namespace);
        while let [separator, name, after @ ..] = *rest
            && separator == "::"
            && is_name(name)
            && !matches!(resolve(&path, Namespace::Types), Some(Target::Item(_)))
        {
            path.push(name.clone());
            *rest = after;
        }
        match (
            resolve(&path, Namespace::Types),
            resolve(&path, Namespace::Values),
        ) {
            (Some(Target::Item(id)), _) => self.item(id, rest),
            (_, Some(Target::Item(id))) if matches!(self.index.items[id].item, Item::Const(_)) => {
                self.item(id, rest)
            }
            (Some(Target::External(path)), _) => vec![external(&path)],
            _ => vec![path.join("::")],
        }
    }

    fn item(&self, id: ItemId, rest: &mut &[String]) -> Vec<String> {
        let mut home = Self::of(self.index, self.names, id);
        match &self.index.items[id].item {
            Item::Const(constant) => home.words(&constant.expr),
            Item::Type(alias) => {
                let mut arguments = take_arguments(rest).into_iter();
                for parameter in &alias.generics.params {
                    let value = match (arguments.next(), parameter) {
                        (Some(argument), _) => self.normalize(argument),
                        (None, GenericParam::Type(one)) => home.words(&one.default),
                        (None, _) => continue,
                    };
                    home.parameters.insert(parameter_name(parameter), value);
                }
                home.words(&alias.ty)
            }
            _ => vec![
                self.names
                    .get(&id)
                    .map_or(PRIVATE, |name| &name.path)
                    .to_owned(),
            ],
        }
    }
}

fn external(path: &str) -> String {
    let Some(("std" | "core" | "alloc", inner)) = path.split_once("::") else {
        return path.to_owned();
    };
    match inner.split_once("::") {
        Some((_, name)) if PRELUDE.split(' ').any(|known| known == inner) => name.to_owned(),
        _ => format!("std::{inner}"),
    }
}

fn parameter_name(parameter: &GenericParam) -> String {
    match parameter {
        GenericParam::Lifetime(one) => one.lifetime.to_string(),
        GenericParam::Type(one) => one.ident.to_string(),
        GenericParam::Const(one) => one.ident.to_string(),
    }
}

fn is_name(word: &str) -> bool {
    word.starts_with(char::is_alphabetic) && !["as", "dyn", "impl", "mut"].contains(&word)
}

/// Removes a leading `<A, B>` from `rest`, and returns the arguments.
fn take_arguments<'a>(rest: &mut &'a [String]) -> Vec<&'a [String]> {
    let (all, mut arguments, mut start, mut depth) = (*rest, Vec::new(), 1, 0);
    for (at, word) in all.iter().enumerate().take_while(|_| all[0] == "<") {
        match word.as_str() {
            "<" | "(" | "[" => depth += 1,
            ">" | ")" | "]" => depth -= 1,
            _ => {}
        }
        if depth == 0 || (depth == 1 && word == ",") {
            arguments.extend((start < at).then(|| &all[start..at]));
            start = at + 1;
        }
        if depth == 0 {
            *rest = &all[start..];
            break;
        }
    }
    arguments
}

/// Flattens syntax into words. `::`, `->` and a lifetime are one word each.
pub(super) fn words(syntax: &impl ToTokens) -> Vec<String> {
    let mut output: Vec<String> = Vec::new();
    let mut is_joint = false;
    for token in syntax.to_token_stream() {
        if let TokenTree::Group(group) = &token {
            let mut signs = match group.delimiter() {
                Delimiter::Parenthesis => "()",
                Delimiter::Bracket => "[]",
                Delimiter::Brace => "{}",
                Delimiter::None => "",
            }
            .chars()
            .map(String::from);
            let mut inner = words(&group.stream());
            // rustfmt adds a trailing comma to a long list, but `(T,)` needs its comma.
            if inner.iter().filter(|word| *word == ",").count() > 1 {
                inner.pop_if(|last| last == ",");
            }
            output.extend(signs.next().into_iter().chain(inner).chain(signs));
        } else {
            let word = token.to_string();
            match output.last_mut() {
                Some(last)
                    if is_joint
                        && matches!(
                            (last.as_str(), word.as_str()),
                            ("'", _) | (":", ":") | ("-", ">")
                        ) =>
                {
                    last.push_str(&word)
                }
                _ => output.push(word),
            }
        }
        is_joint = matches!(token, TokenTree::Punct(sign) if sign.spacing() == Spacing::Joint);
    }
    output
}

/// Joins words with the usual spaces.
pub(super) fn join(words: &[String]) -> String {
    let (mut text, mut last) = (String::new(), "(");
    for word in words {
        let is_tight = ["(", "[", "<", "&", "::", "?", "$"].contains(&last)
            || [")", "]", ">", ",", ";", ":", "::"].contains(&word.as_str())
            || (["(", "<"].contains(&word.as_str()) && is_name(last));
        text.extend([if is_tight { "" } else { " " }, word]);
        last = word;
    }
    text
}

/// Prints a list with commas between `open` and `close`, or nothing if the list is empty.
pub(super) fn enclose(open: &str, list: impl IntoIterator<Item = String>, close: &str) -> String {
    let list = Vec::from_iter(list).join(", ");
    if list.is_empty() {
        list
    } else {
        format!("{open}{list}{close}")
    }
}
