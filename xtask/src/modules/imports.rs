//! Finds the files of a crate that each of its files uses. A path counts for the file that defines
//! the item, through any number of re-exports. Method calls and macro arguments aren't inspected.

use crate::signatures::is_test;
use crate::tree::SourceFile;
use std::collections::{BTreeMap, BTreeSet};
use syn::visit::{self, Visit};
use syn::{ItemImpl, ItemMod, ItemUse, Path, UseTree, Visibility};

/// The path of a module, which is empty for the crate's root.
pub(super) type Module = Vec<String>;

/// Maximum number of imports that one path is followed through. `use log::log` would never end.
const HOPS_MAX: u32 = 16;

/// The paths in all files of a crate, except for its tests.
pub(super) struct Imports(BTreeMap<Module, Paths>);

/// The paths in one file, as they are written.
#[derive(Default)]
struct Paths {
    file: String,
    /// The path behind each name that the file imports or re-exports.
    names: BTreeMap<String, Vec<String>>,
    used: BTreeSet<Vec<String>>,
    exported: BTreeSet<Vec<String>>,
}

impl Imports {
    /// Parses those `files` whose paths begin with `source`.
    pub(super) fn parse<'a>(
        source: &str,
        files: impl Iterator<Item = &'a SourceFile>,
    ) -> Result<Self, String> {
        let mut modules = BTreeMap::new();
        for file in files {
            let Some(inside) = file.path.strip_prefix(source) else {
                continue;
            };
            let names = inside.trim_end_matches(".rs").split('/');
            let names = names.filter(|name| !["lib", "mod"].contains(name));
            let module: Module = names.map(str::to_owned).collect();
            if module.iter().any(|name| name == "tests") {
                continue;
            }
            let parsed = syn::parse_file(&file.text);
            let mut paths = Paths {
                file: file.path.clone(),
                ..Paths::default()
            };
            paths.visit_file(&parsed.map_err(|error| format!("{}: {error}", file.path))?);
            modules.insert(module, paths);
        }
        Ok(Self(modules))
    }

    /// Returns each module with the path of its file.
    pub(super) fn files(&self) -> impl Iterator<Item = (&Module, &str)> {
        self.0.iter().map(|(module, paths)| (module, &*paths.file))
    }

    pub(super) fn path(&self, module: &Module) -> &str {
        &self.0[module].file
    }

    /// Returns the other modules whose items `module` imports or names in its code.
    pub(super) fn used_by(&self, module: &Module) -> BTreeSet<&Module> {
        self.resolve_all(module, &self.0[module].used)
    }

    /// Returns the other modules whose items `module` re-exports.
    pub(super) fn exported_by(&self, module: &Module) -> BTreeSet<&Module> {
        self.resolve_all(module, &self.0[module].exported)
    }

    fn resolve_all(&self, from: &Module, paths: &BTreeSet<Vec<String>>) -> BTreeSet<&Module> {
        let found = paths
            .iter()
            .filter_map(|path| self.resolve(from.clone(), path, HOPS_MAX));
        found.filter(|module| *module != from).collect()
    }

    /// Returns the last module that `path` leads through when it is written in the module `at`.
    fn resolve(&self, mut at: Module, path: &[String], hops: u32) -> Option<&Module> {
        for (position, name) in path.iter().enumerate() {
            let child = [&at[..], &path[position..=position]].concat();
            match name.as_str() {
                "crate" => at.clear(),
                "super" => drop(at.pop()),
                "self" => {}
                // A name on its own is a variable, even if a module has the same name.
                _ if path.len() > 1 && self.0.contains_key(&child) => at = child,
                _ => {
                    let Some(target) = self.0.get(&at)?.names.get(name) else {
                        break;
                    };
                    let path = [target, &path[position + 1..]].concat();
                    return self.resolve(at, &path, hops.checked_sub(1)?);
                }
            }
        }
        Some(self.0.get_key_value(&at)?.0)
    }
}

impl Paths {
    fn import(&mut self, prefix: &[String], tree: &UseTree, is_export: bool) {
        let extended = |name: &syn::Ident| [prefix, &[name.to_string()]].concat();
        let (name, path) = match tree {
            UseTree::Path(step) => {
                return self.import(&extended(&step.ident), &step.tree, is_export);
            }
            UseTree::Group(group) => {
                let import = |item| self.import(prefix, item, is_export);
                return group.items.iter().for_each(import);
            }
            UseTree::Name(it) if it.ident == "self" => (prefix.last().cloned(), prefix.to_vec()),
            UseTree::Name(it) => (Some(it.ident.to_string()), extended(&it.ident)),
            UseTree::Rename(it) => (Some(it.rename.to_string()), extended(&it.ident)),
            UseTree::Glob(_) => (None, [prefix, &["*".to_owned()]].concat()),
        };
        self.names.extend(name.map(|name| (name, path.clone())));
        match is_export {
            true => self.exported.insert(path),
            false => self.used.insert(path),
        };
    }
}

impl<'ast> Visit<'ast> for Paths {
    fn visit_item_mod(&mut self, module: &'ast ItemMod) {
        if !is_test(&module.attrs) {
            visit::visit_item_mod(self, module);
        }
    }

    fn visit_item_impl(&mut self, block: &'ast ItemImpl) {
        if !is_test(&block.attrs) {
            visit::visit_item_impl(self, block);
        }
    }

    fn visit_item_use(&mut self, item: &'ast ItemUse) {
        if !is_test(&item.attrs) {
            self.import(&[], &item.tree, !matches!(item.vis, Visibility::Inherited));
        }
    }

    /// `pub(super)` uses nothing of the parent.
    fn visit_visibility(&mut self, _: &'ast Visibility) {}

    fn visit_path(&mut self, path: &'ast Path) {
        let names = path
            .segments
            .iter()
            .map(|segment| segment.ident.to_string());
        self.used.insert(names.collect());
        visit::visit_path(self, path);
    }
}
