//! SQLite's integrity check of a restored database.

use super::arguments::Check;
use crate::output::terminal::{self, escape_control};
use rusqlite::{Connection, OpenFlags};
use sqlrep_backup::BackupError;
use std::path::Path;

/// Runs the integrity check `how` on the database at `path`.
pub(super) fn check(path: &Path, how: Check) -> Result<(), BackupError> {
    let quick = match how {
        Check::None => return Ok(()),
        Check::Quick => true,
        Check::Full => false,
    };
    let checked = || -> rusqlite::Result<Option<String>> {
        // Nothing writes to the file. With `immutable`, SQLite creates no files next to it.
        let url = format!(
            "file:{}?immutable=1",
            path.display()
                .to_string()
                .replace('%', "%25")
                .replace('?', "%3f")
                .replace('#', "%23")
        );
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
        let database = Connection::open_with_flags(url, flags)?;
        sqlrep_vfs::add_built_in_extensions(&database)?;
        let integrity = sqlrep_script::check_integrity(&database, quick)?;
        for skipped in &integrity.skipped {
            terminal::note(&format!("warning: {skipped}\n"));
        }
        Ok(integrity.problems.into_iter().next())
    };
    let problem = match checked() {
        Ok(None) => return Ok(()),
        Ok(Some(problem)) => problem,
        Err(error) => error.to_string(),
    };
    Err(BackupError::Unknown {
        what: format!(
            "the restored database failed SQLite's integrity check: {}",
            escape_control(&problem)
        ),
    })
}
