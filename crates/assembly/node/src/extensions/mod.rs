//! The loadable SQLite extensions of [`NodeOptions::extensions`].
//!
//! ```text
//!   files, directories, archives ─► copies in extensions/ ─► `Functions` ─► every connection
//!                                          └► names and hashes ─► compared with the other members
//! ```
//!
//! Only page mode has them. Entries then contain pages, so a node needs an extension only to
//! execute a statement that uses it.

mod compare;
mod stage;

pub(crate) use compare::{ExtensionState, announce, follow};

use crate::directory::{Identity, check_options};
use crate::{NodeError, NodeOptions};
use compare::DIRECTORY;
use sqlrep_disk::Disk;
use sqlrep_service::ExtensionFile;
use sqlrep_sql::Functions;
use sqlrep_vfs::rusqlite::Connection;
use sqlrep_vfs::{Library, VfsError};
use std::error::Error;
use std::path::{Path, PathBuf};

/// Copies the node's extensions to its data directory, whose lock the caller holds, and opens them.
/// Returns everything that the node's connections register, and the files in loading order.
pub(crate) fn open(
    options: &NodeOptions,
    disk: &dyn Disk,
) -> Result<(Functions, Vec<ExtensionFile>), NodeError> {
    let mut functions = options.functions.clone();
    if options.extensions.is_empty() {
        return Ok((functions, Vec::new()));
    }
    // A directory of another node or mode must stay unchanged.
    if let Some(identity) = Identity::load(disk)? {
        check_options(options, &identity)?;
    }
    let parent = match options.platform {
        None => Some(&options.directory),
        Some(_) => options.scratch_directory.as_ref(),
    };
    let parent = parent.ok_or_else(|| {
        NodeError::rejected("a node with a custom platform needs scratch_directory for extensions")
    })?;
    let files = load(&options.extensions, parent, &mut functions)?;
    match replaced_functions(&functions) {
        Ok(None) => {}
        Ok(Some(names)) => tracing::warn!(
            names,
            "extensions replace functions of SQLite; an index that uses one of them becomes \
             inconsistent if a node writes to it with another version of the function"
        ),
        Err(error) => return Err(NodeError::rejected(error.to_string())),
    }
    Ok((functions, files))
}

/// Lists the functions of SQLite itself that `functions` replaces. A node that lacks such an
/// extension uses SQLite's version instead of failing.
fn replaced_functions(functions: &Functions) -> Result<Option<String>, Box<dyn Error>> {
    let sqlite = Connection::open_in_memory()?;
    functions.install(&sqlite)?;
    let sql = "SELECT group_concat(DISTINCT name) FROM pragma_function_list
               WHERE NOT builtin AND name IN (SELECT name FROM pragma_function_list WHERE builtin)";
    Ok(sqlite.query_row(sql, [], |row| row.get(0))?)
}

/// Copies the extensions at `paths` to [`DIRECTORY`] in `parent`, and adds them to `functions`.
pub(crate) fn load(
    paths: &[PathBuf],
    parent: &Path,
    functions: &mut Functions,
) -> Result<Vec<ExtensionFile>, NodeError> {
    let (directory, mut files) = (parent.join(DIRECTORY), Vec::new());
    for (name, staged) in stage::stage(paths, &directory, stage::BYTES_MAX)? {
        // If the library crashes the process, this line identifies it.
        tracing::info!(name, sha256 = staged.sha256, "loading an extension");
        let library = Library::open(&directory.join(&name)).map_err(|error| {
            let cause = match error {
                VfsError::Extension { reason, .. } => reason,
                other => other.to_string(),
            };
            let file = staged.source;
            NodeError::Extension { file, cause }
        })?;
        functions.add_library(library);
        files.push(ExtensionFile::new(name, staged.sha256));
    }
    Ok(files)
}
