//! Checks the layering within a crate: a top-level module may use only modules on lower levels, and
//! no files import each other. Tests are exempt.

mod imports;

use crate::tree::{SourceFile, Tree};
use imports::{Imports, Module};
use std::collections::{BTreeMap, BTreeSet};

/// The rules for the modules of one crate.
struct Layout {
    /// The crate's directory in `crates/`.
    name: &'static str,
    /// The levels of the top-level modules. If there are any, every directory needs one. The files
    /// that aren't listed are below all levels, and may use each other.
    levels: &'static [(&'static str, u32)],
    /// Whether the files on one level may import each other in a cycle.
    allows_cycles: bool,
}

const LAYOUTS: &[Layout] = &[
    CORE,
    ENGINE,
    without_cycles("change-feed/feed"),
    without_cycles("mounts/page-server"),
    without_cycles("backups/uploader"),
    without_cycles("mounts/mount-files"),
    NODE,
    HTTP_API,
    SERVER,
    without_cycles("wal-sm"),
    without_cycles("transport-tcp"),
    without_cycles("host"),
    CLI,
    BACKUP,
    without_cycles("backups/ltx"),
    without_cycles("change-feed/row-diff"),
    without_cycles("platform/env"),
    without_cycles("protocols/dqlite"),
    without_cycles("sqlite/alter"),
    without_cycles("sqlite/script"),
    without_cycles("storage/raft-log"),
    without_cycles("storage/state-machine"),
];

/// Returns the layout of a crate whose modules have no levels.
const fn without_cycles(name: &'static str) -> Layout {
    Layout {
        name,
        levels: &[],
        allows_cycles: false,
    }
}

/// The table for this crate is in its `lib.rs`.
const CLI: Layout = Layout {
    name: "cli",
    levels: &[
        ("flags", 1),
        ("output", 2),
        ("client", 3),
        ("systemd", 3),
        ("services", 4),
        ("supervisor", 5),
        ("commands", 6),
        ("command_line", 7),
    ],
    allows_cycles: false,
};

const BACKUP: Layout = Layout {
    name: "backups/backup",
    levels: &[
        ("store", 1),
        ("clock_steps", 2),
        ("credentials", 2),
        ("encryption", 2),
        ("lease", 2),
        ("losses", 2),
        ("headers", 3),
        ("reader", 3),
        ("remote", 3),
        ("stamp", 4),
        ("time_search", 4),
        ("plan", 5),
        ("recorded_checksum", 5),
        ("succession", 5),
        ("monitor", 6),
        ("old_keys", 6),
        ("owner", 6),
        ("point_in_time", 6),
        ("restore", 6),
        ("verify", 6),
        ("follow", 7),
        ("log_index", 7),
        ("salvage", 7),
        ("writer", 7),
        ("levels", 8),
        ("compactor", 9),
        ("databases", 10),
        ("sqlite", 10),
        ("configuration", 11),
        ("destination", 11),
        ("fake_cloud", 12),
        ("full_backup", 12),
        ("rotation", 12),
    ],
    allows_cycles: false,
};

const SERVER: Layout = Layout {
    name: "assembly/server",
    levels: &[
        ("auto_backup", 1),
        ("options", 2),
        ("backup_guard", 3),
        ("exposure", 3),
        ("maintenance", 3),
        ("rqlite_data", 3),
        ("succession", 3),
        ("webhook", 3),
        ("mounts", 4),
        ("seed_backup", 4),
        ("seed_configuration", 4),
        ("seed", 5),
        ("server", 6),
    ],
    allows_cycles: false,
};

/// The table for this crate is in its `lib.rs`.
const HTTP_API: Layout = Layout {
    name: "protocols/http-api",
    levels: &[
        ("body_memory", 1),
        ("format", 1),
        ("options", 1),
        ("queue", 2),
        ("response", 2),
        ("request", 3),
        ("access", 4),
        ("router", 5),
        ("admin", 6),
        ("changes", 6),
        ("monitoring", 6),
        ("sql", 6),
        ("routes", 7),
        ("dispatch", 8),
        ("in_process", 9),
        ("server", 9),
    ],
    allows_cycles: false,
};

const CORE: Layout = Layout {
    name: "core",
    levels: &[
        ("state", 1),
        ("raft", 2),
        ("peers", 3),
        ("read", 4),
        ("write", 5),
        ("divergence", 6),
        ("cluster", 6),
        ("member", 7),
        ("memory", 8),
        ("conformance", 9),
    ],
    allows_cycles: true,
};

const ENGINE: Layout = Layout {
    name: "assembly/engine",
    levels: &[
        ("settings", 1),
        ("activity", 2),
        ("machine", 2),
        ("storage", 2),
        ("peer", 3),
        ("requests", 4),
        ("session", 5),
    ],
    allows_cycles: false,
};

const NODE: Layout = Layout {
    name: "assembly/node",
    levels: &[
        ("directory", 1),
        ("extensions", 2),
        ("stale_indexes", 2),
        ("check", 3),
        ("cluster", 3),
        ("files", 3),
        ("initial_data", 4),
        ("rendezvous", 5),
        ("service", 5),
        ("recovery", 6),
        ("node", 7),
    ],
    allows_cycles: false,
};

pub(crate) fn check(tree: &Tree) -> Vec<String> {
    let check = |layout: &Layout| layout.check(tree.rust());
    LAYOUTS.iter().flat_map(check).collect()
}

impl Layout {
    fn check<'a>(&self, files: impl Iterator<Item = &'a SourceFile>) -> Vec<String> {
        let imports = match Imports::parse(&format!("crates/{}/src/", self.name), files) {
            Ok(imports) => imports,
            Err(problem) => return vec![problem],
        };
        let (mut problems, mut graph) = (BTreeSet::new(), Graph::new());
        for (module, path) in imports.files() {
            let used = imports.used_by(module);
            if let Some(own) = module.first() {
                if module.len() > 1 && !self.levels.is_empty() && self.level(own).is_none() {
                    problems.insert(format!("{path} is in {own}, which has no level"));
                }
                let exported = imports.exported_by(module);
                for other in used.union(&exported).filter_map(|other| other.first()) {
                    let level = self.level(other);
                    if other != own && level.is_some() && level >= self.level(own) {
                        problems.insert(format!(
                            "{path} uses {other}, which is not on a lower level"
                        ));
                    }
                }
            }
            graph.insert(module, used);
        }
        if !self.allows_cycles {
            let mut finished = BTreeSet::new();
            for module in graph.keys() {
                find_cycles(&graph, &mut vec![module], &mut finished, &mut |cycle| {
                    let paths: Vec<_> = cycle.iter().map(|module| imports.path(module)).collect();
                    problems.insert(format!("import cycle: {}", paths.join(" -> ")));
                });
            }
        }
        Vec::from_iter(problems)
    }

    fn level(&self, module: &str) -> Option<u32> {
        let known = self.levels.iter().find(|(name, _)| *name == module);
        known.map(|(_, level)| *level)
    }
}

/// The modules that each module uses.
type Graph<'a> = BTreeMap<&'a Module, BTreeSet<&'a Module>>;

/// Searches depth first from the end of `trail`, and reports each import that leads back into it.
fn find_cycles<'a>(
    graph: &Graph<'a>,
    trail: &mut Vec<&'a Module>,
    finished: &mut BTreeSet<&'a Module>,
    report: &mut dyn FnMut(&[&Module]),
) {
    let Some(&last) = trail.last().filter(|last| !finished.contains(*last)) else {
        return;
    };
    for next in &graph[last] {
        let earlier = trail.iter().position(|module| module == next);
        trail.push(next);
        match earlier {
            Some(start) => report(&trail[start..]),
            None => find_cycles(graph, trail, finished, report),
        }
        trail.pop();
    }
    finished.insert(last);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks `files` in a crate that also has an empty `mod.rs` in each of `core`'s directories.
    fn problems(files: &[(&str, &str)]) -> Vec<String> {
        let file = |inside: &str, text: &str| SourceFile {
            path: format!("crates/core/src/{inside}"),
            text: text.to_owned(),
        };
        let mut all = vec![file("lib.rs", "pub use member::Member;")];
        all.extend(
            CORE.levels
                .iter()
                .map(|(name, _)| file(&format!("{name}/mod.rs"), "")),
        );
        all.extend(files.iter().map(|(inside, text)| file(inside, text)));
        let layout = Layout {
            allows_cycles: false,
            ..CORE
        };
        layout.check(all.iter())
    }

    fn found(inside: &str, text: &str) -> usize {
        problems(&[(inside, text)]).len()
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
    fn reexports_and_relative_paths_hide_nothing() {
        assert_eq!(found("state/a.rs", "use crate::Member;"), 1);
        assert_eq!(found("state/a.rs", "use super::super::raft::*;"), 1);
        assert_eq!(found("state/a.rs", "pub use crate::raft::Raft;"), 1);
    }

    #[test]
    fn every_directory_needs_a_level() {
        assert_eq!(found("new/a.rs", ""), 1);
    }

    #[test]
    fn files_may_not_import_each_other() {
        let parent = ("raft/mod.rs", "pub use a::A; const MAX: u8 = 1;");
        let a = ("raft/a.rs", "use super::{MAX, b::B};");
        assert_eq!(
            problems(&[parent, a, ("raft/b.rs", "use log::log;")]),
            [""; 0]
        );
        let found = problems(&[parent, a, ("raft/b.rs", "use super::A;")]);
        assert_eq!(
            found.concat().replace("crates/core/src/raft/", ""),
            "import cycle: a.rs -> b.rs -> a.rs"
        );
        let parent = ("raft/mod.rs", "pub use a::A; const MAX: A = A;");
        assert_eq!(problems(&[parent, a]).len(), 1);
    }

    #[test]
    fn tests_are_exempt() {
        let text = "#[cfg(test)] mod tests { use crate::member::Member; }";
        assert_eq!(found("state/a.rs", text), 0);
        let text = "#[cfg(test)] impl crate::member::Member {}";
        assert_eq!(found("state/a.rs", text), 0);
        assert_eq!(found("state/tests.rs", "use crate::member::Member;"), 0);
    }
}
