//! Keeps the database that an export replaces, because `sqlrep backup app.db` is easily taken to
//! mean "back up app.db". One fixed name keeps a nightly script from filling the disk.

use crate::output::terminal;
use sqlrep_user_file::paths::{REPLACED, with_suffix};
use sqlrep_user_file::{is_database, origin};
use std::fs::{self, File};
use std::io;
use std::path::Path;

/// Gives `file` a second name, if it is a SQLite database that isn't known to be an export.
pub(super) fn keep(file: &Path) -> io::Result<()> {
    let is_regular = file.symlink_metadata().is_ok_and(|found| found.is_file());
    // A file that can't be read may be a database.
    let may_be_database = || {
        File::open(file)
            .and_then(|mut it| is_database(&mut it))
            .unwrap_or(true)
    };
    if !is_regular || origin::of(file).is_some() || !may_be_database() {
        return Ok(());
    }
    let kept = with_suffix(file, REPLACED);
    let fate = if kept.symlink_metadata().is_ok() {
        format!("isn't kept, because {} exists", kept.display())
    } else {
        // A link leaves no moment without the file, but not every file system has links.
        fs::hard_link(file, &kept).or_else(|_| fs::rename(file, &kept))?;
        format!("is kept as {}", kept.display())
    };
    let file = file.display();
    terminal::note(&format!(
        "note: the cluster's database replaces {file}, which {fate}\n"
    ));
    Ok(())
}
