//! Warns about a database that the configuration lists more than once, under any of its names.

use sqlrep_backup::{BackupError, ConfigEntry, Database};
use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{self, Path, PathBuf};

/// The uses of one database file.
#[derive(Default)]
struct Uses<'a> {
    listings: usize,
    replications: Vec<&'a Database>,
}

/// Compares the `entries` of the configuration with the databases that will be `replicated`.
pub(super) fn warn<'a>(
    entries: &[ConfigEntry],
    replicated: impl Iterator<Item = &'a ConfigEntry>,
) -> Result<(), BackupError> {
    let mut files: BTreeMap<PathBuf, Uses<'_>> = BTreeMap::new();
    for ConfigEntry { database, .. } in replicated {
        let uses = files.entry(identify(&database.path)).or_default();
        uses.replications.push(database);
    }
    for entry in entries {
        for path in listed_paths(entry)? {
            files.entry(identify(&path)).or_default().listings += 1;
        }
    }
    for (path, uses) in files.iter().filter(|(_, uses)| uses.listings > 1) {
        let consequence = match uses.replications[..] {
            // The file is in a directory, but isn't a database.
            [] => continue,
            [only] => format!("it is backed up only to {}", only.place),
            _ => "its replications keep each other from restarting its WAL, which can then fill \
                  the disk; keep only one entry"
                .to_owned(),
        };
        let path = path.display();
        tracing::warn!(%path, "the database is listed more than once; {consequence}");
    }
    Ok(())
}

fn listed_paths(entry: &ConfigEntry) -> Result<Vec<PathBuf>, BackupError> {
    let path = &entry.database.path;
    let Some(rules) = &entry.directory else {
        return Ok(vec![path.clone()]);
    };
    let files = rules.files(path)?;
    Ok(files.iter().map(|relative| path.join(relative)).collect())
}

/// Returns the canonical path of a file, which the application may not have created yet. If the
/// path can't be resolved, the replication reports why.
fn identify(path: &Path) -> PathBuf {
    let path = path::absolute(path).unwrap_or_else(|_| path.to_owned());
    match fs::canonicalize(&path) {
        Ok(canonical) => return canonical,
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(_) => return path,
    }
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return path;
    };
    match fs::read_link(&path) {
        Ok(target) => identify(&parent.join(target)),
        Err(_) => identify(parent).join(name),
    }
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn the_names_of_a_missing_file_are_recognized() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        symlink("data", root.join("volume")).unwrap();
        symlink("volume/app.db", root.join("link.db")).unwrap();
        symlink("loop", root.join("loop")).unwrap();
        for name in ["data/app.db", "./volume/app.db", "link.db"] {
            assert_eq!(identify(&root.join(name)), root.join("data/app.db"));
        }
        assert_eq!(identify(&root.join("loop")), root.join("loop"));
    }
}
