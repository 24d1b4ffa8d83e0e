//! Recognizes a continuous backup that was given to a command for single files.

use sqlrep_backup::Destination;
use std::io;
use std::path::Path;

const EXPORT: &str = "an export is one local file, such as export.db; for a continuous backup, \
                      start the nodes with --backup URL";
const IMPORT: &str = "an import reads one local file; get that from a continuous backup with \
                      sqlrep restore -o FILE URL, or use sqlrep rewind";

pub(super) fn check_export(file: &Path) -> io::Result<()> {
    check(file, EXPORT)
}

pub(super) fn check_import(file: &Path) -> io::Result<()> {
    check(file, IMPORT)
}

fn check(file: &Path, advice: &str) -> io::Result<()> {
    let kind = match Destination::is_url(&file.to_string_lossy()) {
        true => "a URL",
        false if file.is_dir() => "a directory",
        false => return Ok(()),
    };
    Err(io::Error::other(format!("this is {kind}, but {advice}")))
}
