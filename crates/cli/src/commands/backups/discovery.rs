//! Finds the databases in a directory of databases.
//!
//! Invariant: no file of a database that this process has open is opened here, because closing any
//! handle of a file releases all of the process's locks on that file.

use super::{local_error, machine};
use sqlrep_backup::{BackupError, ConfigEntry};
use sqlrep_file_format::header::MAGIC;
use sqlrep_user_file::paths::SIDE_FILES;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

/// The result of searching a directory.
#[derive(Default)]
pub(super) struct Found {
    pub(super) databases: Vec<ConfigEntry>,
    /// The first error. A file that can't be examined doesn't hide the other databases.
    pub(super) error: Option<BackupError>,
}

/// Returns each entry with its databases. A database that an entry names by its path is left out of
/// every directory, and otherwise belongs to the first directory that contains it.
pub(super) fn find_all(
    entries: &[ConfigEntry],
) -> Result<Vec<(&ConfigEntry, Vec<ConfigEntry>)>, BackupError> {
    let mut all: Vec<(&ConfigEntry, Vec<ConfigEntry>)> = Vec::new();
    for entry in entries {
        if entry.directory.is_none() {
            all.push((entry, vec![entry.clone()]));
            continue;
        }
        let named = entries.iter().filter(|entry| entry.directory.is_none());
        let known = named.chain(all.iter().flat_map(|(_, databases)| databases));
        let found = find_new(entry, &known.map(|known| &*known.database.path).collect());
        all.push((entry, found.error.map_or(Ok(found.databases), Err)?));
    }
    Ok(all)
}

/// Returns the databases in the directory of `entry`, except for the files in `known`. A file with
/// several names is returned only once.
pub(super) fn find_new(entry: &ConfigEntry, known: &BTreeSet<&Path>) -> Found {
    let root = &entry.database.path;
    let mut found = Found::default();
    let files = entry.directory.as_ref().map(|rules| rules.files(root));
    let files = files.transpose().unwrap_or_else(|error| {
        found.error = Some(error);
        None
    });
    // The targets of the known paths are resolved only if there is a candidate.
    let mut targets: Option<BTreeSet<PathBuf>> = None;
    for relative in files.unwrap_or_default() {
        let path = root.join(&relative);
        if known.contains(&*path) || is_auxiliary(&path) {
            continue;
        }
        let targets = targets.get_or_insert_with(|| {
            let resolved = known.iter().map(fs::canonicalize);
            resolved.filter_map(Result::ok).collect()
        });
        let member = match is_new_database(&path, targets) {
            Ok(true) => entry.member(&relative, &machine::variable),
            Err(error) if !is_incomplete(&error) => Err(local_error(&path)(error)),
            _ => continue,
        };
        match member {
            Ok(member) => found.databases.extend(member),
            Err(error) => found.error = found.error.or(Some(error)),
        }
    }
    found
}

fn is_auxiliary(path: &Path) -> bool {
    let name = path.to_string_lossy();
    SIDE_FILES.iter().any(|end| name.ends_with(end))
}

/// Returns whether an error means that the file was just removed, or has no header yet.
fn is_incomplete(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof)
}

fn is_new_database(path: &Path, targets: &mut BTreeSet<PathBuf>) -> io::Result<bool> {
    let target = fs::canonicalize(path)?;
    if is_auxiliary(&target) || !target.is_file() || !targets.insert(target) {
        return Ok(false);
    }
    let mut start = [0; MAGIC.len()];
    File::open(path)?.read_exact(&mut start)?;
    Ok(start == MAGIC)
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;
    use sqlrep_backup::Config;

    #[test]
    fn each_database_is_found_once_and_other_files_are_skipped() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        for name in ["a", "a-shm", "known"] {
            fs::write(at(name), MAGIC).unwrap();
        }
        fs::write(at("empty"), []).unwrap();
        fs::write(at("text"), [b'x'; 100]).unwrap();
        for (link, target) in [("b", "a"), ("c", "known"), ("d", "a-shm"), ("e", "gone")] {
            std::os::unix::fs::symlink(target, at(link)).unwrap();
        }
        let root = directory.path().display();
        let text = format!("dbs: [{{dir: '{root}', pattern: '*', replica: {{path: /r}}}}]");
        let config = Config::parse(&text, &|_| None).unwrap();
        let found = find_new(&config.entries[0], &BTreeSet::from([&*at("known")]));
        assert!(found.error.is_none());
        let paths = found.databases.iter().map(|entry| &entry.database.path);
        assert_eq!(Vec::from_iter(paths), [&at("a")]);
    }
}
