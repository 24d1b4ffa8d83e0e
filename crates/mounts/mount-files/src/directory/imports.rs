//! The job that gives the contents of one SQLite file to the cluster.
//!
//! Invariant: an import never replaces data, and its file stays until the cluster has the contents.
//!
//! An import waits while a program is known to have the file open for writing. The node knows that
//! if it owns the file or has `CAP_LEASE`, on a local file system. The library also finds the
//! programs of the application's user.

use super::failures::{failure, is_temporary, rejected, unavailable};
use super::kept;
use sqlrep_core::{CatalogError, DatabaseId};
use sqlrep_pages_wire::Failure;
use sqlrep_service::FileError;
use sqlrep_service::catalog::{Catalog, DatabaseError, Imported};
use sqlrep_user_file::paths::if_exists;
use sqlrep_user_file::{UserFile, Version};
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::task::spawn_blocking;

/// The private directory in which a log is applied to a copy of its database.
const DRAFT: &str = ".sqlrep-import";

/// Deletes the copy that an import has left in `directory` because the node was killed.
pub(super) fn remove_draft(directory: &Path) -> io::Result<()> {
    let path = directory.join(DRAFT);
    if_exists(&path, fs::remove_dir_all(&path)).map(drop)
}

/// A failed import, which is remembered because each attempt reads the whole file.
struct Rejection {
    versions: Vec<Version>,
    /// The database that had the name, and its size limit.
    database: Option<(DatabaseId, u64)>,
    failure: Failure,
}

/// What the earlier attempts for a name have left.
#[derive(Default)]
pub(super) struct History {
    rejection: Option<Rejection>,
    /// An import whose file has changed before it was set aside.
    unfinished: Option<Imported>,
}

impl History {
    pub(super) const fn is_empty(&self) -> bool {
        self.rejection.is_none() && self.unfinished.is_none()
    }

    pub(super) fn forget_rejection(&mut self) {
        self.rejection = None;
    }
}

pub(super) struct Import {
    pub(super) name: String,
    pub(super) path: PathBuf,
    pub(super) file: Arc<UserFile>,
    pub(super) history: History,
    /// Whether an application is opening the file.
    pub(super) is_requested: bool,
    pub(super) is_older_than_deletion: bool,
    /// Set if the name turns out to have a database with other contents.
    pub(super) is_in_the_way: bool,
}

/// The database that has the file's contents, and the file's [stamp](kept::stamp).
pub(super) type Outcome = Result<(DatabaseId, i128), Failure>;

pub(super) fn check_unchanged(file: &UserFile) -> Result<(), Failure> {
    match file.is_unchanged().map_err(rejected)? {
        true => Ok(()),
        false => Err(unavailable("the file has changed during its import")),
    }
}

fn read(file: &UserFile, path: &Path) -> io::Result<(i128, File)> {
    if file.is_in_use()? {
        return Err(io::Error::other(
            "the file can't be imported while a program has it locked or open for writing",
        ));
    }
    // A write through a mapping changes the file's times only if its page has been stored.
    file.sync()?;
    let stamp = kept::stamp(path)?.ok_or_else(|| io::Error::other("the file has been removed"))?;
    let draft = || {
        let (directory, mut builder) = (path.with_file_name(""), tempfile::Builder::new());
        remove_draft(&directory)?;
        let private = builder.permissions(Permissions::from_mode(0o700));
        private.prefix(DRAFT).rand_bytes(0).tempdir_in(directory)
    };
    Ok((stamp, file.committed(draft)?))
}

impl Import {
    pub(super) async fn run(&mut self, catalog: &dyn Catalog) -> Outcome {
        let database = catalog.describe_here(&self.name);
        let database = database.map(|it| (it.id, it.bytes_max));
        // The deletion of a database must not bring back an old file that was in its way.
        if let Some(rejection) = &self.history.rejection
            && rejection.versions == self.file.versions
            && (rejection.database == database || !self.is_requested)
        {
            return Err(rejection.failure.clone());
        }
        if self.is_older_than_deletion && !self.is_requested {
            return Err(rejected(
                "the file is older than the deletion of its database; move it away, or open it to \
                 import it",
            ));
        }
        let outcome = self.replicate(catalog, database.is_some()).await;
        if let Some(failure) = outcome.as_ref().err().filter(|it| !is_temporary(it)) {
            self.history.rejection = Some(Rejection {
                versions: self.file.versions.clone(),
                database,
                failure: failure.clone(),
            });
        }
        outcome
    }

    async fn replicate(&mut self, catalog: &dyn Catalog, is_taken: bool) -> Outcome {
        let (file, path) = (self.file.clone(), self.path.clone());
        let read = spawn_blocking(move || read(&file, &path)).await;
        let (stamp, contents) = read
            .map_err(unavailable)?
            .map_err(|error| match error.kind() {
                io::ErrorKind::InvalidData => rejected(error),
                _ => unavailable(error),
            })?;
        let imported = catalog.import(&self.name, Box::new(contents), self.history.unfinished);
        let imported = match imported.await {
            Err(DatabaseError::Change(CatalogError::Exists)) if is_taken => {
                self.is_in_the_way = true;
                return Err(rejected(
                    "the cluster has another database of this name; move the file out of the \
                     mounted directory, and use `sqlrep load --database` if it is to replace that",
                ));
            }
            Err(DatabaseError::Copy(FileError::Conflict)) => {
                return Err(unavailable("the database was filled during the import"));
            }
            imported => imported.map_err(failure)?,
        };
        self.history.unfinished = Some(imported);
        // Until the reservation ends, a later file can still take this one's place.
        let file = self.file.clone();
        spawn_blocking(move || check_unchanged(&file))
            .await
            .map_err(unavailable)??;
        (catalog.end_reservation(&self.name, imported.id).await).map_err(unavailable)?;
        self.history.unfinished = None;
        Ok((imported.id, stamp))
    }
}
