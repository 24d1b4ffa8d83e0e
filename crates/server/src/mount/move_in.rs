//! Moves an application's database out of a mount's path, so that it can become the initial
//! database of a new cluster.
//!
//! Invariant: the file is renamed, never deleted or overwritten, and it contains all transactions
//! of its write-ahead log by then.

use crate::local_file::is_database;
use crate::rqlite_data::is_initialized;
use crate::{Seed, ServerError, ServerOptions};
use rusqlite::{Connection, OpenFlags};
use std::error::Error;
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The suffix of the name under which the original file is kept.
const SUFFIX: &str = ".before-sqlrep";

/// Does nothing unless the seed is the file at a mount's path. The seed then becomes the renamed
/// file, so the same options also work after a restart.
pub(crate) fn move_in(options: &mut ServerOptions) -> Result<(), ServerError> {
    let Some(Seed::File(file)) = &options.seed else {
        return Ok(());
    };
    let place = locate(file);
    let mut mounts = options.mounts.iter();
    let Some(mount) = mounts.find(|mount| place.is_some() && locate(&mount.path) == place) else {
        return Ok(());
    };
    mount.check(options)?;
    let mut kept = file.clone().into_os_string();
    kept.push(SUFFIX);
    let kept = PathBuf::from(kept);
    let is_database = match File::open(file).and_then(|mut file| is_database(&mut file)) {
        // The previous start was interrupted after the rename.
        Err(error) if error.kind() == ErrorKind::NotFound => false,
        result => result.map_err(|error| mount.error(error))?,
    };
    if is_database {
        if is_initialized(&options.node.directory) {
            return Err(mount.error(
                "the file is a SQLite database, but this node already belongs to a cluster; move \
                 the file away, and use sqlrep load if it should replace the cluster's database",
            ));
        }
        rename_database(file, &kept).map_err(|error| mount.error(error))?;
        tracing::info!(
            file = %kept.display(),
            "renamed the application's database, which is loaded if the cluster is empty"
        );
    }
    options.seed = Some(Seed::File(kept));
    Ok(())
}

/// Returns `path` with a canonical directory, or `None` if that directory doesn't exist.
fn locate(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?))
}

fn rename_database(from: &Path, to: &Path) -> Result<(), Box<dyn Error>> {
    if to.symlink_metadata().is_ok() {
        return Err(format!("{} exists already; move it away", to.display()).into());
    }
    let sqlite = Connection::open_with_flags(from, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    sqlite.busy_timeout(Duration::ZERO)?;
    // Leaving WAL mode checkpoints the log, and fails while any other connection is open. In
    // rollback mode, SQLite rejects the later writes of an idle connection to a renamed file.
    let locked = sqlite.execute_batch("PRAGMA journal_mode = DELETE; BEGIN EXCLUSIVE");
    locked.map_err(|error| {
        format!("failed to lock the database: {error}; stop the programs that use it")
    })?;
    std::fs::rename(from, to)?;
    let directory = std::path::absolute(to)?.with_file_name(".");
    Ok(File::open(directory)?.sync_all()?)
}
