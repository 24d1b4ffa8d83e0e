//! Recognizes a continuous backup or a table that was given to a command for database files.

use crate::output::terminal;
use sqlrep_backup::Destination;
use std::io;
use std::path::Path;

const EXPORT: &str = "an export is one local file, such as export.db; for a continuous backup, \
                      start the nodes with --backup URL";
const IMPORT: &str = "an import reads one local file; get that from a continuous backup with \
                      sqlrep restore -o FILE URL, or use sqlrep rewind";

pub(super) fn check_export(file: &Path) -> io::Result<()> {
    warn_if_table(file, "for rows, use .mode csv in sqlrep shell");
    check(file, EXPORT)
}

pub(super) fn check_import(file: &Path) -> io::Result<()> {
    warn_if_table(file, "for rows, use .import in sqlrep shell");
    check(file, IMPORT)
}

/// Any name has always been accepted, so this is no error.
fn warn_if_table(file: &Path, advice: &str) {
    let extension = file.extension().unwrap_or_default();
    if ["csv", "tsv", "json", "xlsx"]
        .iter()
        .any(|it| extension.eq_ignore_ascii_case(it))
    {
        terminal::note(&format!(
            "warning: this command knows only SQLite files and SQL text; {advice}\n"
        ));
    }
}

fn check(file: &Path, advice: &str) -> io::Result<()> {
    let kind = match Destination::is_url(&file.to_string_lossy()) {
        true => "a URL",
        false if file.is_dir() => "a directory",
        false => return Ok(()),
    };
    Err(io::Error::other(format!("this is {kind}, but {advice}")))
}
