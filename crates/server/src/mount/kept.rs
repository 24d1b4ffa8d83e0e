//! The originals of imported files, which are kept until their databases are deleted.
//!
//! Invariant: an original that has changed since its import is reported, and never deleted. The
//! node can't always tell that a program still has the file open, and the cluster lacks what that
//! program writes. The name of the file has all that this check needs, so it survives a restart.

use super::contents::Contents;
use super::inspect::{at, with_suffix};
use super::original::{SIDE_FILES, if_exists, remove_if_exists};
use sqlrep_core::{Catalog, DatabaseId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const SUFFIX: &str = ".sqlrep-original";

/// Maximum length of the part of an original's name that shows its database's name.
const LABEL_BYTES_MAX: usize = 128;

/// The pause after a check, as a multiple of its duration, which grows with the directory.
const PAUSE_FACTOR: u32 = 200;

const PAUSE_MIN: Duration = Duration::from_secs(1);

const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Returns the modification time of a file in Unix nanoseconds.
pub(super) fn modified(file: &Metadata) -> i128 {
    i128::from(file.mtime()) * 1_000_000_000 + i128::from(file.mtime_nsec())
}

/// Returns the name for the original of a database.
pub(super) fn name(database: &str, id: DatabaseId, modified: i128) -> String {
    let label = &database[..database.floor_char_boundary(LABEL_BYTES_MAX)];
    format!(".{label}.{id}.{modified}{SUFFIX}")
}

fn parse(name: &str) -> Option<(DatabaseId, i128)> {
    let mut parts = name.strip_prefix('.')?.strip_suffix(SUFFIX)?.rsplit('.');
    let modified = parts.next()?.parse().ok()?;
    let id = u64::from_str_radix(parts.next()?, 16).ok()?;
    Some((DatabaseId(id), modified))
}

struct Kept {
    name: String,
    id: DatabaseId,
    is_changed: bool,
    /// When the file was renamed, unless it has changed.
    renamed: (i64, i64),
}

/// Returns the originals in a directory, the newest first.
fn list(directory: &Path) -> io::Result<Vec<Kept>> {
    let mut all = Vec::new();
    for entry in fs::read_dir(directory).map_err(at(directory))? {
        let entry = entry?;
        if let Ok(name) = entry.file_name().into_string()
            && let Some((id, imported)) = parse(&name)
            && let Some(file) = if_exists(&entry.path(), entry.metadata())?
            && file.is_file()
        {
            all.push(Kept {
                name,
                id,
                is_changed: modified(&file) != imported,
                renamed: (file.ctime(), file.ctime_nsec()),
            });
        }
    }
    all.sort_by_key(|kept| Reverse(kept.renamed));
    Ok(all)
}

fn remove(path: &Path) -> io::Result<()> {
    (SIDE_FILES.iter()).try_for_each(|suffix| remove_if_exists(&with_suffix(path, suffix)))?;
    remove_if_exists(path)
}

/// Deletes the originals that are no longer needed, and returns the problem of each other file.
/// `known` has the databases that were in an earlier catalog. Any other unknown one may belong to a
/// lost cluster, of which the original is all that is left.
fn check(
    directory: &Path,
    catalog: &Catalog,
    known: &mut BTreeSet<DatabaseId>,
) -> io::Result<BTreeMap<String, String>> {
    let (mut problems, mut live) = (BTreeMap::new(), BTreeSet::new());
    for kept in list(directory)? {
        let row = catalog.get(kept.id);
        if kept.is_changed {
            let database = row.map_or("its database".into(), |row| format!("{:?}", row.name));
            let problem = format!(
                "the file has been written to after its import, and {database} lacks those \
                 changes; stop the program that has it open, and move the file away"
            );
            problems.insert(kept.name, problem);
            continue;
        }
        let is_needed = match row {
            Some(row) => row.deleted_ms.is_none() && live.insert(kept.id),
            None => !known.contains(&kept.id),
        };
        if !is_needed && let Err(error) = remove(&directory.join(&kept.name)) {
            problems.insert(kept.name, format!("failed to delete it: {error}"));
        }
    }
    *known = live;
    Ok(problems)
}

/// Checks the originals in `directory` regularly. Never returns.
pub(super) async fn run(contents: Arc<Contents>, directory: PathBuf) {
    let (mut known, mut reported) = (BTreeSet::new(), BTreeMap::new());
    loop {
        let (start, directory, mut ids) = (Instant::now(), directory.clone(), known.clone());
        let catalog = contents.catalog().watch().borrow().clone();
        let check = move || check(&directory, &catalog, &mut ids).map(|found| (found, ids));
        let checked = async { tokio::task::spawn_blocking(check).await? };
        match checked.await {
            Ok((problems, ids)) => {
                for name in reported.keys().chain(problems.keys()) {
                    contents.report(name, problems.get(name).cloned());
                }
                (reported, known) = (problems, ids);
            }
            Err(error) => tracing::warn!(%error, "failed to check the originals of imported files"),
        }
        sleep((start.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_an_original_has_room_for_its_side_files_and_can_be_parsed() {
        let (id, before_1970) = (DatabaseId(0xab), -1_500_000_000);
        assert_eq!(
            name("a.db", id, 7),
            ".a.db.00000000000000ab.7.sqlrep-original"
        );
        let longest = name(&"€".repeat(85), id, i128::MIN);
        assert!(longest.len() + SIDE_FILES[0].len() <= 255);
        assert_eq!(
            parse(&name("a.1.2", id, before_1970)),
            Some((id, before_1970))
        );
        assert_eq!(parse(".a.db.sqlrep-original"), None);
    }

    #[test]
    fn the_original_of_an_unknown_database_stays_unless_that_has_been_purged() {
        let directory = tempfile::tempdir().unwrap();
        let paths = [1, 2].map(|id| {
            let file = tempfile::NamedTempFile::new_in(directory.path()).unwrap();
            let modified = modified(&file.as_file().metadata().unwrap());
            let path = directory.path().join(name("a", DatabaseId(id), modified));
            file.persist(&path).unwrap();
            path
        });
        let mut known = BTreeSet::from([DatabaseId(2)]);
        let problems = check(directory.path(), &Catalog::default(), &mut known).unwrap();
        assert_eq!(problems, BTreeMap::new());
        assert_eq!(paths.map(|path| path.exists()), [true, false]);
    }
}
