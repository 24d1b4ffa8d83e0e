//! Keeps the database that an export replaces, because `sqlrep backup app.db` is easily taken to
//! mean "back up app.db". One fixed name keeps a nightly script from filling the disk.

use crate::terminal;
use sqlrep_server::Mount;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

const MAGIC: &[u8] = b"SQLite format 3\0";

/// Gives `file` a second name, if it is a SQLite database that isn't known to be an export.
pub(super) fn keep(file: &Path) -> io::Result<()> {
    let is_regular = file.symlink_metadata().is_ok_and(|found| found.is_file());
    // A file that can't be read may be a database.
    if !is_regular || Mount::has_origin(file) || !is_database(file).unwrap_or(true) {
        return Ok(());
    }
    let kept = file.with_added_extension("before-export");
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

fn is_database(file: &Path) -> io::Result<bool> {
    let mut start = Vec::new();
    File::open(file)?
        .take(MAGIC.len() as u64)
        .read_to_end(&mut start)?;
    Ok(start == MAGIC)
}
