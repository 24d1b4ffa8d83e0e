//! Determines which names in a file refer to a private dependency, through `use`, `type` or a
//! re-export within the crate.
//!
//! The analysis is conservative: an imported name applies to its whole file, and an alias applies
//! to every path or import in the crate that ends with it.

use std::collections::BTreeSet;
use syn::{Attribute, Item, ItemUse, UseTree, visit::Visit};

/// The dependencies that must not appear in a public signature.
const PRIVATE_DEPENDENCIES: [&str; 4] = ["openraft", "openraft_rt", "openraft_rt_tokio", "bincode"];

/// Returns whether `name` is a private dependency.
pub(super) fn is_private_dependency(name: &str) -> bool {
    PRIVATE_DEPENDENCIES.contains(&name)
}

/// Returns whether an item is compiled only for tests.
pub(crate) fn is_test(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|one| {
        one.path().is_ident("cfg")
            && one
                .parse_args::<syn::Ident>()
                .is_ok_and(|word| word == "test")
    })
}

/// The names that are in scope in one file.
#[derive(Default)]
pub(super) struct Names {
    /// Names in this file that refer to a private dependency.
    here: BTreeSet<String>,
    /// Names that refer to a private dependency anywhere in the crate.
    aliases: BTreeSet<String>,
    /// Types that this file defines.
    defined: BTreeSet<String>,
}

impl Names {
    /// Collects the names of a file, given the crate's `aliases`.
    pub(super) fn of(items: &[Item], aliases: &BTreeSet<String>) -> Self {
        let mut names = Self {
            aliases: aliases.clone(),
            ..Self::default()
        };
        names.collect(items);
        names
    }

    /// Returns whether a path leads into a private dependency. A final `*` denotes a glob import.
    pub(super) fn is_private_path(&self, path: &[&str]) -> bool {
        let Some((first, rest)) = path.split_first() else {
            return false;
        };
        let first_is = is_private_dependency(first) || self.here.contains(*first);
        first_is || rest.iter().any(|name| self.aliases.contains(*name))
    }

    /// Returns the types that this file defines.
    pub(super) fn defined(&self) -> &BTreeSet<String> {
        &self.defined
    }

    fn collect(&mut self, items: &[Item]) {
        // Two passes, because an alias may be declared before the name that it refers to.
        for _ in 0..2 {
            for item in items {
                self.collect_item(item);
            }
        }
    }

    fn collect_item(&mut self, item: &Item) {
        match item {
            Item::Use(uses) => self.collect_use(uses),
            Item::Type(alias) if self.is_private_type(&alias.ty) => {
                self.here.insert(alias.ident.to_string());
            }
            Item::Struct(one) => drop(self.defined.insert(one.ident.to_string())),
            Item::Enum(one) => drop(self.defined.insert(one.ident.to_string())),
            Item::Mod(module) if !is_test(&module.attrs) => {
                let inner = module.content.as_ref().map_or(&[][..], |(_, items)| items);
                self.collect(inner);
            }
            _ => {}
        }
    }

    fn collect_use(&mut self, uses: &ItemUse) {
        for (path, name) in leaves(&uses.tree) {
            let path: Vec<&str> = path.iter().map(String::as_str).collect();
            let own = ["crate", "self", "super"].contains(&path[0]);
            if path.last() == Some(&"*") && own {
                self.here.extend(self.aliases.iter().cloned());
            } else if self.is_private_path(&path) {
                self.here.insert(name);
            }
        }
    }

    fn is_private_type(&self, of: &syn::Type) -> bool {
        let mut mentions = super::Mentions {
            names: self,
            found: BTreeSet::new(),
        };
        mentions.visit_type(of);
        !mentions.found.is_empty()
    }
}

/// Returns the names that a `type` alias or re-export anywhere in the crate gives to an item of a
/// private dependency.
pub(super) fn aliases<'a>(files: impl Iterator<Item = &'a [Item]> + Clone) -> BTreeSet<String> {
    let mut known = BTreeSet::new();
    loop {
        let mut more = known.clone();
        for items in files.clone() {
            let names = Names::of(items, &known);
            names.add_exported_aliases(items, &mut more);
        }
        if more == known {
            return known;
        }
        known = more;
    }
}

impl Names {
    /// Adds the aliases that these items export to other files.
    fn add_exported_aliases(&self, items: &[Item], to: &mut BTreeSet<String>) {
        for item in items {
            match item {
                Item::Type(alias) if self.here.contains(&alias.ident.to_string()) => {
                    to.insert(alias.ident.to_string());
                }
                Item::Use(uses) if !matches!(uses.vis, syn::Visibility::Inherited) => {
                    let names = leaves(&uses.tree).into_iter().map(|(_, name)| name);
                    to.extend(names.filter(|name| self.here.contains(name)));
                }
                Item::Mod(module) => {
                    self.add_exported_aliases(
                        module.content.as_ref().map_or(&[], |(_, items)| items),
                        to,
                    );
                }
                _ => {}
            }
        }
    }
}

/// Returns the names of the public types in a file.
pub(super) fn public_types(items: &[Item]) -> Vec<String> {
    let public = |vis: &syn::Visibility| matches!(vis, syn::Visibility::Public(_));
    items
        .iter()
        .flat_map(|item| match item {
            Item::Struct(one) if public(&one.vis) => vec![one.ident.to_string()],
            Item::Enum(one) if public(&one.vis) => vec![one.ident.to_string()],
            Item::Union(one) if public(&one.vis) => vec![one.ident.to_string()],
            Item::Mod(module) => {
                public_types(module.content.as_ref().map_or(&[], |(_, items)| items))
            }
            _ => Vec::new(),
        })
        .collect()
}

/// Returns each path that a `use` declaration imports, with its local name.
pub(crate) fn leaves(tree: &UseTree) -> Vec<(Vec<String>, String)> {
    let one = |name: &syn::Ident, as_name: &syn::Ident| {
        vec![(vec![name.to_string()], as_name.to_string())]
    };
    match tree {
        UseTree::Path(step) => {
            let first = step.ident.to_string();
            let add = |(path, name): (Vec<String>, String)| {
                let name = if name == "self" { first.clone() } else { name };
                ([vec![first.clone()], path].concat(), name)
            };
            leaves(&step.tree).into_iter().map(add).collect()
        }
        UseTree::Group(group) => group.items.iter().flat_map(leaves).collect(),
        UseTree::Name(name) => one(&name.ident, &name.ident),
        UseTree::Rename(name) => one(&name.ident, &name.rename),
        UseTree::Glob(_) => vec![(vec!["*".to_owned()], "*".to_owned())],
    }
}
