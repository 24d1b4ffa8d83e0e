//! Deletes the [originals](super::kept) that are no longer needed, and reports the others.
//!
//! Invariant: an original that has been written to is reported, and never deleted. A program that
//! the node didn't notice may still have it open, even if it was empty. An imported file is also
//! reported if its database is missing, empty or only reserved, as after a restore to an earlier
//! time, and stays until the node sees a purge. The file's name has all that this check needs.
//!
//! An original is removed within a minute after the purge, even if it is open, so later writes to
//! it are lost as after `rm`. Of repeated imports into one database, an older original is deleted
//! earlier only if it is known to be unused, and equals the newest unused one.

use super::kept::{Kept, are_equal, list, remove};
use super::task::Keeper;
use sqlrep_core::{Catalog, DatabaseId, DatabaseRow};
use sqlrep_service::catalog::is_reservation;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

/// The pause after a check, as a multiple of its duration, which grows with the directory.
const PAUSE_FACTOR: u32 = 200;

const PAUSE_MIN: Duration = Duration::from_secs(1);

const PAUSE_MAX: Duration = Duration::from_secs(30);

const NOT_IN_CLUSTER: &str = "the file was imported, but the cluster has been restored to an \
                              earlier time, or has purged the database; delete the file, or import \
                              it again by renaming it and any -wal or -journal file";

enum Fate {
    Keep,
    Delete,
    /// Delete it if it equals this newer original. Otherwise a restore may have undone its import.
    DeleteIfCopyOf(String),
    Report(String),
}

/// Decides the fate of each original, from the newest to the oldest.
struct Judge {
    catalog: Catalog,
    /// The databases that the cluster has had. Those that the catalog lacks have been purged.
    known: BTreeSet<DatabaseId>,
    /// The newest unused import of each database.
    newest: BTreeMap<DatabaseId, String>,
    /// The databases that the catalog has, among those of the originals.
    present: BTreeSet<DatabaseId>,
}

impl Judge {
    fn fate(&mut self, kept: &Kept, is_blank: impl Fn(&DatabaseRow) -> bool) -> Fate {
        let row = self.catalog.get(kept.id);
        if kept.is_changed {
            let database = row.map_or("its database".into(), |row| format!("{:?}", row.name));
            return Fate::Report(format!(
                "the file has been written to after its import, and {database} lacks those \
                 changes; stop the program that has it open, and move the file away"
            ));
        }
        let filled = row.filter(|row| !is_reservation(row));
        self.present.extend(filled.map(|_| kept.id));
        match filled {
            Some(row) if !kept.is_empty && is_blank(row) => Fate::Report(NOT_IN_CLUSTER.into()),
            Some(_) if kept.is_empty || kept.may_have_writer => Fate::Keep,
            // A program that copies a file over a placeholder at each start must not fill the disk.
            Some(_) => match self.newest.entry(kept.id).or_insert(kept.name.clone()) {
                newest if *newest == kept.name => Fate::Keep,
                newest => Fate::DeleteIfCopyOf(newest.clone()),
            },
            None if row.is_none() && self.known.contains(&kept.id) => Fate::Delete,
            None if kept.is_empty => Fate::Keep,
            None => Fate::Report(NOT_IN_CLUSTER.into()),
        }
    }
}

/// Deletes the originals that are no longer needed, and returns the problems of the others.
async fn check(
    keeper: &Keeper,
    directory: PathBuf,
    known: &mut BTreeSet<DatabaseId>,
) -> io::Result<BTreeMap<String, String>> {
    let listed = directory.clone();
    let mut all = spawn_blocking(move || list(&listed)).await??;
    // This catalog is newer than the import of each listed file.
    let current = keeper.with_names(|names, catalog| {
        let is_current = names.has_scanned();
        Ok(is_current.then(|| (catalog.clone(), std::mem::take(&mut names.imported))))
    });
    let Some((catalog, imported)) = current.await? else {
        return Ok(BTreeMap::new());
    };
    // The listing may have come between the renamings of a file and of its WAL.
    all.retain(|kept| !imported.contains(&kept.id));
    let mut judge = Judge {
        catalog,
        known: std::mem::take(known),
        newest: BTreeMap::new(),
        present: BTreeSet::new(),
    };
    // An import leaves at least one page.
    let is_blank = |row: &DatabaseRow| {
        let database = keeper.catalog().describe_here(&row.name);
        database.is_some_and(|it| it.id == row.binding.id && it.bytes == 0)
    };
    let fates = all
        .into_iter()
        .map(|kept| (judge.fate(&kept, is_blank), kept.name));
    let fates = Vec::from_iter(fates);
    *known = judge.present.union(&imported).copied().collect();
    let carry_out = move |(fate, name): (Fate, String)| {
        let path = directory.join(&name);
        let is_obsolete = match fate {
            Fate::Keep => return None,
            Fate::Report(problem) => return Some((name, problem)),
            Fate::Delete => Ok(true),
            Fate::DeleteIfCopyOf(newer) => are_equal([&path, &directory.join(newer)]),
        };
        let removed = is_obsolete.and_then(|it| if it { remove(&path) } else { Ok(()) });
        Some((name, format!("failed to delete it: {}", removed.err()?)))
    };
    Ok(spawn_blocking(|| fates.into_iter().filter_map(carry_out).collect()).await?)
}

/// Checks the originals in `directory` regularly. Never returns.
pub(super) async fn run(keeper: Keeper, directory: PathBuf) {
    let (mut known, mut reported) = (BTreeSet::new(), BTreeMap::new());
    loop {
        let start = Instant::now();
        let swept = async {
            let problems = check(&keeper, directory.clone(), &mut known).await?;
            let earlier = std::mem::replace(&mut reported, problems.clone());
            let report = keeper.with_names(move |names, _| {
                for name in earlier.keys().chain(problems.keys()) {
                    names.report(name, problems.get(name).cloned());
                }
                Ok(())
            });
            report.await
        };
        if let Err(error) = swept.await {
            tracing::warn!(%error, "failed to check the originals of imported files");
        }
        sleep((start.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::super::kept::{EMPTY, set_aside};
    use super::*;
    use std::fs;

    #[test]
    fn an_empty_original_of_an_unknown_database_is_kept_without_a_report() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a");
        let longest = sqlrep_pages_wire::directory::placeholder(&"a".repeat(255));
        fs::write(&path, longest).unwrap();
        set_aside(&path, ("a", DatabaseId(7)), EMPTY).unwrap();
        let mut judge = Judge {
            catalog: Catalog::default(),
            known: BTreeSet::new(),
            newest: BTreeMap::new(),
            present: BTreeSet::new(),
        };
        let kept = list(directory.path()).unwrap().remove(0);
        assert!(matches!(judge.fate(&kept, |_| true), Fate::Keep));
    }
}
