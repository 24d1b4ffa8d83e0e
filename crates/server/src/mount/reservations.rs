//! Reserves the name of a database while a file that has taken its place awaits its import.
//!
//! An application on another machine would otherwise create the name, and write to an empty
//! database. A reservation is a database with the limit [`RESERVED`], which the import fills. It
//! stays while the file does, even if that is damaged or the node has stopped.

use super::arrivals::INTERVAL;
use super::contents::Contents;
use super::placeholders::{Found, Placeholders};
use futures_util::{StreamExt, stream};
use sqlrep_core::{CatalogError, DatabaseId, Retry};
use sqlrep_service::catalog::{Catalog, DatabaseError, NewDatabase, RESERVED};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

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
        let changes = stream::iter(wanted.unwrap_or_default()).map(|(name, is_wanted)| {
            let (catalog, held) = (contents.catalog(), own.get(&name).copied());
            async move {
                let result = match is_wanted {
                    true => reserve(catalog, &name).await,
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

/// Returns `names` and the names whose files have changed, and whether each needs a reservation.
fn take_wanted(
    files: &mut Placeholders,
    catalog: &sqlrep_core::Catalog,
    mut names: BTreeSet<String>,
) -> io::Result<Vec<(String, bool)>> {
    files.arrivals.update()?;
    if files.has_scanned() {
        names.append(&mut files.arrivals.unseen);
    }
    let is_unreadable = |error: io::Error| error.kind() == io::ErrorKind::PermissionDenied;
    let mut wanted = Vec::new();
    for name in names {
        let is_free = (catalog.find(&name)).is_none_or(|row| row.bytes_max == RESERVED);
        let is_candidate = is_free && files.is_expected(catalog, &name);
        let is_wanted = is_candidate
            && files
                .find(&name)
                .map_or_else(is_unreadable, |it| it == Found::Other);
        match is_candidate && !is_wanted && files.arrivals.is_unfinished(&name) {
            // No event announces the first bytes.
            true => drop(files.arrivals.unseen.insert(name)),
            false => wanted.push((name, is_wanted)),
        }
    }
    Ok(wanted)
}

/// Returns the reservation that has the name.
pub(super) fn reservation(catalog: &dyn Catalog, name: &str) -> Option<DatabaseId> {
    let found = catalog.describe_here(name)?;
    (found.bytes_max == RESERVED).then_some(found.id)
}

async fn reserve(catalog: &dyn Catalog, name: &str) -> Result<Option<DatabaseId>, DatabaseError> {
    let new = NewDatabase {
        bytes_max: Some(RESERVED),
        ..NewDatabase::default()
    };
    if catalog.describe_here(name).is_none() {
        match catalog.create_with(name, new).await {
            Ok(_) | Err(DatabaseError::Change(CatalogError::Exists)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(reservation(catalog, name))
}

async fn release(
    catalog: &dyn Catalog,
    name: &str,
    held: Option<DatabaseId>,
) -> Result<(), DatabaseError> {
    match held.filter(|_| reservation(catalog, name) == held) {
        Some(id) => catalog.delete_if(name, id).await,
        None => Ok(()),
    }
}
