//! An application's existing database, and the files that take its place.
//!
//! Invariant: the application's path is replaced only once a complete copy of the database is
//! synced, and no database is ever overwritten.

use crate::commands::init::files::failed;
use crate::services::{Attributes, Owner};
use sqlrep_extension::direct::read_marker;
use sqlrep_pages_wire::Marker;
use sqlrep_user_file::original::{Original, has_tombstone};
use sqlrep_user_file::paths::{
    check_free, if_exists, locate, open_for_reading, sync_parent, with_suffix,
};
use sqlrep_user_file::{UserFile, lock};
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown, lchown, symlink};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// An ordinary database that no program is using.
pub(super) struct Found {
    pub(super) path: PathBuf,
    pub(super) owner: Owner,
    pub(super) attributes: Attributes,
}

/// Returns whether `path` is an ordinary SQLite database.
pub(super) fn is_database(path: &Path) -> Result<bool, String> {
    // A node would report any other read of its marker as a copy.
    if path.is_symlink() || read_marker(path).is_ok() {
        return Ok(false);
    }
    let found = UserFile::open(path).map_err(failed(path))?.is_some();
    Ok(found || has_tombstone(path).map_err(failed(path))?)
}

/// Returns a private directory on the file system of `path`.
pub(super) fn drafts_for(path: &Path) -> io::Result<TempDir> {
    let mut builder = tempfile::Builder::new();
    builder
        .prefix(".sqlrep")
        .permissions(Permissions::from_mode(0o700));
    builder.tempdir_in(path.with_file_name(""))
}

/// Like [`drafts_for`], for a whole database. It replaces what an interrupted command has left.
pub(super) fn large_drafts_for(path: &Path) -> io::Result<TempDir> {
    const NAME: &str = ".sqlrep-copy";
    let directory = path.with_file_name(NAME);
    if_exists(&directory, fs::remove_dir_all(&directory))?;
    let mut builder = tempfile::Builder::new();
    builder.prefix(NAME).rand_bytes(0);
    builder.permissions(Permissions::from_mode(0o700));
    builder.tempdir_in(path.with_file_name(""))
}

/// Gives a file to `owner`, or else leaves it with the user of this process.
pub(super) fn set_access(file: &File, owner: Option<Owner>, mode: u32) -> io::Result<()> {
    fchown(file, owner.map(|it| it.0), owner.map(|it| it.1))?;
    file.set_permissions(Permissions::from_mode(mode))
}

impl Found {
    /// Inspects the regular file at `path`.
    pub(super) fn inspect(path: &Path) -> Result<Self, String> {
        let inspect = || {
            let file = UserFile::open(path)?;
            if file.as_ref().map(UserFile::is_in_use).transpose()? == Some(true) {
                return Err(io::Error::other(
                    "a program is using it; stop that program first",
                ));
            }
            if !(Original::open(path)?.may_be_database()? || has_tombstone(path)?) {
                return Err(io::Error::other("it isn't a SQLite database"));
            }
            let metadata = path.symlink_metadata()?;
            Ok(Self {
                path: path.to_owned(),
                owner: (metadata.uid(), metadata.gid()),
                attributes: Attributes {
                    mode: metadata.mode() & 0o777,
                    is_wal: file.as_ref().map(UserFile::is_wal).transpose()? == Some(true),
                },
            })
        };
        inspect().map_err(|error| describe_failure(path, &error))
    }

    /// Completes the file with its log, and gives it to the node, which then moves it in.
    pub(super) fn hand_over(&self, node: Option<Owner>) -> Result<(), String> {
        let hand_over = || {
            Original::open(&self.path)?.revive()?;
            lock(&self.path)?
                .close()
                .map_err(|(_, error)| io::Error::other(error))?;
            fchown(open_for_reading(&self.path)?, node.map(|it| it.0), None)
        };
        hand_over().map_err(|error| describe_failure(&self.path, &error))
    }

    /// Copies the database to `kept`, and then gives its path to the file that `replace` puts
    /// there. While the database is locked, `use_copy` gets the copy and its path. It isn't called
    /// for an empty file, of which no copy is kept.
    pub(super) fn move_to(
        &self,
        kept: &Path,
        use_copy: impl FnOnce(&File, &Path) -> io::Result<()>,
        replace: impl FnOnce() -> io::Result<()>,
    ) -> Result<(), String> {
        let move_to = || {
            let original = Original::open(&self.path)?;
            original.revive()?;
            let locked = lock(&self.path)?;
            let pages = locked.pragma_query_value(None, "page_count", |row| row.get::<_, u32>(0));
            if pages.map_err(io::Error::other)? == 0 {
                original.replace(None, locked, replace)?;
                return original.clean_up();
            }
            check_free(kept, |_| false)?;
            let drafts = large_drafts_for(kept)?;
            let mebibytes = self.path.metadata()?.len().div_ceil(1 << 20);
            let draft = original.copy_into(drafts.path()).map_err(|error| {
                let kept = kept.display();
                io::Error::other(format!(
                    "failed to copy its {mebibytes} MiB to {kept}: {error}"
                ))
            })?;
            use_copy(draft.as_file(), draft.path())?;
            let copy = draft.persist_noclobber(kept)?;
            let replaced =
                sync_parent(kept).and_then(|()| original.replace(Some(&copy), locked, replace));
            // The original stays, and its copy must not be taken for a completed move.
            if replaced.is_err() && UserFile::open(&self.path)?.is_some() {
                fs::remove_file(kept)?;
            }
            replaced?;
            original.clean_up()
        };
        move_to().map_err(|error| describe_failure(&self.path, &error))
    }
}

fn describe_failure(path: &Path, error: &io::Error) -> String {
    format!("failed to move {} in: {error}", path.display())
}

/// Puts a link to `target` at `path`, in one step.
pub(super) fn replace_with_link(
    path: &Path,
    target: &Path,
    owner: Option<Owner>,
) -> io::Result<()> {
    let drafts = drafts_for(path)?;
    let draft = drafts.path().join("link");
    symlink(target, &draft)?;
    lchown(&draft, owner.map(|it| it.0), owner.map(|it| it.1))?;
    fs::rename(draft, path)?;
    sync_parent(path)
}

/// Puts a marker at `path` that the node completes at its next start. Until then, it keeps SQLite
/// from creating a database there.
pub(super) fn write_marker(
    path: &Path,
    database: Option<&str>,
    node: Option<Owner>,
) -> io::Result<()> {
    let path = &locate(path).ok_or(ErrorKind::NotFound)?;
    let mut marker = Marker::new(path, with_suffix(path, "-socket"));
    marker.database = database.unwrap_or_default().to_owned();
    let drafts = drafts_for(path)?;
    let mut draft = tempfile::NamedTempFile::new_in(drafts.path())?;
    draft.write_all(marker.to_text().map_err(io::Error::other)?.as_bytes())?;
    set_access(draft.as_file(), node, 0o644)?;
    draft.as_file().sync_all()?;
    draft.persist(path)?;
    sync_parent(path)
}

/// Creates a database without tables at `path`.
pub(super) fn create_empty(path: &Path, node: Option<Owner>) -> io::Result<()> {
    let drafts = drafts_for(path)?;
    let draft = drafts.path().join("empty");
    rusqlite::Connection::open(&draft)
        .and_then(|sqlite| sqlite.execute_batch("VACUUM"))
        .map_err(io::Error::other)?;
    set_access(&File::open(&draft)?, node, 0o600)?;
    fs::rename(draft, path)?;
    sync_parent(path)
}

/// Makes the library report WAL mode for the mount at `marker`, as it does after a node's move.
pub(super) fn keep_wal_mode(marker: &Path) -> io::Result<()> {
    match File::create_new(with_suffix(marker, "-socket.wal-mode")) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}
