//! Checks that keep a node from replacing rqlite with an empty or outdated database.
//!
//! sqlrep can't read rqlite's Raft log, so it can't tell which node of an rqlite cluster has the
//! newest data. The operator chooses one `db.sqlite` with `--init-from`. rqlite's files are never
//! modified.

use super::settings::NodeSettings;
use crate::files::is_rqlite_database;
use std::path::Path;

const DATABASE: &str = "db.sqlite";

/// rqlited's Raft log, and the snapshot directories of its different versions.
const RAFT_FILES: [&str; 3] = ["raft.db", "wsnapshots", "rsnapshots"];

/// Returns whether a sqlrep node has been started on `directory`.
pub(crate) fn is_initialized(directory: &Path) -> bool {
    directory.join("identity").exists()
}

/// Returns the name of a file in `directory` that belongs to rqlited.
fn find_rqlite_file(directory: &Path) -> Option<&'static str> {
    let has = |name: &str| directory.join(name).exists();
    // A file of this name may also be a node's own `--mirror`.
    let database = (has(DATABASE) && !has("db.sqlite-mirror")).then_some(DATABASE);
    RAFT_FILES.into_iter().find(|name| has(name)).or(database)
}

/// Verifies, before anything is written, that the node won't silently drop rqlite's data.
///
/// # Errors
///
/// Why the node must not start, and how to migrate.
pub(super) fn check(settings: &NodeSettings) -> Result<(), String> {
    let (directory, init_from) = (&settings.directory, settings.init_from.as_deref());
    let unused = find_rqlite_file(directory).filter(|_| init_from.is_none());
    if is_initialized(directory) {
        if let Some(file) = unused {
            tracing::warn!(
                file,
                "the data directory also contains rqlite's data, which this node does not serve"
            );
        }
        return Ok(());
    }
    if let Some(file) = unused {
        let (shown, steps) = (directory.display(), migration_steps(directory));
        return Err(format!(
            "{shown} is a data directory of rqlite (it contains {file}), and this node would start with an empty database. {steps}"
        ));
    }
    let Some(file) = init_from.filter(|file| is_rqlite_database(file)) else {
        return Ok(());
    };
    // If every node had its own copy, the fastest node would decide which writes survive.
    if !settings.join.is_empty() || settings.bootstrap_expect.is_some_and(|nodes| nodes > 1) {
        let steps = migration_steps(file.parent().unwrap_or(directory));
        return Err(format!(
            "--init-from {} is the database of a single rqlite node, which may lag behind the others, so only a node that starts a cluster alone can load it. {steps}",
            file.display()
        ));
    }
    tracing::warn!(
        file = %file.display(),
        "importing the database of a single rqlite node; writes that this node had not applied are not included, so it should be the last leader"
    );
    Ok(())
}

fn migration_steps(rqlite: &Path) -> String {
    let database = rqlite.join(DATABASE);
    let (source, whose) = match database.exists() {
        true => (
            database.display().to_string(),
            "on the host of rqlite's last leader (a follower may lack the newest writes)",
        ),
        false => (
            "FILE".to_owned(),
            "where FILE is a backup from rqlite's /db/backup",
        ),
    };
    format!(
        "To migrate, stop rqlited on all nodes. Start one node with a new data directory and --init-from {source}, without --join or --bootstrap-expect, {whose}. When it is ready, start the other nodes with new data directories and --join. See \"Migrating from rqlite\" in docs/operations.md"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::{Command, Program};
    use clap::Parser;

    fn directory_with(files: &[&str]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        for file in files {
            std::fs::write(directory.path().join(file), "").unwrap();
        }
        directory
    }

    fn check_flags(directory: &Path, flags: &[&str]) -> Result<(), String> {
        let line = ["sqlrep", "node", "--data-dir", directory.to_str().unwrap()];
        let program = Program::try_parse_from(line.iter().chain(flags)).unwrap();
        let Command::Node(arguments) = program.command else {
            panic!("not a node");
        };
        check(&NodeSettings::read(*arguments).unwrap())
    }

    #[test]
    fn rqlites_directory_is_rejected_with_or_without_a_mode() {
        for (files, source) in [
            (&["raft.db", DATABASE][..], DATABASE),
            (&[DATABASE], DATABASE),
            (&["raft.db"], "/db/backup"),
            (&["wsnapshots"], "/db/backup"),
        ] {
            let directory = directory_with(files);
            for flags in [&[][..], &["--mode=page"], &["--join=127.0.0.1:1"]] {
                let error = check_flags(directory.path(), flags).unwrap_err();
                for part in ["data directory of rqlite", "--init-from", source] {
                    assert!(error.contains(part), "{error}");
                }
            }
        }
    }

    #[test]
    fn a_nodes_own_directory_is_accepted() {
        for files in [
            &[][..],
            &["identity", "raft.db", DATABASE],
            &[DATABASE, "db.sqlite-mirror"],
        ] {
            assert_eq!(
                check_flags(directory_with(files).path(), &[]),
                Ok(()),
                "{files:?}"
            );
        }
    }

    #[test]
    fn only_a_node_that_starts_alone_imports_rqlites_database() {
        let (rqlite, new) = (directory_with(&["raft.db", DATABASE]), directory_with(&[]));
        let init = format!("--init-from={}", rqlite.path().join(DATABASE).display());
        let join = [&*init, "--join=127.0.0.1:1"];
        for directory in [&rqlite, &new] {
            assert_eq!(check_flags(directory.path(), &[&init]), Ok(()));
            let error = check_flags(directory.path(), &join).unwrap_err();
            assert!(error.contains("may lag behind"), "{error}");
        }
        // After the migration the flag has no effect.
        assert_eq!(
            check_flags(directory_with(&["identity"]).path(), &join),
            Ok(())
        );
    }
}
