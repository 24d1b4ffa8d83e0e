//! Checks the layering within a crate: a module directory may use only directories on lower levels.
//! ARCHITECTURE.md has the same table.
//!
//! The check parses the sources with `syn` and inspects every path that starts with `crate`, in
//! imports and in code. Tests are exempt.

use crate::tree::{SourceFile, Tree};
use std::collections::BTreeSet;
use syn::visit::{self, Visit};
use syn::{ItemMod, ItemUse, Path, UseTree};

/// The crates whose directories have levels. Files outside any directory are below all levels.
const CRATES: [(&str, &[(&str, u32)]); 1] = [(
    "core",
    &[
        ("state", 1),
        ("raft", 2),
        ("peers", 3),
        ("read", 4),
        ("write", 5),
        ("divergence", 6),
        ("cluster", 6),
        ("member", 7),
        ("conformance", 8),
    ],
)];

pub(crate) fn check(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    for (name, levels) in CRATES {
        let source = format!("crates/{name}/src/");
        for file in tree.rust() {
            let inside = file.path.strip_prefix(&source);
            if let Some(inside) = inside.filter(|inside| *inside != "lib.rs") {
                check_file(file, inside, levels, &mut problems);
            }
        }
    }
    problems
}

fn check_file(file: &SourceFile, inside: &str, levels: &[(&str, u32)], problems: &mut Vec<String>) {
    let level = |directory: &str| {
        let known = levels.iter().find(|(name, _)| *name == directory);
        known.map(|(_, level)| *level)
    };
    let own = inside
        .split_once('/')
        .map_or("", |(directory, _)| directory);
    let mut uses = Uses::default();
    match syn::parse_file(&file.text) {
        Ok(parsed) => uses.visit_file(&parsed),
        Err(error) => return problems.push(format!("{}: {error}", file.path)),
    }
    for used in uses.0.iter().filter(|used| *used != own) {
        if level(used).is_some_and(|used| used >= level(own).unwrap_or(0)) {
            let path = &file.path;
            problems.push(format!("{path} uses {used}, which is not on a lower level"));
        }
    }
}

/// The first segments of all `crate::` paths in a file.
#[derive(Default)]
struct Uses(BTreeSet<String>);

impl Uses {
    fn import(&mut self, tree: &UseTree) {
        let UseTree::Path(step) = tree else { return };
        if step.ident == "crate" {
            self.first(&step.tree);
        }
    }

    fn first(&mut self, tree: &UseTree) {
        match tree {
            UseTree::Path(step) => drop(self.0.insert(step.ident.to_string())),
            UseTree::Name(name) => drop(self.0.insert(name.ident.to_string())),
            UseTree::Rename(name) => drop(self.0.insert(name.ident.to_string())),
            UseTree::Group(group) => group.items.iter().for_each(|item| self.first(item)),
            UseTree::Glob(_) => {}
        }
    }
}

impl<'ast> Visit<'ast> for Uses {
    fn visit_item_mod(&mut self, module: &'ast ItemMod) {
        if !crate::signatures::is_test(&module.attrs) {
            visit::visit_item_mod(self, module);
        }
    }

    fn visit_item_use(&mut self, uses: &'ast ItemUse) {
        self.import(&uses.tree);
    }

    fn visit_path(&mut self, path: &'ast Path) {
        let mut names = path.segments.iter().map(|segment| &segment.ident);
        if names.next().is_some_and(|first| first == "crate")
            && let Some(second) = names.next()
        {
            self.0.insert(second.to_string());
        }
        visit::visit_path(self, path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(inside: &str, text: &str) -> usize {
        let file = SourceFile {
            path: format!("crates/core/src/{inside}"),
            text: text.to_owned(),
        };
        let mut problems = Vec::new();
        check_file(&file, inside, CRATES[0].1, &mut problems);
        problems.len()
    }

    #[test]
    fn only_lower_levels_may_be_used() {
        assert_eq!(found("raft/log.rs", "use crate::state::LogSize;"), 0);
        assert_eq!(found("raft/log.rs", "use crate::raft::wire::Append;"), 0);
        assert_eq!(found("state/a.rs", "use crate::{Peer, raft::Raft};"), 1);
        assert_eq!(
            found("divergence/a.rs", "use crate::cluster::{Membership};"),
            1
        );
        assert_eq!(found("ids.rs", "use crate::state::LocalState;"), 1);
        assert_eq!(found("peers/a.rs", "fn a() { crate::read::b() }"), 1);
    }

    #[test]
    fn tests_are_exempt() {
        let text = "#[cfg(test)] mod tests { use crate::member::Member; }";
        assert_eq!(found("state/a.rs", text), 0);
    }
}
