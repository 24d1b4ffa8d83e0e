//! Moves an application's database out of a mount's path, so that it can become the initial
//! database of a new cluster, or a new named database.
//!
//! Invariant: the file is renamed, never deleted or overwritten, and it contains all transactions
//! of its write-ahead log by then. It gets its name back unless the cluster has loaded it. The path
//! always exists, because a program would otherwise create a new database there.
//!
//! A node may report that it is ready during a move into a named database, but it serves no mount
//! until that move has ended.
//!
//! Unless the node owns the file or has `CAP_LEASE`, it can miss an idle connection. If that
//! connection later writes to the renamed file, the node reports `mount_lost`.

use super::admission::{POLL_INTERVAL, admit, named_cluster};
use super::files::is_displaced;
use super::inspect::{open_marker, read_start};
use crate::options::Mount;
use crate::{MountError, MountOptions};
use rusqlite::{Connection, OpenFlags};
use sqlrep_core::{CatalogError, Retry};
use sqlrep_node::{Ancestry, Node};
use sqlrep_pages_wire::Marker;
use sqlrep_service::catalog::DatabaseError;
use sqlrep_user_file::paths::{
    MOVED, at, check_free, locate, remove_if_exists, sync_parent, with_suffix,
};
use sqlrep_user_file::{Unknown, check_writers, is_database, lock};
use std::error::Error;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

/// The file in the data directory that exists from the start of a move until the cluster has the
/// data. It allows another attempt, although the node belongs to a cluster by then.
const RECORD: &str = "moving-in";

/// The contents of the record if the database was in WAL mode. Otherwise the record is empty.
const WAL: &[u8] = b"wal\n";

/// Delay before a file is given to its named database again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Time after which a move logs that it waits for its node.
const READY_WAIT_MAX: Duration = Duration::from_secs(10);

/// A move that may be in progress. Dropping it before [`commit`](Self::commit) undoes the move.
#[must_use]
pub struct MoveIn {
    record: PathBuf,
    /// Whether no node has been started on the data directory.
    is_new: bool,
    leave_max: Duration,
    pending: Option<Pending>,
}

struct Pending {
    mount: Mount,
    kept: PathBuf,
    /// The record, which is locked so that a second process doesn't undo this move.
    record: File,
}

/// Does nothing unless the seed is the file at a mount's path. The seed then becomes the renamed
/// file, so the same options also work after a restart.
pub fn move_in(options: &mut MountOptions) -> Result<MoveIn, MountError> {
    let mut moving = MoveIn::new(options, RECORD);
    let Some(file) = &options.seed_file else {
        let is_concerned = |it: &&Mount| !options.has_seed && it.database.is_none();
        for mount in options.mounts.iter().filter(is_concerned) {
            (moving.check_interruption(&mount.path)).map_err(|error| mount.error(error))?;
        }
        return Ok(moving);
    };
    let place = locate(file);
    let mut mounts = options.mounts.iter();
    let Some(mount) = mounts.find(|mount| place.is_some() && locate(&mount.path) == place) else {
        return Ok(moving);
    };
    mount.check(options)?;
    if mount.database.is_some() {
        return Err(mount.error("a seed fills the default database; use sqlrep load --database"));
    }
    let kept = with_suffix(file, MOVED);
    let begun = moving.begin(mount, &kept, &options.directory);
    begun.map_err(|error| mount.error(error))?;
    options.seed_file = Some(kept);
    Ok(moving)
}

/// Begins the moves into named databases, which [`MoveIn::import`] completes.
pub fn move_in_named(options: &MountOptions) -> Result<Vec<MoveIn>, MountError> {
    let (directory, mut moves) = (&options.directory, Vec::new());
    for (name, mount) in options
        .mounts
        .iter()
        .filter_map(|it| Some((it.database.as_ref()?, it)))
    {
        mount.check(options)?;
        let record = format!("{RECORD}.{:016x}", xxh3_64(name.as_bytes()));
        let mut moving = MoveIn::new(options, &record);
        let begun = match mount.moves_in {
            true => moving.begin(mount, &with_suffix(&mount.path, MOVED), directory),
            false => moving.check_interruption(&mount.path),
        };
        begun.map_err(|error| mount.error(error))?;
        moves.extend(mount.moves_in.then_some(moving));
    }
    Ok(moves)
}

impl MoveIn {
    fn new(options: &MountOptions, record: &str) -> Self {
        Self {
            record: options.directory.join(record),
            is_new: !options.is_initialized,
            leave_max: options.leave_max,
            pending: None,
        }
    }

    /// Gives the file to its named database, and finishes the move.
    pub async fn import(&mut self, node: &Node, options: &MountOptions) -> Result<(), MountError> {
        while let Some(Pending { mount, kept, .. }) = &self.pending
            && let Some(name) = &mount.database
        {
            node.entered().await?;
            let Some(ancestry) = Ancestry::current(node) else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            admit(options, ancestry, "belongs to another cluster")?;
            // The import is a client itself. Applications wait, because no mount is served yet.
            node.initial_data().hold_clients(false);
            // The node may still be applying `--databases`.
            if let Err(error) = node.ready(READY_WAIT_MAX).await {
                tracing::warn!(name, %error, "waiting to move a database in");
                continue;
            }
            let file = File::open(kept).map_err(|error| mount.error(at(kept)(error)))?;
            match node.catalog().import(name, Box::new(file), None).await {
                Ok(_) => self.commit(),
                Err(DatabaseError::Change(CatalogError::Exists)) => break,
                Err(error) if error.retry() == Retry::Useless => return Err(mount.error(error)),
                Err(error) => {
                    tracing::warn!(name, %error, "failed to move a database in; retrying");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
        self.finish(node).await
    }

    /// Returns whether an earlier move from `path` may be unfinished. If the record was lost with
    /// the data directory, the files at the mount show that one has begun.
    fn has_begun(&self, path: &Path) -> io::Result<bool> {
        let has_files = self.is_new
            && stamp_path(path).exists()
            && read_start(path)?.is_some_and(|start| Marker::is_marker(&start));
        Ok(has_files || self.record.try_exists()?)
    }

    /// Fails if the applications would get an empty database instead of the one from `path`.
    fn check_interruption(&self, path: &Path) -> Result<(), Box<dyn Error>> {
        let kept = with_suffix(path, MOVED);
        if kept.exists() && self.has_begun(path)? && !has_cluster(path)? {
            let (path, kept) = (path.display(), kept.display());
            let why = format!(
                "its move was interrupted, and the database is in {kept}; start the node with \
                 --init-from {path} again, or move that file away to start without its data"
            );
            return Err(why.into());
        }
        Ok(())
    }

    fn begin(
        &mut self,
        mount: &Mount,
        kept: &Path,
        directory: &Path,
    ) -> Result<(), Box<dyn Error>> {
        let is_retry = self.has_begun(&mount.path)?;
        if !is_retry && !self.is_new && is_displaced(&mount.path) {
            if mount.database.is_some() {
                tracing::warn!(
                    guard = %Marker::guard_path(&mount.path).display(),
                    "ignored --init-from, because the file has replaced a marker; to move it into \
                     a new database, delete the guard and restart the node"
                );
            }
            return Ok(());
        }
        let is_database = match open_marker(&mount.path).and_then(|mut it| is_database(&mut it)) {
            // An earlier release was interrupted before it wrote the marker.
            Err(error) if error.kind() == ErrorKind::NotFound => false,
            result => result?,
        };
        let is_kept = kept.symlink_metadata().is_ok();
        if !(is_database || is_retry && is_kept) {
            return Ok(());
        }
        if has_cluster(&mount.path)? {
            return Ok(());
        }
        if !is_retry && !self.is_new && mount.database.is_none() {
            let why = "the file is a SQLite database, but this node already belongs to a cluster; \
                       move the file away, and use sqlrep load if it should replace the cluster's \
                       database";
            return Err(why.into());
        }
        if is_database {
            check_free(kept, |file| is_same_file(file, &mount.path))?;
        }
        let mut record = lock_record(directory, &self.record)
            .map_err(|error| format!("failed to lock {}: {error}", self.record.display()))?;
        if is_database {
            rename_database(mount, kept, &mut record)?;
            tracing::info!(file = %kept.display(), "renamed the application's database");
        }
        self.pending = Some(Pending {
            mount: mount.clone(),
            kept: kept.to_owned(),
            record,
        });
        sync_parent(kept)?;
        // A program that ignores SQLite's locks may have come since the first check. It could
        // commit to a WAL that has lost its name, which `check_original` doesn't see.
        Ok(check_writers(&File::open(kept)?, Unknown::Accept)?)
    }

    /// Makes the move final. It must be called as soon as the cluster has the seed, because a later
    /// start can't tell that data from any other once the load has ended.
    pub fn commit(&mut self) {
        if let Some(Err(error)) = self.pending.take().map(|it| it.keep_wal_mode()) {
            tracing::warn!(%error, "failed to store the journal mode of the mount");
        }
        if let Err(error) = self.remove_record() {
            tracing::warn!(%error, "failed to end the move; retrying after the load");
        }
    }

    /// Must be called after the load. Fails if the cluster has other data than the moved file's.
    pub async fn finish(&self, node: &Node) -> Result<(), MountError> {
        if let Some(pending) = &self.pending {
            if node.initial_data().is_new_node() {
                // The cluster must not depend on the vote of a node that is about to exit.
                node.leave(self.leave_max).await;
            }
            return Err(pending.mount.error(
                "the database wasn't moved in, because the cluster already has data; move the file \
                 away, start the node without --init-from, and use sqlrep load if the file should \
                 replace the cluster's database",
            ));
        }
        self.remove_record()
    }

    fn remove_record(&self) -> Result<(), MountError> {
        if self.record.exists() {
            let removed = fs::remove_file(&self.record).and_then(|()| sync_parent(&self.record));
            removed.map_err(|error| {
                let record = self.record.display();
                MountError::Options(format!("failed to delete {record}: {error}"))
            })?;
        }
        Ok(())
    }
}

impl Drop for MoveIn {
    fn drop(&mut self) {
        let Some(pending) = &self.pending else { return };
        let (path, kept) = (pending.mount.path.display(), pending.kept.display());
        match pending.undo() {
            Ok(()) => tracing::warn!(%path, "the database wasn't moved in, and is back in place"),
            Err(error) => tracing::error!(%path, %kept, %error, "failed to move the database back"),
        }
    }
}

impl Pending {
    /// Creates the file that makes `libsqlrep` report WAL mode, if the database was in that mode.
    fn keep_wal_mode(&self) -> io::Result<()> {
        if self.record.metadata()?.len() == 0 {
            return Ok(());
        }
        match File::create_new(with_suffix(&self.mount.path, "-socket.wal-mode")) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
            _ => sync_parent(&self.mount.path),
        }
    }

    fn undo(&self) -> Result<(), Box<dyn Error>> {
        let path = &self.mount.path;
        if read_start(path)?.is_some_and(|start| !Marker::is_marker(&start)) {
            return Err("another file has taken its place".into());
        }
        Mount::remove_guard(path)?;
        fs::rename(&self.kept, path)?;
        remove_if_exists(&stamp_path(path))?;
        sync_parent(path)?;
        if self.record.metadata()?.len() > 0
            && let Err(error) = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE)
                .and_then(|sqlite| sqlite.execute_batch("PRAGMA journal_mode = WAL"))
        {
            tracing::warn!(%error, "failed to return the database to WAL mode");
        }
        Ok(self.record.set_len(0)?)
    }
}

fn lock_record(directory: &Path, path: &Path) -> io::Result<File> {
    let mut builder = DirBuilder::new();
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(directory)?;
    let record = File::options().append(true).create(true).open(path)?;
    record.try_lock()?;
    sync_parent(path)?;
    Ok(record)
}

/// Returns whether `path` is the marker of a cluster. An earlier release may have completed a move
/// without deleting the record.
fn has_cluster(path: &Path) -> io::Result<bool> {
    let marker = read_start(path)?.filter(|start| Marker::is_marker(start));
    Ok(marker.is_some_and(|marker| named_cluster(&String::from_utf8_lossy(&marker)).is_some()))
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;

    let id = |path: &Path| path.symlink_metadata().map(|it| (it.dev(), it.ino())).ok();
    id(one).is_some() && id(one) == id(other)
}

/// Gives the file the name `to`, and then puts a marker in its place in one step. The mount adds
/// its options and permissions to that marker.
fn replace_with_marker(mount: &Mount, to: &Path) -> Result<(), Box<dyn Error>> {
    let from = &mount.path;
    let path = locate(from).ok_or("its directory doesn't exist")?;
    let mut contents = Marker::new(&path, with_suffix(&path, "-socket"));
    contents.database = mount.database.clone().unwrap_or_default();
    let text = contents.to_text()?;
    let mut builder = tempfile::Builder::new();
    let mut marker = (builder.prefix(".sqlrep")).tempfile_in(path.with_file_name(""))?;
    marker.write_all(text.as_bytes())?;
    marker.as_file().sync_all()?;
    // An interrupted move may have got this far.
    if !is_same_file(from, to) {
        fs::hard_link(from, to).map_err(|error| match error.kind() {
            // Linux links another user's file only for those who may write to it.
            ErrorKind::PermissionDenied => format!(
                "{}; the node's user must own the file and be able to write to its directory",
                at(to)(error)
            ),
            _ => at(to)(error).to_string(),
        })?;
    }
    sync_parent(to)?;
    marker.persist(from)?;
    Ok(())
}

fn rename_database(mount: &Mount, to: &Path, record: &mut File) -> Result<(), Box<dyn Error>> {
    let from = &mount.path;
    check_writers(&File::open(from)?, Unknown::Accept)?;
    let sqlite = lock(from)?;
    let mode = sqlite.pragma_query_value(None, "journal_mode", |row| row.get::<_, String>(0))?;
    // In any other mode, the record stays as it is: an interrupted move may have ended WAL mode.
    if mode == "wal" {
        record.set_len(0)?;
        record.write_all(WAL)?;
        // A later write then changes the file itself, which `check_original` reports.
        sqlite.execute_batch("PRAGMA journal_mode = DELETE; BEGIN EXCLUSIVE")?;
        remove_if_exists(&with_suffix(from, "-shm"))?;
    }
    let stamp = stamp_path(from);
    remove_if_exists(&stamp)?;
    let stamp = File::create_new(stamp)?;
    stamp.set_modified(from.metadata()?.modified()?)?;
    stamp.sync_all()?;
    replace_with_marker(mount, to)
}

/// Returns the empty file that has the modification time of the database that was at `path`.
fn stamp_path(path: &Path) -> PathBuf {
    with_suffix(&Marker::guard_path(path), "-moved")
}

/// Fails if a program that the move from `path` didn't notice has gone on using the old database.
pub(super) fn check_original(path: &Path) -> io::Result<()> {
    let modified = |path: &Path| path.metadata().and_then(|file| file.modified()).ok();
    let kept = with_suffix(path, MOVED);
    match modified(&stamp_path(path)).zip(modified(&kept)) {
        Some((before, now)) if before != now => Err(io::Error::other(format!(
            "{} has been written to, but isn't replicated; stop the program that still has it \
             open, and move the file away",
            kept.display()
        ))),
        _ => Ok(()),
    }
}
