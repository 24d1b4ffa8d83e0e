//! The modules and items of the published crates, and the resolution of paths among them.

use super::macros;
use super::render::{join, words};
use crate::signatures::{is_public, leaves};
use crate::task::TaskResult;
use crate::tree::Tree;
use proc_macro2::TokenStream;
use std::collections::{BTreeMap, BTreeSet};
use syn::{Attribute, Expr, Item, ItemMacro, ItemMod, Stmt, Visibility};

/// A position in [`Index::modules`].
pub(super) type ModuleId = usize;
/// A position in [`Index::items`].
pub(super) type ItemId = usize;

/// What a path refers to.
#[derive(Clone, PartialEq)]
pub(super) enum Target {
    Module(ModuleId),
    Item(ItemId),
    /// A path outside the project, a primitive type or a name in the prelude.
    External(String),
}

/// A function may have the name of a module, so each lookup says which it wants.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Namespace {
    Types,
    Values,
}

/// The attributes that limit who can use an item.
#[derive(Clone, Default)]
pub(super) struct Marks {
    pub(super) is_hidden: bool,
    pub(super) is_test: bool,
    /// The `cfg` attributes that name a Cargo feature.
    pub(super) features: BTreeSet<String>,
}

impl Marks {
    pub(super) fn with(&self, attributes: &[Attribute]) -> Self {
        let mut marks = self.clone();
        for attribute in attributes {
            if let syn::Meta::List(list) = &attribute.meta {
                let text = join(&words(list));
                marks.is_hidden |= text == "doc(hidden)";
                marks.is_test |= text == "cfg(test)" || text.starts_with("cfg(all(test,");
                if text.starts_with("cfg(") && text.contains("feature") {
                    marks.features.insert(text);
                }
            }
        }
        marks
    }

    pub(super) fn and(&self, other: &Self) -> Self {
        Self {
            is_hidden: self.is_hidden || other.is_hidden,
            is_test: self.is_test || other.is_test,
            features: &self.features | &other.features,
        }
    }
}

/// A name in a module. A glob import has the name `*`.
pub(super) struct Binding {
    pub(super) name: String,
    pub(super) is_public: bool,
    pub(super) marks: Marks,
    source: Source,
}

enum Source {
    Defined(Namespace, Target),
    Imported(Vec<String>),
}

pub(super) struct Module {
    pub(super) crate_name: String,
    pub(super) bindings: Vec<Binding>,
    pub(super) is_public: bool,
    pub(super) marks: Marks,
    parent: Option<ModuleId>,
    /// The directory that contains the files of the submodules.
    directory: String,
}

pub(super) struct Definition {
    pub(super) module: ModuleId,
    /// Empty for an `impl` block.
    pub(super) name: String,
    pub(super) is_public: bool,
    pub(super) marks: Marks,
    pub(super) item: Item,
}

#[derive(Default)]
pub(super) struct Index {
    /// The root module and the manifest of each crate.
    pub(super) crates: BTreeMap<String, (ModuleId, toml::Table)>,
    pub(super) modules: Vec<Module>,
    pub(super) items: Vec<Definition>,
    /// Macro calls, which wait until the definitions in all crates are known.
    calls: Vec<(ModuleId, Marks, ItemMacro)>,
}

/// The lookups in progress, which end a cycle of imports.
type Pending = Vec<(ModuleId, String, Namespace)>;

impl Index {
    pub(super) fn read(tree: &Tree) -> TaskResult<Self> {
        let mut index = Self::default();
        for name in tree.crates() {
            let path = format!("crates/{name}/Cargo.toml");
            let manifest = tree.text(&path).unwrap_or_default().parse::<toml::Table>();
            let manifest = manifest.map_err(|error| format!("{path}: {error}"))?;
            let get = |table: &str, key: &str| manifest.get(table)?.get(key);
            if get("package", "publish").and_then(toml::Value::as_bool) == Some(false) {
                continue;
            }
            let library = get("lib", "name").or(get("package", "name"));
            let library = library.and_then(toml::Value::as_str).unwrap_or(name);
            let crate_name = library.replace('-', "_");
            let directory = format!("crates/{name}/src");
            let file = parse(tree, &format!("{directory}/lib.rs"))?;
            let root = index.modules.len();
            index.crates.insert(crate_name.clone(), (root, manifest));
            let marks = Marks::default().with(&file.attrs);
            index.modules.push(Module {
                crate_name,
                bindings: Vec::new(),
                is_public: true,
                marks,
                parent: None,
                directory,
            });
            index.add_items(tree, root, &Marks::default(), file.items)?;
        }
        while let Some((module, marks, call)) = index.calls.pop() {
            let items = index.expand(module, &call.mac)?;
            index.add_items(tree, module, &marks, items)?;
        }
        Ok(index)
    }

    fn add_items(
        &mut self,
        tree: &Tree,
        module: ModuleId,
        outer: &Marks,
        items: Vec<Item>,
    ) -> TaskResult<()> {
        for item in items {
            let Some((attributes, visibility, name)) = head(&item) else {
                continue;
            };
            let (marks, is_public) = (outer.with(attributes), visibility.is_some_and(is_public));
            let name = name.map(ToString::to_string).unwrap_or_default();
            let binding = |name, source| Binding {
                name,
                is_public,
                marks: marks.clone(),
                source,
            };
            match item {
                _ if marks.is_test => {}
                Item::Use(import) => {
                    for (mut path, name) in leaves(&import.tree) {
                        path.pop_if(|last| last == "*" || last == "self");
                        self.modules[module]
                            .bindings
                            .push(binding(name, Source::Imported(path)));
                    }
                }
                Item::Mod(declaration) => {
                    let child = self.add_module(tree, module, &marks, declaration)?;
                    let source = Source::Defined(Namespace::Types, Target::Module(child));
                    self.modules[module].bindings.push(binding(name, source));
                }
                // Macros put `impl` blocks into an unnamed constant to give them their own imports.
                Item::Const(constant) if name == "_" => {
                    if let Expr::Block(body) = *constant.expr {
                        let items = body
                            .block
                            .stmts
                            .iter()
                            .filter(|one| matches!(one, Stmt::Item(_)));
                        let scope = syn::parse_quote!(mod unnamed { use super::*; #(#items)* });
                        self.add_module(tree, module, &marks, scope)?;
                    }
                }
                Item::Macro(call) if name.is_empty() => self.calls.push((module, marks, call)),
                item => {
                    let namespace = match item {
                        Item::Impl(_) | Item::Macro(_) => None,
                        Item::Fn(_) | Item::Const(_) | Item::Static(_) => Some(Namespace::Values),
                        _ => Some(Namespace::Types),
                    };
                    if let Some(namespace) = namespace {
                        let source = Source::Defined(namespace, Target::Item(self.items.len()));
                        self.modules[module]
                            .bindings
                            .push(binding(name.clone(), source));
                    }
                    self.items.push(Definition {
                        module,
                        name,
                        is_public,
                        marks,
                        item,
                    });
                }
            }
        }
        Ok(())
    }

    fn add_module(
        &mut self,
        tree: &Tree,
        parent: ModuleId,
        marks: &Marks,
        declaration: ItemMod,
    ) -> TaskResult<ModuleId> {
        let directory = format!("{}/{}", self.modules[parent].directory, declaration.ident);
        let (marks, items) = match declaration.content {
            Some((_, items)) => (marks.clone(), items),
            None => {
                let nested = format!("{directory}/mod.rs");
                let path = tree
                    .text(&nested)
                    .map_or(format!("{directory}.rs"), |_| nested);
                let file = parse(tree, &path)?;
                (marks.with(&file.attrs), file.items)
            }
        };
        // An item of a hidden module is documented wherever else it is exported.
        let inherited = Marks {
            is_hidden: false,
            ..marks.clone()
        };
        let id = self.modules.len();
        self.modules.push(Module {
            crate_name: self.modules[parent].crate_name.clone(),
            bindings: Vec::new(),
            is_public: is_public(&declaration.vis),
            marks,
            parent: Some(parent),
            directory,
        });
        self.add_items(tree, id, &inherited, items)?;
        Ok(id)
    }

    /// Returns the items that a macro call defines. Fails if public items might be overlooked.
    fn expand(&self, module: ModuleId, call: &syn::Macro) -> TaskResult<Vec<Item>> {
        let name = words(&call.path).pop().unwrap_or_default();
        let home = |module: ModuleId| &self.modules[module].crate_name;
        let candidates = self.items.iter().filter_map(|one| match &one.item {
            Item::Macro(item) if one.name == name => Some((one.module, &item.mac.tokens)),
            _ => None,
        });
        let nearest = candidates.max_by_key(|(at, _)| (*at == module, home(*at) == home(module)));
        let output = match nearest {
            Some((at, definition)) => macros::expand(definition, home(at), &call.tokens),
            None => {
                let input = words(&call.tokens);
                let has_public = input.windows(2).any(|two| two[0] == "pub" && two[1] != "(");
                (!has_public && name != "include").then(TokenStream::new)
            }
        };
        let directory = &self.modules[module].directory;
        let output = output.ok_or(format!("{directory}: failed to expand {name}!"))?;
        let file = syn::parse2::<syn::File>(output);
        Ok(file
            .map_err(|error| format!("{directory}: {name}!: {error}"))?
            .items)
    }

    /// Resolves a path that is written in `module`.
    pub(super) fn resolve(
        &self,
        module: ModuleId,
        path: &[String],
        namespace: Namespace,
    ) -> Option<Target> {
        self.walk(module, path, namespace, &mut Pending::new())
    }

    /// Returns what a binding of `module` refers to.
    pub(super) fn follow(
        &self,
        module: ModuleId,
        binding: &Binding,
        namespace: Namespace,
        pending: &mut Pending,
    ) -> Option<Target> {
        match &binding.source {
            Source::Defined(own, target) => (*own == namespace).then(|| target.clone()),
            Source::Imported(path) => self.walk(module, path, namespace, pending),
        }
    }

    fn walk(
        &self,
        from: ModuleId,
        path: &[String],
        namespace: Namespace,
        pending: &mut Pending,
    ) -> Option<Target> {
        let Some((name, before)) = path.split_last() else {
            return Some(Target::Module(from));
        };
        let module = match self.walk(from, before, Namespace::Types, pending)? {
            Target::Module(module) => module,
            Target::External(path) => return Some(Target::External(format!("{path}::{name}"))),
            Target::Item(_) => return None,
        };
        let root = |name: &str| self.crates.get(name).map(|(root, _)| Target::Module(*root));
        match name.as_str() {
            "crate" => root(&self.modules[module].crate_name),
            "self" => Some(Target::Module(module)),
            "super" => self.modules[module].parent.map(Target::Module),
            _ => self.look_up(module, name, namespace, pending).or_else(|| {
                let is_global = before.is_empty() && namespace == Namespace::Types;
                is_global.then(|| root(name).unwrap_or(Target::External(name.clone())))
            }),
        }
    }

    fn look_up(
        &self,
        module: ModuleId,
        name: &str,
        namespace: Namespace,
        pending: &mut Pending,
    ) -> Option<Target> {
        let key = (module, name.to_owned(), namespace);
        if pending.contains(&key) {
            return None;
        }
        pending.push(key);
        let named = |name| {
            self.modules[module]
                .bindings
                .iter()
                .filter(move |one| one.name == name)
        };
        let direct = named(name).find_map(|one| self.follow(module, one, namespace, pending));
        let found = direct.or_else(|| {
            named("*").find_map(|glob| {
                match self.follow(module, glob, Namespace::Types, pending)? {
                    Target::Module(other) => self.look_up(other, name, namespace, pending),
                    _ => None,
                }
            })
        });
        pending.pop();
        found
    }
}

fn parse(tree: &Tree, path: &str) -> TaskResult<syn::File> {
    let text = tree.text(path).ok_or(format!("{path} is missing"))?;
    syn::parse_file(text).map_err(|error| format!("{path}: {error}"))
}

/// Returns an item's attributes, visibility and name.
fn head(item: &Item) -> Option<(&Vec<Attribute>, Option<&Visibility>, Option<&syn::Ident>)> {
    Some(match item {
        Item::Const(one) => (&one.attrs, Some(&one.vis), Some(&one.ident)),
        Item::Enum(one) => (&one.attrs, Some(&one.vis), Some(&one.ident)),
        Item::Fn(one) => (&one.attrs, Some(&one.vis), Some(&one.sig.ident)),
        Item::Impl(one) => (&one.attrs, None, None),
        Item::Macro(one) => (&one.attrs, None, one.ident.as_ref()),
        Item::Mod(one) => (&one.attrs, Some(&one.vis), Some(&one.ident)),
        Item::Static(one) => (&one.attrs, Some(&one.vis), Some(&one.ident)),
        Item::Struct(one) => (&one.attrs, Some(&one.vis), Some(&one.ident)),
        Item::Trait(one) => (&one.attrs, Some(&one.vis), Some(&one.ident)),
        Item::Type(one) => (&one.attrs, Some(&one.vis), Some(&one.ident)),
        Item::Union(one) => (&one.attrs, Some(&one.vis), Some(&one.ident)),
        Item::Use(one) => (&one.attrs, Some(&one.vis), None),
        _ => return None,
    })
}
