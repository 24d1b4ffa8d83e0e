//! Finds the programs that write to a database, and keeps them out.

use crate::paths::{if_exists, open_for_reading, with_suffix};
use rusqlite::{Connection, ErrorCode, OpenFlags};
use rustix::io::Errno;
use rustix::process::{Flock, FlockType, fcntl_getlk};
use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

const ADVICE: &str = "stop the programs that use it";

/// What to do about another user's file, whose writers the kernel doesn't reveal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Unknown {
    /// The caller keeps the file, and reports a later write.
    Accept,
    Reject,
}

/// Fails if `file`, which must be read-only, is open for writing, or the system can't tell.
pub fn check_writers(file: &File, unknown: Unknown) -> io::Result<()> {
    reject_writer(sqlrep_vfs::has_writer(file), unknown)
}

fn reject_writer(has_writer: io::Result<bool>, unknown: Unknown) -> io::Result<()> {
    let why = match has_writer {
        Ok(true) => format!("the database is open for writing; {ADVICE}"),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => match unknown {
            Unknown::Accept => return Ok(()),
            Unknown::Reject => format!(
                "only its owner can check that it isn't in use; {ADVICE}, and give it to the user \
                 of this command with chown"
            ),
        },
        Err(error) if error.kind() == io::ErrorKind::Unsupported => format!(
            "only Linux can check that the database isn't in use; {ADVICE}, move it to another \
             directory with any -wal or -journal file, and load it from there with --init-from or \
             sqlrep load"
        ),
        other => return other.map(drop),
    };
    Err(io::Error::other(why))
}

/// Returns whether a program has the file open for writing, or this process can't know.
pub fn may_have_writer(path: &Path) -> io::Result<bool> {
    let found = open_for_reading(path).and_then(|file| sqlrep_vfs::has_writer(&file));
    match if_exists(path, found) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(true),
        found => Ok(found? == Some(true)),
    }
}

/// Fails if a program could commit to the database at `path` after it has been replaced.
///
/// With a rollback journal, SQLite notices a replacement when a write begins. In WAL mode it never
/// does, but every connection holds a lock until it is closed.
pub fn check_replaceable(path: &Path) -> io::Result<()> {
    if !path.symlink_metadata().is_ok_and(|file| file.is_file()) {
        return Ok(());
    }
    let file = match open_for_reading(path) {
        // Replacing a file needs no access to it, and only that access would reveal its locks.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(()),
        opened => opened?,
    };
    let conflicting = match with_suffix(path, "-wal").exists() {
        true => FlockType::WriteLock,
        false => FlockType::ReadLock,
    };
    match fcntl_getlk(&file, &Flock::from(conflicting)) {
        // Nobody can hold a lock on a file system without locks.
        Ok(None) | Err(Errno::NOLCK | Errno::NOSYS | Errno::OPNOTSUPP) => Ok(()),
        Ok(Some(_)) => Err(io::Error::other(format!(
            "the database is in use, and later commits would be lost; {ADVICE}"
        ))),
        Err(error) => Err(error.into()),
    }
}

/// Locks a database until the result is closed, and leaves exactly the committed transactions in
/// its file. The journal mode stays as it is.
pub fn lock(path: &Path) -> io::Result<Connection> {
    let attempt = || {
        let sqlite = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
        sqlite.busy_timeout(Duration::ZERO)?;
        sqlite.execute_batch("PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE; ROLLBACK")?;
        let is_busy = sqlite.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get(0))?;
        rusqlite::Result::<_>::Ok((sqlite, is_busy))
    };
    Err(io::Error::other(match attempt() {
        Ok((sqlite, false)) => return Ok(sqlite),
        Ok((_, true)) => "failed to checkpoint its WAL".to_owned(),
        Err(error) if error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy) => {
            format!("failed to lock the database: {error}; {ADVICE}")
        }
        Err(error) => format!("failed to lock the database: {error}"),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_system_that_never_reveals_writers_is_rejected() {
        let check = |kind: io::ErrorKind| reject_writer(Err(kind.into()), Unknown::Accept);
        check(io::ErrorKind::PermissionDenied).unwrap();
        let error = check(io::ErrorKind::Unsupported).unwrap_err();
        assert!(error.to_string().contains("only Linux"), "{error}");
    }
}
