//! Reserves the name of a database while a file that has taken its place awaits its import.
//!
//! An application on another machine would otherwise create the name, and write to an empty
//! database. The import fills the [reservation](Catalog::reserve), which stays while the file does,
//! even if that is damaged or the node has stopped.

use super::arrivals::INTERVAL;
use super::contents::Contents;
use super::placeholders::{Found, Placeholders};
use super::reads::version;
use super::verdict::{is_expected, is_older_than_deletion};
use futures_util::{StreamExt, stream};
use sqlrep_core::{DatabaseId, Retry};
use sqlrep_service::catalog::{Catalog, DatabaseError, reservation};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::{fs, io};

/// Number of changes that are made at once, to keep up with the extraction of an archive.
const CHANGES_MAX: usize = 16;

/// Keeps the reservations in step with the files. Never returns.
pub(super) async fn run(contents: Arc<Contents>) {
    // Only these are released. Another machine's reservation stays although its file isn't here.
    let mut own: BTreeMap<String, DatabaseId> = BTreeMap::new();
    let mut again = BTreeSet::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let names = std::mem::take(&mut again);
        let wanted = contents.with_files(|files, catalog| take_wanted(files, catalog, names));
        let wanted = (wanted.await)
            .inspect_err(|error| tracing::warn!(%error, "failed to look for files to import"));
        let (wanted, undecided) = wanted.unwrap_or_default();
        again = undecided;
        let changes = stream::iter(wanted).map(|(name, is_wanted)| {
            let (catalog, held) = (contents.catalog(), own.get(&name).copied());
            async move {
                let result = match is_wanted {
                    true => catalog.reserve(&name).await,
                    false => release(catalog, &name, held).await.map(|()| None),
                };
                (name, result)
            }
        });
        let results: Vec<_> = changes.buffer_unordered(CHANGES_MAX).collect().await;
        for (name, result) in results {
            match result {
                Ok(Some(id)) => drop(own.insert(name, id)),
                Ok(None) => drop(own.remove(&name)),
                Err(error) if error.retry() != Retry::Useless => drop(again.insert(name)),
                Err(error) => tracing::warn!(name, %error, "failed to reserve or release a name"),
            }
        }
    }
}

/// Returns whether each of `names`, and each name whose files have changed, needs a reservation.
/// The names for which that can't be said yet come second.
fn take_wanted(
    files: &mut Placeholders,
    catalog: &sqlrep_core::Catalog,
    mut names: BTreeSet<String>,
) -> io::Result<(BTreeMap<String, bool>, BTreeSet<String>)> {
    files.arrivals.update()?;
    if files.has_scanned() {
        names.append(&mut files.arrivals.unseen);
    }
    let (mut wanted, mut undecided) = (BTreeMap::new(), BTreeSet::new());
    for name in names {
        let is_free = catalog.find(&name).is_none() || reservation(catalog, &name).is_some();
        let is_candidate = is_free && is_expected(files, catalog, &name);
        // A reservation would outlast the purge, after which nothing shows that the file is older.
        let is_wanted = is_candidate
            && files.find(&name).is_ok_and(|it| it == Found::Other)
            && fs::symlink_metadata(files.path(&name))
                .is_ok_and(|file| !is_older_than_deletion(version(file), catalog, &name));
        match is_candidate && !is_wanted && files.arrivals.is_unfinished(&name) {
            // No event announces the first bytes.
            true => drop(undecided.insert(name)),
            false => drop(wanted.insert(name, is_wanted)),
        }
    }
    Ok((wanted, undecided))
}

async fn release(
    catalog: &dyn Catalog,
    name: &str,
    held: Option<DatabaseId>,
) -> Result<(), DatabaseError> {
    let current = reservation(&catalog.watch().borrow(), name);
    match held.filter(|_| current == held) {
        Some(id) => catalog.delete_if(name, id).await,
        None => Ok(()),
    }
}
