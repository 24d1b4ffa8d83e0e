//! Decides what the file under a name in a mounted directory means for an open and for an import.

use super::original;
use super::placeholders::{Found, Placeholders, unsuitable};
use super::reads::Version;
use sqlrep_core::Catalog;
use sqlrep_pages_wire::Marker;
use sqlrep_service::catalog::is_reservation;
use std::os::unix::fs::MetadataExt;
use std::{fs, io};

/// The difference that is allowed for between a file's times and another machine's clock.
const CLOCK_ERROR_MS: i128 = 250;

/// What an open must do about the file of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Open the database, or create it if the flags allow that.
    Open,
    /// Open the database or create it, because the file was empty.
    Create,
    Import,
    Wait(&'static str),
    Refuse(&'static str),
}

/// Brings the files of one name up to date, and decides whether they lead to its database.
pub(super) fn check(
    files: &mut Placeholders,
    catalog: &Catalog,
    name: &str,
) -> io::Result<Verdict> {
    let (found, id) = (
        files.find(name)?,
        catalog.find(name).map(|it| it.binding.id),
    );
    let was_there = id.is_some() && files.known(name) == id;
    let is_foreign = id.is_none() && files.has_scanned() && files.known(name).is_none();
    if found == Found::Copy || (found == Found::Placeholder && is_foreign) {
        return Ok(Verdict::Refuse(
            "the file is a copied or changed placeholder, and no database; remove it, and use \
             `sqlrep db fork`, `sqlrep db undelete`, VACUUM INTO or SQLite's backup API",
        ));
    }
    files.follow_name(catalog, name)?;
    Ok(match found {
        _ if files.arrivals.has_unfinished_side_file(name) => {
            Verdict::Wait("a program has the file's -wal, -shm or -journal open without libsqlrep")
        }
        Found::Other => Verdict::Import,
        Found::Nothing | Found::Empty if was_there => Verdict::Refuse(
            "the file was deleted or emptied, but its database still has its data; restart the \
             node to get the file back, or run `sqlrep db delete` to discard the data",
        ),
        _ if !original::logs(&files.path(name))?.is_empty() => Verdict::Refuse(
            "a -wal or -journal file has come without its database, or after its import, so \
             the cluster lacks its changes; move it away, and to get those, delete the database \
             and copy both files again",
        ),
        Found::Empty => Verdict::Create,
        _ => Verdict::Open,
    })
}

/// Returns whether `name` stands for a database or recently did. Any other SQLite file may be
/// one that a program is about to read, such as a backup, so only an open imports it.
pub(super) fn is_expected(files: &Placeholders, catalog: &Catalog, name: &str) -> bool {
    unsuitable(name).is_none()
        && (catalog.find(name).is_some()
            || files.freed.contains(name)
            || catalog.deleted().any(|row| row.name == name))
        && !Marker::guard_path(&files.path(name)).exists()
}

/// Returns whether a file was last written to or renamed before the last deletion of `name`.
pub(super) fn is_older_than_deletion(file: Version, catalog: &Catalog, name: &str) -> bool {
    let (.., seconds, nanoseconds) = file;
    let changed_ms = i128::from(seconds) * 1000 + i128::from(nanoseconds / 1_000_000);
    let rows = (catalog.deleted()).filter(|row| row.name == name && !is_reservation(row));
    rows.filter_map(|row| row.deleted_ms)
        .any(|deleted_ms| changed_ms + CLOCK_ERROR_MS < i128::from(deleted_ms))
}

/// Returns whether a user other than `uid` is still writing a new file. The library sees only
/// the processes of its own user.
pub(super) fn is_written_by_other(files: &Placeholders, name: &str, uid: u32) -> bool {
    files.arrivals.is_unfinished(name)
        && fs::symlink_metadata(files.path(name)).is_ok_and(|file| file.uid() != uid)
}
