//! Checks that prevent a node from replacing an rqlite node's data with an empty or outdated
//! database, as far as they need no other node.

use super::files::{self, DATABASE};
use super::record::RECORD;
use crate::error::ServerError;
use crate::local_file::is_rqlite_database;
use crate::options::{Seed, ServerOptions};
use std::path::Path;

/// Returns whether a sqlrep node has been started on `directory`.
#[must_use]
pub fn is_initialized(directory: &Path) -> bool {
    directory.join("identity").exists()
}

/// Verifies, before anything is written, that the node won't silently drop rqlite's data.
///
/// # Errors
///
/// Fails with migration instructions if the node must not start.
pub(crate) fn check(options: &ServerOptions) -> Result<(), ServerError> {
    let (node, directory) = (&options.node, &options.node.directory);
    let init_from = match &options.seed {
        Some(Seed::File(file)) => Some(file),
        _ => None,
    };
    let unused = files::find_any(directory).filter(|_| init_from.is_none());
    if directory.join(RECORD).exists() {
        return Ok(());
    }
    if is_initialized(directory) {
        if let Some(file) = unused {
            tracing::warn!(
                file,
                "the data directory also contains rqlite's data, which this node does not serve"
            );
        }
        return Ok(());
    }
    if let Some(file) = unused.filter(|_| !files::is_complete(directory)) {
        let (shown, steps) = (directory.display(), migration_steps(directory));
        return Err(ServerError::RqliteData(format!(
            "{shown} is a data directory of rqlite (it contains {file}), and this node would \
             start with an empty database. {steps}"
        )));
    }
    let Some(file) = init_from.filter(|file| is_rqlite_database(file)) else {
        return Ok(());
    };
    // If every node loaded its own copy, the fastest node would decide which writes survive.
    if !node.join.is_empty() || node.bootstrap_expect.is_some_and(|nodes| nodes > 1) {
        let steps = migration_steps(file.parent().unwrap_or(directory));
        return Err(ServerError::RqliteData(format!(
            "--init-from {} is the database of a single rqlite node, which may lag behind the \
             others, so only a node that starts a cluster alone can load it. {steps}",
            file.display()
        )));
    }
    tracing::warn!(
        file = %file.display(),
        "importing the database of a single rqlite node; writes that it had not applied are \
         not included, so use the database of the last leader"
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
        "To migrate, stop rqlited on all nodes. Start one node with a new data directory and \
         --init-from {source}, without --join or --bootstrap-expect, {whose}. When it is ready, \
         start the other nodes with new data directories and --join. See \
         docs/migrating/rqlite.md"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_node::Mode;

    fn directory_with(files: &[&str]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        for file in files {
            std::fs::write(directory.path().join(file), "").unwrap();
        }
        directory
    }

    fn check_with(directory: &Path, change: impl Fn(&mut ServerOptions)) -> Result<(), String> {
        let mut options = ServerOptions::new(directory);
        change(&mut options);
        check(&options).map_err(|error| error.to_string())
    }

    fn join(options: &mut ServerOptions) {
        options.node.join = vec!["127.0.0.1:1".to_owned()];
    }

    #[test]
    fn incomplete_directory_of_rqlite_is_rejected_with_or_without_a_mode() {
        for (files, source) in [
            (&["wsnapshots", DATABASE][..], DATABASE),
            (&[DATABASE], DATABASE),
            (&["raft.db"], "/db/backup"),
            (&["wsnapshots"], "/db/backup"),
        ] {
            let directory = directory_with(files);
            let changes: [fn(&mut ServerOptions); 3] =
                [|_| {}, |options| options.node.mode = Some(Mode::Page), join];
            for change in changes {
                let error = check_with(directory.path(), change).unwrap_err();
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
            &["lost+found", "rqlited.log"],
            &["identity", "raft.db", DATABASE],
            &[DATABASE, "db.sqlite-mirror"],
        ] {
            assert_eq!(
                check_with(directory_with(files).path(), |_| {}),
                Ok(()),
                "{files:?}"
            );
        }
    }

    #[test]
    fn only_a_node_that_starts_alone_imports_rqlites_database() {
        let (rqlite, new) = (directory_with(&["raft.db", DATABASE]), directory_with(&[]));
        let seed = |options: &mut ServerOptions| {
            options.seed = Some(Seed::File(rqlite.path().join(DATABASE)));
        };
        let seed_and_join = |options: &mut ServerOptions| {
            seed(options);
            join(options);
        };
        for directory in [&rqlite, &new] {
            assert_eq!(check_with(directory.path(), seed), Ok(()));
            let error = check_with(directory.path(), seed_and_join).unwrap_err();
            assert!(error.contains("may lag behind"), "{error}");
        }
        // After the migration the flag has no effect.
        assert_eq!(
            check_with(directory_with(&["identity"]).path(), seed_and_join),
            Ok(())
        );
    }
}
