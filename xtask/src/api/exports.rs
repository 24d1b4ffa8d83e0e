//! Finds the public paths, and chooses the one that names each type in the listing.

use super::index::{Index, ItemId, Marks, ModuleId, Namespace, Target};
use super::render::words;
use crate::task::TaskResult;
use std::collections::{BTreeMap, BTreeSet};
use syn::{Item, Type};

/// A public path.
#[derive(Clone)]
pub(super) struct Export {
    pub(super) path: String,
    pub(super) target: Target,
    pub(super) marks: Marks,
    /// Whether the path is a `type` alias of the target.
    pub(super) is_alias: bool,
}

/// The path that names each public type and trait.
pub(super) type Names = BTreeMap<ItemId, Export>;

pub(super) fn find(index: &Index) -> TaskResult<Vec<Export>> {
    let mut exports = Vec::new();
    for (name, (root, _)) in &index.crates {
        visit(
            index,
            *root,
            name,
            &index.modules[*root].marks,
            &mut exports,
        )?;
    }
    Ok(exports)
}

fn visit(
    index: &Index,
    module: ModuleId,
    prefix: &str,
    outer: &Marks,
    exports: &mut Vec<Export>,
) -> TaskResult<()> {
    for binding in index.modules[module]
        .bindings
        .iter()
        .filter(|one| one.is_public)
    {
        let path = format!("{prefix}::{}", binding.name);
        let targets = [Namespace::Types, Namespace::Values]
            .map(|namespace| index.follow(module, binding, namespace, &mut Vec::new()));
        if targets == [None, None]
            && !index
                .items
                .iter()
                .any(|one| matches!(one.item, Item::Macro(_)) && one.name == binding.name)
        {
            return Err(format!("failed to resolve {path}"));
        }
        for direct in targets.into_iter().flatten() {
            let mut marks = outer.and(&binding.marks);
            match direct {
                Target::Module(inner) if binding.name == "*" => {
                    visit(index, inner, prefix, &marks, exports)?;
                    break;
                }
                // An import of a function also finds a private module of the same name.
                Target::Module(inner) if !index.modules[inner].is_public => continue,
                Target::Item(item) if !index.items[item].is_public => continue,
                Target::Module(inner) => {
                    marks = marks.and(&index.modules[inner].marks);
                    visit(index, inner, &path, &marks, exports)?;
                }
                Target::Item(item) => marks = marks.and(&index.items[item].marks),
                Target::External(_) => {}
            }
            let renamed = renamed_type(index, &direct);
            exports.push(Export {
                path: path.clone(),
                is_alias: renamed.is_some(),
                target: renamed.unwrap_or(direct),
                marks,
            });
        }
    }
    Ok(())
}

/// If `target` is an alias that only gives another name to a type of the project, returns the type.
fn renamed_type(index: &Index, target: &Target) -> Option<Target> {
    let Target::Item(id) = *target else {
        return None;
    };
    let Item::Type(alias) = &index.items[id].item else {
        return None;
    };
    let Type::Path(to) = &*alias.ty else {
        return None;
    };
    let segments = &to.path.segments;
    let path: Vec<String> = segments.iter().map(|one| one.ident.to_string()).collect();
    let target = index.resolve(index.items[id].module, &path, Namespace::Types)?;
    let is_same = words(&segments.last()?.arguments) == words(&alias.generics);
    (is_same && matches!(target, Target::Item(_)))
        .then(|| renamed_type(index, &target).unwrap_or(target))
}

/// Names the types. A `released` name stays for as long as it leads to the type, so neither a move
/// nor a rename with an alias changes any fact.
pub(super) fn names(index: &Index, exports: &[Export], released: &BTreeSet<&str>) -> Names {
    let mut names = Names::new();
    for (id, definition) in index.items.iter().enumerate() {
        if !definition.is_public
            || !matches!(
                definition.item,
                Item::Struct(_) | Item::Enum(_) | Item::Trait(_)
            )
        {
            continue;
        }
        let home = format!("{}::", index.modules[definition.module].crate_name);
        let paths = exports.iter().filter(|one| one.target == Target::Item(id));
        let best = paths.clone().min_by_key(|one| {
            let (is_new, is_foreign) =
                (!released.contains(&*one.path), !one.path.starts_with(&home));
            (
                is_new,
                one.marks.is_hidden,
                one.path.rsplit("::").next() != Some(&definition.name),
                is_foreign,
                one.path.len(),
                &one.path,
            )
        });
        // A program can use a type that has no path if a public function returns it.
        let mut name = best.cloned().unwrap_or(Export {
            path: format!("{home}_::{}", definition.name),
            target: Target::Item(id),
            marks: definition.marks.clone(),
            is_alias: false,
        });
        name.marks.is_hidden = paths.clone().all(|one| one.marks.is_hidden);
        names.insert(id, name);
    }
    names
}
