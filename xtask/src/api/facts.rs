//! Describes the public items as facts, such that a compatible change only adds facts.

use super::exports::{self, Export, Names};
use super::index::{Index, ItemId, Marks, Target};
use super::macros;
use super::render::{PRIVATE, Scope, enclose, join, words};
use crate::signatures::is_public;
use crate::task::TaskResult;
use crate::tree::Tree;
use quote::{ToTokens, quote};
use std::collections::BTreeSet;
use syn::punctuated::Punctuated;
use syn::{
    Attribute, Data, DeriveInput, Field, Fields, ImplItem, Item, ItemImpl, ItemTrait, Signature,
    TraitItem,
};

/// One line of the listing.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fact {
    pub(super) path: String,
    pub(super) text: String,
}

impl Fact {
    pub(super) fn new(path: &str, text: &str) -> Self {
        Self {
            path: path.to_owned(),
            text: text.to_owned(),
        }
    }

    /// Returns the first word, such as `fn` or `impl`.
    pub(super) fn kind(&self) -> &str {
        self.text
            .split([' ', '<', '(', ':'])
            .next()
            .unwrap_or_default()
    }
}

/// The facts of one version of the project.
#[derive(Default)]
pub(super) struct Api {
    pub(super) all: BTreeSet<Fact>,
    /// The facts about items that aren't `#[doc(hidden)]`.
    pub(super) documented: BTreeSet<Fact>,
}

/// Returns the API of `tree`. Types keep their `released` names.
pub(super) fn collect(tree: &Tree, released: &BTreeSet<&str>) -> TaskResult<Api> {
    let index = Index::read(tree)?;
    let exports = exports::find(&index)?;
    let names = exports::names(&index, &exports, released);
    let mut collector = Collector {
        index: &index,
        names: &names,
        api: Api::default(),
    };
    for (name, (root, manifest)) in &index.crates {
        collector.add_features(name, &index.modules[*root].marks, manifest);
    }
    for export in &exports {
        collector.add_export(export)?;
    }
    for (id, definition) in index.items.iter().enumerate() {
        match (&definition.item, names.get(&id)) {
            (Item::Struct(one), Some(name)) => collector.add_type(id, name, &one.clone().into())?,
            (Item::Enum(one), Some(name)) => collector.add_type(id, name, &one.clone().into())?,
            (Item::Trait(one), Some(name)) => collector.add_trait(id, name, one)?,
            (Item::Impl(block), _) => collector.add_impl(id, block)?,
            (Item::Macro(one), _) if has(&one.attrs, "macro_export") => {
                collector.add_macro(id, one);
            }
            _ => {}
        }
    }
    Ok(collector.api)
}

struct Collector<'a> {
    index: &'a Index,
    names: &'a Names,
    api: Api,
}

impl<'a> Collector<'a> {
    fn scope(&self, id: ItemId) -> Scope<'a> {
        Scope::of(self.index, self.names, id)
    }

    fn add(&mut self, path: &str, marks: &Marks, text: &str) {
        if marks.is_test {
            return;
        }
        // A manifest that was written before a default feature existed has that feature.
        let home = path.split([':', '/']).next().unwrap_or_default();
        let optional = marks.features.iter();
        let optional = optional.filter(|cfg| !self.is_default_feature(home, cfg));
        let features = Vec::from_iter(optional.map(|cfg| format!("requires {cfg}")));
        for text in features.into_iter().chain([text.to_owned()]) {
            self.api.all.insert(Fact::new(path, &text));
            if !marks.is_hidden {
                self.api.documented.insert(Fact::new(path, &text));
            }
        }
    }

    /// Returns whether `cfg` names one feature, which the crate `home` enables by default.
    fn is_default_feature(&self, home: &str, cfg: &str) -> bool {
        let manifest = self.index.crates.get(home).map(|(_, manifest)| manifest);
        let defaults = manifest.and_then(|it| it.get("features")?.get("default")?.as_array());
        let mut names = defaults
            .into_iter()
            .flatten()
            .filter_map(toml::Value::as_str);
        names.any(|name| cfg == format!("cfg(feature = {name:?})"))
    }

    /// Adds the rules of an exported macro, in its own crate and in those that re-export it.
    fn add_macro(&mut self, id: ItemId, item: &syn::ItemMacro) {
        let index = self.index;
        let definition = &index.items[id];
        let home = &index.modules[definition.module].crate_name;
        let mut places = vec![(home, &definition.marks)];
        for (name, (root, _)) in &index.crates {
            let bindings = index.modules[*root].bindings.iter();
            let exports = bindings.filter(|it| it.is_public && it.name == definition.name);
            places.extend(exports.filter(|_| name != home).map(|it| (name, &it.marks)));
        }
        for (name, marks) in places {
            let path = format!("{name}::{}!", definition.name);
            for (matcher, _) in macros::rules(&item.mac.tokens) {
                self.add(&path, marks, &format!("macro({})", pattern(&matcher)));
            }
        }
    }

    fn add_features(&mut self, name: &str, marks: &Marks, manifest: &toml::Table) {
        self.add(name, marks, "crate");
        let Some(features) = manifest.get("features").and_then(toml::Value::as_table) else {
            return;
        };
        for (feature, enabled) in features {
            let path = format!("{name}/{feature}");
            self.add(&path, marks, "feature");
            let enabled = enabled
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(toml::Value::as_str);
            for other in enabled.filter(|other| features.contains_key(*other)) {
                self.add(&path, marks, &format!("enables {other}"));
            }
        }
    }

    fn add_export(&mut self, export: &Export) -> TaskResult<()> {
        let Export { path, marks, .. } = export;
        match &export.target {
            Target::Module(_) => self.add(path, marks, "mod"),
            Target::External(other) => self.add(path, marks, &format!("= {other}")),
            Target::Item(id) => return self.add_item(*id, export),
        }
        Ok(())
    }

    fn add_item(&mut self, id: ItemId, export: &Export) -> TaskResult<()> {
        let Export { path, marks, .. } = export;
        let (scope, item) = (self.scope(id), &self.index.items[id].item);
        match item {
            Item::Fn(one) => self.add_function(path, marks, &scope, &one.sig, ""),
            Item::Const(one) => self.add(path, marks, &format!("const {}", scope.text(&one.ty))),
            Item::Static(one) => self.add(path, marks, &format!("static {}", scope.text(&one.ty))),
            Item::Type(one) => {
                let scope = scope.with_generics(&one.generics);
                let parameters = scope.parameters(&one.generics);
                self.add(
                    path,
                    marks,
                    &format!("type{parameters} = {}", scope.text(&one.ty)),
                );
            }
            _ => {
                let name = self.names.get(&id).ok_or_else(|| unsupported(path))?;
                if name.path != *path {
                    self.add(path, marks, &format!("= {}", name.path));
                }
            }
        }
        // Neither `use Name::Variant` nor `Name(1)` works through a `type` alias.
        match item {
            _ if export.is_alias => {}
            Item::Enum(_) => self.add(path, marks, "importable variants"),
            Item::Struct(one)
                if one.semi_token.is_some() && is_literal(&one.attrs, &one.fields) =>
            {
                self.add(path, marks, "constructor");
            }
            _ => {}
        }
        Ok(())
    }

    fn add_function(
        &mut self,
        path: &str,
        marks: &Marks,
        scope: &Scope<'_>,
        signature: &Signature,
        context: &str,
    ) {
        self.add(path, marks, &(scope.signature(signature) + context));
        if signature.constness.is_some() {
            self.add(path, marks, "const");
        }
    }

    fn add_type(&mut self, id: ItemId, name: &Export, item: &DeriveInput) -> TaskResult<()> {
        let Export { path, marks, .. } = name;
        let (ident, arguments) = (&item.ident, item.generics.split_for_impl().1);
        let scope = self
            .scope(id)
            .with_generics(&item.generics)
            .with_self(&quote!(#ident #arguments));
        let generics = scope.parameters(&item.generics) + &scope.bounds(&item.generics);
        let mut fields = Vec::new();
        match &item.data {
            Data::Struct(data) => {
                self.add(path, marks, &format!("struct{generics}"));
                if is_literal(&item.attrs, &data.fields) {
                    self.add(path, marks, &format!("exhaustive{}", shape(&data.fields)));
                }
                self.add_fields(path, &inherited(marks), &scope, &data.fields, |field| {
                    is_public(&field.vis)
                });
                fields.extend(&data.fields);
            }
            Data::Enum(data) => {
                self.add(path, marks, &format!("enum{generics}"));
                if !has(&item.attrs, "non_exhaustive") {
                    // The order is kept, because casts and derived comparisons depend on it.
                    let names = data.variants.iter().map(|one| one.ident.to_string());
                    self.add(
                        path,
                        marks,
                        &format!("exhaustive{}", enclose(" { ", names, " }")),
                    );
                }
                for variant in &data.variants {
                    let path = format!("{path}::{}", variant.ident);
                    let marks = inherited(marks).with(&variant.attrs);
                    let shape = match has(&variant.attrs, "non_exhaustive") {
                        true => " { .. }".to_owned(),
                        false => shape(&variant.fields),
                    };
                    let value = variant
                        .discriminant
                        .iter()
                        .map(|(_, value)| scope.text(value));
                    self.add(
                        &path,
                        &marks,
                        &format!("variant{shape}{}", enclose(" = ", value, "")),
                    );
                    self.add_fields(&path, &marks, &scope, &variant.fields, |_| true);
                    fields.extend(&variant.fields);
                }
            }
            Data::Union(_) => return Err(unsupported(path)),
        }
        let blocks = derived(&scope, item, &fields).map_err(|error| format!("{path}: {error}"))?;
        blocks.iter().try_for_each(|block| self.add_impl(id, block))
    }

    fn add_fields(
        &mut self,
        path: &str,
        marks: &Marks,
        scope: &Scope<'_>,
        fields: &Fields,
        is_visible: fn(&Field) -> bool,
    ) {
        for (field, name) in fields.iter().zip(fields.members()) {
            if is_visible(field) {
                let path = format!("{path}.{}", name.to_token_stream());
                self.add(
                    &path,
                    &marks.with(&field.attrs),
                    &format!("field {}", scope.text(&field.ty)),
                );
            }
        }
    }

    fn add_trait(&mut self, id: ItemId, name: &Export, item: &ItemTrait) -> TaskResult<()> {
        let scope = self.scope(id).with_generics(&item.generics);
        let bounds = |list: &Punctuated<syn::TypeParamBound, _>| {
            enclose(
                ": ",
                BTreeSet::from_iter(list.iter().map(|one| scope.text(one))),
                "",
            )
        };
        let text = format!(
            "trait{}{}{}{}{}",
            scope.parameters(&item.generics),
            bounds(&item.supertraits),
            scope.bounds(&item.generics),
            item.unsafety.map_or("", |_| " (unsafe)"),
            if has(&item.attrs, "async_trait") {
                " (async_trait)"
            } else {
                ""
            },
        );
        self.add(&name.path, &name.marks, &text);
        for member in &item.items {
            let (ident, attributes, is_required, text) = match member {
                TraitItem::Fn(one) => (
                    &one.sig.ident,
                    &one.attrs,
                    one.default.is_none(),
                    scope.signature(&one.sig),
                ),
                TraitItem::Const(one) => {
                    let text = format!("const {}", scope.text(&one.ty));
                    (&one.ident, &one.attrs, one.default.is_none(), text)
                }
                TraitItem::Type(one) => {
                    let text = format!("type{}{}", scope.text(&one.generics), bounds(&one.bounds));
                    (&one.ident, &one.attrs, true, text)
                }
                _ => return Err(unsupported(&name.path)),
            };
            let marks = inherited(&name.marks).with(attributes);
            self.add(&format!("{}::{ident}", name.path), &marks, &text);
            if is_required {
                self.add(&name.path, &name.marks, &format!("requires {ident}"));
            }
        }
        Ok(())
    }

    /// Lists a block under the first of the project's types or traits that its header names.
    fn add_impl(&mut self, id: ItemId, block: &ItemImpl) -> TaskResult<()> {
        let scope = self
            .scope(id)
            .with_generics(&block.generics)
            .with_self(&block.self_ty);
        let implemented = block.trait_.as_ref().map(|(_, path, _)| path);
        let self_type = scope.words(&block.self_ty);
        let header = [self_type.clone(), scope.words(&implemented)].concat();
        let find = |word: &String| self.names.values().find(|name| name.path == *word);
        let named: Vec<&Export> = header.iter().filter_map(find).collect();
        let Some(owner) = named
            .first()
            .filter(|_| !header.iter().any(|word| word == PRIVATE))
        else {
            return Ok(());
        };
        let mut marks = self.index.items[id].marks.clone();
        marks.is_hidden |= named.iter().any(|name| name.marks.is_hidden);
        marks.features = &marks.features - &owner.marks.features;
        let subject = Some(join(&self_type)).filter(|text| *text != owner.path);
        let context = enclose(" for ", subject, "") + &scope.bounds(&block.generics);
        if let Some(implemented) = implemented {
            let types = block.items.iter().filter_map(|member| match member {
                ImplItem::Type(one) => Some(format!("{} = {}", one.ident, scope.text(&one.ty))),
                _ => None,
            });
            let types = enclose(" { ", BTreeSet::from_iter(types), " }");
            let features = enclose(" if ", std::mem::take(&mut marks.features), "");
            let name = scope
                .text(implemented)
                .replace("Deserialize<'l0>", "Deserialize");
            // No program can call a destructor.
            if name != "Drop" {
                self.add(
                    &owner.path,
                    &marks,
                    &format!("impl {name}{context}{types}{features}"),
                );
            }
            return Ok(());
        }
        let path = |ident| format!("{}::{ident}", owner.path);
        for member in &block.items {
            match member {
                ImplItem::Fn(one) if is_public(&one.vis) => {
                    let marks = marks.with(&one.attrs);
                    self.add_function(&path(&one.sig.ident), &marks, &scope, &one.sig, &context);
                }
                ImplItem::Const(one) if is_public(&one.vis) => {
                    let text = format!("const {}{context}", scope.text(&one.ty));
                    self.add(&path(&one.ident), &marks.with(&one.attrs), &text);
                }
                ImplItem::Macro(_) => return Err(unsupported(&owner.path)),
                _ => {}
            }
        }
        Ok(())
    }
}

/// Returns empty `impl` blocks for the derives, so that a derive equals a handwritten block.
fn derived(scope: &Scope<'_>, item: &DeriveInput, fields: &[&Field]) -> syn::Result<Vec<ItemImpl>> {
    let mut traits = Vec::new();
    for attribute in item
        .attrs
        .iter()
        .filter(|one| one.path().is_ident("derive"))
    {
        let parser = Punctuated::<syn::Path, syn::Token![,]>::parse_terminated;
        for path in attribute.parse_args_with(parser)? {
            let mut generics = item.generics.clone();
            if scope.text(&path) == "thiserror::Error" {
                let sources = fields.iter().filter(|field| has(&field.attrs, "from"));
                let conversions = sources.map(|Field { ty, .. }| quote!(From<#ty>));
                let all = conversions.chain([quote!(std::error::Error), quote!(std::fmt::Display)]);
                traits.extend(all.map(|name| (name, generics.clone())));
            } else {
                for parameter in generics.type_params_mut() {
                    parameter.bounds.push(syn::parse_quote!(#path));
                }
                traits.push((path.into_token_stream(), generics));
            }
        }
    }
    let blocks = traits.iter().map(|(name, generics)| {
        let (ident, (parameters, arguments, bounds)) = (&item.ident, generics.split_for_impl());
        syn::parse2(quote!(impl #parameters #name for #ident #arguments #bounds {}))
    });
    blocks.collect()
}

/// Returns the marks of a type's members, which needn't repeat the features of the type.
fn inherited(marks: &Marks) -> Marks {
    Marks {
        features: BTreeSet::new(),
        ..marks.clone()
    }
}

fn has(attributes: &[Attribute], name: &str) -> bool {
    let mut names = attributes
        .iter()
        .filter_map(|one| one.path().segments.last());
    names.any(|last| last.ident == name)
}

/// Returns whether another crate can write a literal of a struct.
fn is_literal(attributes: &[Attribute], fields: &Fields) -> bool {
    !has(attributes, "non_exhaustive") && fields.iter().all(|field| is_public(&field.vis))
}

/// Prints the pattern that matches all the fields.
fn shape(fields: &Fields) -> String {
    let names = fields
        .members()
        .map(|name| name.to_token_stream().to_string());
    let names = Vec::from_iter(BTreeSet::from_iter(names));
    match fields {
        Fields::Named(_) => format!(" {{ {} }}", names.join(", ")),
        Fields::Unnamed(_) => format!("({})", vec!["_"; names.len()].join(", ")),
        Fields::Unit => String::new(),
    }
}

/// Prints a macro's matcher without the names of its variables.
fn pattern(matcher: &impl ToTokens) -> String {
    let mut words = words(matcher);
    words.dedup_by(|word, before| {
        let is_variable = before == "$" && word != "(";
        if is_variable {
            before.push('_');
        }
        is_variable
    });
    join(&words)
}

fn unsupported(path: &str) -> String {
    format!("failed to list {path}: unions and members from macros aren't supported")
}
