//! Checks the layering of crates: a crate may depend only on crates on lower levels.
//!
//! Levels can't express what a crate must leave to others, which each crate's own documentation
//! states. In particular:
//!
//! - `core`, `state-machine` and the client protocols don't know the replication mode.
//! - `store`, `vfs`, `sql`, `script`, `backup`, `fuse` and `extension` know nothing of Raft.
//! - `core`, `store` and `wal-sm` don't parse SQL, and `statement-sm` doesn't access pages.
//! - `core`, `hrana` and `access` know no endpoints, and `file-format` and `pages-wire` do no I/O.
//! - `transport-tcp` doesn't retry, and `alter` neither authorizes nor limits.
//! - Only `cli` knows flags, log setup and exit codes, and it has no server logic.
//! - The API of `sqlrep` has no types of the other crates.

use crate::tree::{Crate, Tree};

/// The level of each crate. The lowest layer is itself a chain: `vfs` uses `store`, `store` uses
/// `disk`, and `disk` uses `env`.
const LEVELS: [(&str, u32); 48] = [
    ("async-impl", 0),
    ("env", 0),
    ("file-format", 0),
    ("lexer", 0),
    ("pages-wire", 0),
    ("alter", 1),
    ("extension", 1),
    ("script", 2),
    ("launcher", 1),
    ("disk", 1),
    ("ltx", 1),
    ("store", 2),
    ("changes", 2),
    ("vfs", 3),
    ("row-diff", 3),
    ("page-client", 3),
    ("user-file", 4),
    ("fuse", 5),
    ("sql", 10),
    ("core", 10),
    ("access", 3),
    ("backup", 10),
    ("mirror", 10),
    ("raft-log", 20),
    ("transport-tcp", 20),
    ("state-machine", 20),
    ("statement-sm", 30),
    ("wal-sm", 30),
    ("service", 30),
    ("connection", 33),
    ("hrana", 35),
    ("dqlite", 40),
    ("http-api", 40),
    ("otlp", 40),
    ("webhook", 40),
    ("host", 45),
    ("engine", 46),
    ("feed", 48),
    ("page-server", 48),
    ("uploader", 48),
    ("node", 50),
    ("mount-files", 52),
    ("server", 55),
    ("sqlrep", 58),
    ("bench", 60),
    ("cli", 70),
    ("sim", 70),
    ("xtask", 80),
];

/// External packages that only the listed crates may depend on.
const RESTRICTED: [(&str, &[&str]); 4] = [
    ("openraft", &["core"]),
    (
        "hyper",
        &[
            "access", "http-api", "backup", "webhook", "server", "bench", "cli",
        ],
    ),
    (
        "rustix",
        &[
            "env",
            "disk",
            "launcher",
            "fuse",
            "user-file",
            "backup",
            "mount-files",
            "server",
            "bench",
            "cli",
        ],
    ),
    ("getrandom", &["env"]),
];

pub(crate) fn check(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    for Crate { name, directory } in tree.crates() {
        let Some(level) = level(name) else {
            problems.push(format!("{directory} has no level in xtask/src/layers.rs"));
            continue;
        };
        let manifest = tree
            .text(&format!("{directory}/Cargo.toml"))
            .unwrap_or_default();
        check_manifest(name, level, manifest, &mut problems);
    }
    let level = level("xtask").expect("xtask is listed in LEVELS");
    let manifest = tree.text("xtask/Cargo.toml").unwrap_or_default();
    check_manifest("xtask", level, manifest, &mut problems);
    problems
}

/// Returns the names in all dependency tables, including dev, build and target-specific
/// dependencies.
fn used(manifest: &toml::Table) -> Vec<&str> {
    let targets = manifest.get("target").and_then(toml::Value::as_table);
    let targets = targets.into_iter().flat_map(toml::Table::values);
    let tables = targets.filter_map(toml::Value::as_table).chain([manifest]);
    let kinds = ["dependencies", "dev-dependencies", "build-dependencies"];
    tables
        .flat_map(|table| kinds.iter().filter_map(|kind| table.get(*kind)?.as_table()))
        .flat_map(toml::Table::keys)
        .map(String::as_str)
        .collect()
}

pub(crate) fn level(name: &str) -> Option<u32> {
    LEVELS
        .iter()
        .find(|(known, _)| *known == name)
        .map(|(_, level)| *level)
}

fn check_manifest(name: &str, level_of_crate: u32, manifest: &str, problems: &mut Vec<String>) {
    let parsed: toml::Table = match manifest.parse() {
        Ok(table) => table,
        Err(error) => return problems.push(format!("{name}: Cargo.toml: {error}")),
    };
    for used in used(&parsed) {
        // The package `sqlrep` has no prefix, and its tests depend on it to enable a feature.
        let facade = (used == "sqlrep" && name != used).then_some(used);
        let ours = used.strip_prefix("sqlrep-").or(facade);
        if ours.is_some_and(|ours| level(ours).is_none_or(|other| other >= level_of_crate)) {
            problems.push(format!(
                "{name} depends on {used}, which is not on a lower level"
            ));
        }
        let outside = match used.starts_with("openraft-") {
            true => "openraft",
            false => used,
        };
        for (package, users) in RESTRICTED {
            if outside == package && !users.contains(&name) {
                problems.push(format!(
                    "{name} depends on {used}, which is allowed only in {}",
                    users.join(", ")
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(name: &str, dependency: &str) -> Vec<String> {
        let mut problems = Vec::new();
        let manifest = format!("[dependencies]\n{dependency}.workspace = true\n");
        check_manifest(name, level(name).unwrap(), &manifest, &mut problems);
        problems
    }

    #[test]
    fn dependencies_on_higher_or_equal_levels_are_reported() {
        assert!(problems("store", "sqlrep-disk").is_empty());
        assert_eq!(problems("store", "sqlrep-vfs").len(), 1);
        assert_eq!(problems("server", "sqlrep").len(), 1);
        assert_eq!(problems("wal-sm", "sqlrep-statement-sm").len(), 1);
    }

    #[test]
    fn every_dependency_table_is_checked() {
        for table in [
            "dev-dependencies",
            "build-dependencies",
            "target.'cfg(unix)'.dependencies",
        ] {
            let manifest = format!("[{table}]\nsqlrep-vfs.workspace = true\nopenraft = \"1\"\n");
            let mut problems = Vec::new();
            check_manifest("store", 2, &manifest, &mut problems);
            assert_eq!(problems.len(), 2, "{table}: {problems:?}");
        }
    }

    #[test]
    fn only_core_may_depend_on_openraft() {
        assert!(problems("core", "openraft-rt-tokio").is_empty());
        assert_eq!(problems("state-machine", "openraft-rt-tokio").len(), 1);
        assert_eq!(problems("node", "openraft").len(), 1);
    }
}
