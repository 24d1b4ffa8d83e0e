//! Captures the commits that another application makes to a database, and keeps SQLite from
//! overwriting WAL frames before they are captured.
//!
//! The capture always holds a read transaction. While that transaction is open, SQLite doesn't
//! overwrite any frame committed after it began: either SQLite doesn't restart the WAL, or it
//! checkpoints nothing from the next WAL cycle. (A *cycle* is the contents of the WAL between two
//! restarts.) To advance, the capture opens a new read transaction, captures everything up to it,
//! and only then closes the old one. No commit is lost, and the capture needs no table or write of
//! its own in the database.
//!
//! **Invariant:** everything that the open reader sees has been captured. The exception is the time
//! between resuming and catching up: if the WAL restarts then, the capture has diverged.
//!
//! Otherwise, only a process that ignores SQLite's locks can break the invariant, by removing or
//! overwriting files. The capture keeps a checksum of the captured state to detect that.
//!
//! The WAL can restart only while our reader uses none of its frames. To allow that once the WAL is
//! long, [`Capture::restart_wal`] blocks writers while it checkpoints the last few pages.

use super::Tuning;
use super::checksum::{self, Diverged, PageHashes, Verified};
use super::files::{Files, Version};
use super::pages::{Changes, FullDatabase};
use super::wal::{Position, SCAN_BYTES, WAL_HEADER_BYTES, read_at};
use crate::error::{BackupError, local};
use crate::origin::Origin;
use crate::writer::PageSource;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, OpenFlags};
use sqlrep_file_format::header::{HEADER_BYTES, page_size, valid_page_count};
use sqlrep_ltx::{Header, PageSize, Wal};
use std::collections::BTreeMap;
use std::error::Error;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Default timeout for acquiring a lock that the application holds.
const BUSY_TIMEOUT: Duration = Duration::from_secs(1);

/// Default WAL size at which the capture lets the WAL restart.
const WAL_RESTART_BYTES: u64 = 4 << 20;

/// Approximate amount of WAL that is checkpointed while writers are blocked.
const BLOCKING_CHECKPOINT_BYTES: u64 = 1 << 20;

type Failure = Box<dyn Error + Send + Sync>;

pub(super) fn source_error(source: impl Into<Failure>) -> BackupError {
    BackupError::Source {
        source: source.into(),
    }
}

/// An open database and the position up to which it has been captured.
pub(super) struct Capture {
    // The connections are declared first so that they are dropped first: closing our own file
    // handle would release SQLite's locks on the file.
    reader: Connection,
    spare: Connection,
    database: Arc<File>,
    wal: Option<Arc<File>>,
    path: PathBuf,
    tuning: Tuning,
    /// Whether anything has been captured. If not, the next upload is the whole database.
    begun: bool,
    /// WAL position after the last captured commit, or `None` if the WAL was empty at that time.
    position: Option<Position>,
    /// The position up to which the WAL was last checkpointed completely. The next commit after
    /// that position can restart the WAL.
    checkpointed: Option<Position>,
    /// Whether the latest checkpoint failed.
    is_checkpoint_failing: bool,
    /// Number of pages in the captured state.
    pages: u32,
    /// Page hashes of the captured state.
    hashes: PageHashes,
    /// Whether the reader may see commits that have not been captured, after a resume.
    is_catching_up: bool,
    diverged: Diverged,
    files: Files,
    /// Whether the application has committed to the WAL since the WAL file was removed.
    pub(super) is_removed_log_in_use: bool,
    /// Size and times of the database file when its contents were last verified, or `None` if an
    /// audit is required.
    audited: Option<Version>,
}

impl Drop for Capture {
    fn drop(&mut self) {
        // The last connection to close checkpoints its WAL into the database file and removes the
        // WAL, and by now either file may belong to another database.
        if self.files.are_replaced() || self.diverged.is_set() || self.is_log_discarded() {
            for connection in [&self.reader, &self.spare] {
                if let Err(error) = keep_log_on_close(connection) {
                    tracing::warn!(%error, "failed to disable the checkpoint on close");
                }
            }
        }
    }
}

fn keep_log_on_close(connection: &Connection) -> rusqlite::Result<()> {
    let disabled = connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true);
    disabled.map(drop)
}

/// Returns whether another connection has the WAL-mode database at `path` open. The caller must not
/// have a capture of that database open.
pub(super) fn is_open_elsewhere(path: &Path) -> bool {
    // In this locking mode, SQLite takes the exclusive lock before it opens or creates the WAL.
    let probe = || {
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let connection = Connection::open_with_flags(path, flags)?;
        connection.busy_timeout(BUSY_TIMEOUT)?;
        connection.pragma_update(None, "locking_mode", "exclusive")?;
        pin(&connection)
    };
    // Any other error occurs again, and is reported, when the database is opened.
    probe().is_err_and(|error| error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy))
}

/// Hashes every page of `whole` on the blocking thread pool.
pub(super) async fn hash(mut whole: FullDatabase) -> Result<PageHashes, BackupError> {
    let read = tokio::task::spawn_blocking(move || PageHashes::read(&mut whole));
    read.await.map_err(source_error)?.map_err(source_error)
}

fn connect(path: &Path, tuning: &Tuning) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(path, flags)?;
    // SQLite's timeout is a 32-bit number of milliseconds.
    let timeout_max = Duration::from_millis(i32::MAX.unsigned_abs().into());
    connection.busy_timeout(tuning.busy_timeout.unwrap_or(BUSY_TIMEOUT).min(timeout_max))?;
    connection.pragma_update(None, "wal_autocheckpoint", 0)?;
    Ok(connection)
}

/// Starts a read transaction on the newest state.
fn pin(connection: &Connection) -> rusqlite::Result<()> {
    connection.execute_batch("BEGIN")?;
    connection.query_row("SELECT count(*) FROM sqlite_schema", [], |_| Ok(()))
}

fn unpin(connection: &Connection) -> rusqlite::Result<()> {
    connection.execute_batch("ROLLBACK")
}

/// Checkpoints as many frames as possible without waiting for other connections. Returns whether no
/// frame is left.
fn checkpoint(connection: &Connection) -> rusqlite::Result<bool> {
    connection.query_row("PRAGMA wal_checkpoint(PASSIVE)", [], |row| {
        let (is_busy, frames, done): (bool, i64, i64) = row.try_into()?;
        Ok(!is_busy && done == frames)
    })
}

impl Capture {
    /// Opens the database and switches it to WAL mode.
    pub(super) fn open(given: &Path, tuning: &Tuning) -> Result<Self, BackupError> {
        let path = fs::canonicalize(given).map_err(local(given))?;
        let database = Arc::new(File::open(&path).map_err(local(&path))?);
        let opened = || -> Result<(Connection, Connection), Failure> {
            let reader = connect(&path, tuning)?;
            let mode: String =
                reader.query_row("PRAGMA journal_mode = wal", [], |row| row.get(0))?;
            if mode != "wal" {
                return Err(format!(
                    "failed to switch from journal mode {mode} to WAL mode, which replication \
                     requires"
                )
                .into());
            }
            pin(&reader)?;
            Ok((reader, connect(&path, tuning)?))
        };
        let (reader, spare) = opened().map_err(source_error)?;
        let files = Files::new(given, &path, &database.metadata().map_err(local(&path))?);
        // Open the WAL immediately, so that the handle refers to the file that the reader has
        // locked.
        let wal = match File::open(files.wal_path()) {
            Ok(wal) => Some(Arc::new(wal)),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(local(files.wal_path())(error)),
        };
        Ok(Self {
            audited: Version::of(&path),
            files,
            is_removed_log_in_use: false,
            hashes: PageHashes::default(),
            is_catching_up: false,
            diverged: Diverged::default(),
            reader,
            spare,
            database,
            wal,
            path,
            tuning: tuning.clone(),
            begun: false,
            position: None,
            checkpointed: None,
            is_checkpoint_failing: false,
            pages: 0,
        })
    }

    /// Resumes after `last`, the newest file of a backup, if the database file and a prefix of the
    /// WAL have the checksum that `last` records. Otherwise the next upload is the whole database.
    pub(super) async fn resume(&mut self, last: &Header) -> Result<(), BackupError> {
        let Some(expected) = checksum::decode(last) else {
            return Ok(());
        };
        // The salts and offset are only a hint for which WAL prefix to try. If they don't match the
        // WAL, try the database file alone.
        self.position = match self.cycle().map_err(source_error)? {
            Some((wal, first)) if first.salts == last.wal.salts => {
                let later = first.seek(&wal, last.wal.end()).map_err(source_error)?;
                later.or(Some(first))
            }
            cycle => cycle.map(|(_, first)| first),
        };
        (self.begun, self.pages) = (true, last.pages);
        let whole = self.whole(None)?.filter(|(whole, end)| {
            (whole.page_size, whole.pages, *end) == (last.page_size, last.pages, self.position)
        });
        if let Some((whole, _)) = whole {
            self.hashes = hash(whole).await?;
            if self.hashes.checksum() == expected {
                self.is_catching_up = self.position.is_some();
                return Ok(());
            }
        }
        tracing::info!(
            "the database doesn't match the end of the backup; uploading the whole database"
        );
        self.restart();
        Ok(())
    }

    /// Discards the captured position, so that the next upload is the whole database.
    pub(super) fn restart(&mut self) {
        (self.begun, self.position, self.is_catching_up) = (false, None, false);
        (self.hashes, self.diverged) = Default::default();
    }

    /// Closes the database. Closing any handle of a file releases all POSIX locks of the process on
    /// that file, so the database must not be opened again while the returned handle is in use.
    pub(super) fn close(self) -> Weak<File> {
        Arc::downgrade(&self.database)
    }

    /// Returns the WAL file and the start of its current cycle, or `None` if there is no valid WAL.
    fn cycle(&mut self) -> io::Result<Option<(Arc<File>, Position)>> {
        if self.wal.is_none() {
            match File::open(self.files.wal_path()) {
                Ok(wal) => self.wal = Some(Arc::new(wal)),
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        let Some(wal) = &self.wal else {
            return Ok(None);
        };
        let first = Position::first(wal)?;
        Ok(first.map(|first| (wal.clone(), first)))
    }

    /// Returns the size of the WAL file.
    pub(super) fn log_bytes(&self) -> Result<u64, BackupError> {
        let Some(wal) = &self.wal else {
            return Ok(0);
        };
        Ok(wal.metadata().map_err(local(&self.path))?.len())
    }

    pub(super) const fn files(&self) -> &Files {
        &self.files
    }

    /// Returns whether the WAL was removed, possibly on purpose. Its commits must then not be
    /// checkpointed into the database file.
    pub(super) fn is_log_discarded(&self) -> bool {
        !self.is_removed_log_in_use && self.files.is_log_removed()
    }

    /// Returns the flag that is set when the files no longer match the captured state.
    pub(super) const fn diverged(&self) -> &Diverged {
        &self.diverged
    }

    /// Returns whether the files may have been overwritten since they were last verified.
    pub(super) fn needs_audit(&self) -> bool {
        self.begun && (self.audited.is_none() || Version::of(&self.path) != self.audited)
    }

    /// Returns the whole database in the captured state, for an audit or a snapshot. Reading it
    /// fails and sets [`diverged`](Self::diverged) if its checksum differs from the captured one.
    /// See [`whole`](Self::whole) for the requirements on `reader`.
    pub(super) fn verified(&mut self, reader: Option<Connection>) -> Option<Box<dyn PageSource>> {
        let Ok(Some((whole, _))) = self.whole(reader) else {
            // The files were readable and not empty when they were captured.
            self.diverged.set();
            return None;
        };
        let (checksum, diverged) = (self.hashes.checksum(), self.diverged.clone());
        Some(Box::new(Verified::new(whole, checksum, diverged)))
    }

    /// Records that an audit is starting.
    pub(super) fn start_audit(&mut self) {
        self.audited = Version::of(&self.path);
    }

    /// Runs a checkpoint, and ensures that its own writes to the database file don't trigger an
    /// audit. Returns whether the checkpoint was complete, or `None` if it failed.
    ///
    /// A failure, such as a full disk, leaves the frames in the WAL, so replication continues.
    fn checkpoint(&mut self, connection: fn(&Self) -> &Connection) -> Option<bool> {
        let needs_audit = self.needs_audit();
        let done = checkpoint(connection(self));
        if !needs_audit {
            self.audited = Version::of(&self.path);
        }
        if let Err(error) = &done
            && !self.is_checkpoint_failing
        {
            let path = self.path.display();
            tracing::warn!(%path, %error, "failed to checkpoint the database; retrying later");
        }
        self.is_checkpoint_failing = done.is_err();
        done.ok()
    }

    /// Returns whether the next upload must be the whole database.
    pub(super) fn is_new(&self) -> bool {
        !self.begun
    }

    /// Returns the changes committed after the captured position, or `None` if there are none.
    pub(super) fn changes(&mut self) -> Result<Option<Changes>, BackupError> {
        let bytes_max = self.tuning.upload_bytes_max.unwrap_or(SCAN_BYTES);
        let found = self.scan_changes(bytes_max).map_err(source_error)?;
        Ok(found)
    }

    fn scan_changes(&mut self, bytes_max: u64) -> io::Result<Option<Changes>> {
        if !self.begun || self.diverged.is_set() {
            return Ok(None);
        }
        let cycle = self.cycle()?;
        let salts = cycle.as_ref().map(|(_, first)| first.salts);
        let same = self
            .position
            .filter(|captured| Some(captured.salts) == salts);
        if let (Some(captured), None) = (self.position, same) {
            if self.is_catching_up {
                self.diverged.set();
                return Ok(None);
            }
            // A WAL cycle ends only after all of it was captured, and SQLite then increments the
            // first salt. Any other salt means that the WAL was truncated or overwritten, possibly
            // not by SQLite.
            if salts.is_none_or(|salts| salts.0 != captured.salts.0.wrapping_add(1)) {
                self.audited = None;
            }
            self.position = cycle.as_ref().map(|(_, first)| *first);
        }
        let Some((wal, first)) = cycle else {
            return Ok(None);
        };
        let from = same.unwrap_or(first);
        let scan = from.scan(&wal, bytes_max)?;
        // A WAL restart during the scan may have hidden frames from the scan.
        let has_restarted = || Ok::<_, io::Error>(Position::first(&wal)? != Some(first));
        if self.is_catching_up && has_restarted()? {
            self.diverged.set();
            return Ok(None);
        }
        if let Some(scan) = scan {
            return Ok(Some(Changes::new(wal, from, self.pages, scan)));
        }
        if !from.is_intact(&wal)? && !has_restarted()? {
            self.diverged.set();
        }
        self.is_catching_up = false;
        Ok(None)
    }

    /// Returns the header fields for the file that will contain `changes`.
    pub(super) fn origin(&self, changes: &Changes) -> Origin {
        let checksum = self.hashes.checksum_after(changes.pages, changes.hashes());
        origin(Some(changes.from.at), Some(changes.end), checksum)
    }

    /// Advances the captured position after `changes` have been uploaded.
    pub(super) fn mark_uploaded(&mut self, changes: &Changes) {
        (self.position, self.pages) = (Some(changes.end), changes.pages);
        self.hashes.apply(changes.pages, changes.hashes());
        self.is_catching_up &= changes.is_partial;
    }

    /// Returns the whole database in the captured state, or as of the last commit if nothing has
    /// been captured yet. Returns `None` if the database is empty.
    ///
    /// The transaction of `reader` must have started before the last changes were captured. Without
    /// a `reader`, the capture's own read transaction must stay open while the pages are read.
    pub(super) fn whole(
        &mut self,
        reader: Option<Connection>,
    ) -> Result<Option<(FullDatabase, Option<Position>)>, BackupError> {
        let whole = self.assemble(reader).map_err(source_error)?;
        Ok(whole)
    }

    fn assemble(
        &mut self,
        reader: Option<Connection>,
    ) -> Result<Option<(FullDatabase, Option<Position>)>, Failure> {
        let (cycle, mut frames) = (self.cycle()?, BTreeMap::new());
        let (mut end, mut pages) = (cycle.as_ref().map(|(_, first)| *first), 0);
        let until = match (self.position, end) {
            _ if !self.begun => u64::MAX,
            (Some(captured), Some(first)) if captured.salts == first.salts => captured.at,
            // The current WAL cycle started after the captured position.
            _ => WAL_HEADER_BYTES,
        };
        while let (Some((wal, _)), Some(from)) = (&cycle, end)
            && let Some(scan) = from.scan_until(wal, until)?
        {
            frames.extend(scan.frames);
            (end, pages) = (Some(scan.end), scan.pages);
        }
        if let Some((wal, first)) = &cycle
            && Position::first(wal)? != Some(*first)
        {
            // The WAL restarted, so the scan may have stopped in the middle of the old cycle. Our
            // reader allows only one restart, which bounds the recursion.
            return self.assemble(reader);
        }
        let (page_size, stored) = self.size()?;
        let page_size = end
            .filter(|_| pages > 0)
            .map_or(page_size, |end| Some(end.page_size));
        if pages == 0 {
            pages = stored;
        }
        let Some(page_size) = page_size.filter(|_| pages > 0) else {
            return Ok(None);
        };
        frames.retain(|page, _| *page <= pages);
        let whole = FullDatabase {
            database: self.database.clone(),
            wal: cycle,
            frames,
            page_size,
            pages,
            last: 0,
            _reader: reader,
        };
        Ok(Some((whole, end)))
    }

    /// Returns the page size and page count from the header of the database file.
    fn size(&self) -> Result<(Option<PageSize>, u32), Failure> {
        let mut header = [0; HEADER_BYTES];
        if read_at(&self.database, 0, &mut header)? < header.len() {
            return Ok((None, 0));
        }
        let bytes = page_size(&header);
        let size = PageSize::new(bytes)?;
        if let Some(pages) = valid_page_count(&header) {
            return Ok((Some(size), pages));
        }
        let pages = self.database.metadata()?.len() / u64::from(bytes);
        Ok((Some(size), u32::try_from(pages)?))
    }

    /// Sets the captured position after the whole database has been uploaded.
    pub(super) fn mark_whole_uploaded(
        &mut self,
        end: Option<Position>,
        pages: u32,
        hashes: PageHashes,
    ) {
        (self.begun, self.position, self.pages) = (true, end, pages);
        self.hashes = hashes;
    }

    /// Returns whether the WAL should be restarted, and isn't ready for that yet. `elapsed` is
    /// the time since the previous restart.
    pub(super) fn needs_wal_restart(&self, elapsed: Duration) -> bool {
        let is_long = self.position.is_some_and(|position| {
            let pages = self.tuning.checkpoint_pages;
            let bytes = pages.map_or(WAL_RESTART_BYTES, |pages| position.wal_bytes(pages));
            position.at >= bytes.min(self.wal_bytes_max().unwrap_or(bytes))
        });
        let interval = self.tuning.checkpoint_interval;
        let is_due = is_long || interval.is_some_and(|interval| elapsed >= interval);
        // Commits in a removed WAL are lost to the next application unless they are checkpointed.
        (is_due || self.is_removed_log_in_use) && self.position != self.checkpointed
    }

    /// Returns the configured limit for the size of the WAL, if there is one.
    pub(super) fn wal_bytes_max(&self) -> Option<u64> {
        Some(self.position?.wal_bytes(self.tuning.wal_pages_max?))
    }

    /// Opens an additional read transaction on the newest state, for a long-running copy.
    pub(super) fn open_extra_reader(&self) -> Result<Connection, BackupError> {
        let reader = connect(&self.path, &self.tuning).map_err(source_error)?;
        // The reader may outlive the capture, and the files may have been replaced by then.
        keep_log_on_close(&reader).map_err(source_error)?;
        pin(&reader).map_err(source_error)?;
        Ok(reader)
    }

    /// Starts a read transaction on the newest state. Once everything up to that state is captured,
    /// call [`finish_advance`](Self::finish_advance) to end the old transaction.
    pub(super) fn start_advance(&mut self) -> Result<(), BackupError> {
        pin(&self.spare).map_err(source_error)
    }

    /// Ends the old read transaction and keeps the new one.
    pub(super) fn finish_advance(&mut self) -> Result<(), BackupError> {
        unpin(&self.reader).map_err(source_error)?;
        std::mem::swap(&mut self.reader, &mut self.spare);
        Ok(())
    }

    /// Checkpoints the captured frames without blocking writers. Returns false if that failed.
    pub(super) fn checkpoint_captured(&mut self) -> bool {
        self.checkpoint(|this| &this.spare).is_some()
    }

    /// Returns whether the uncaptured frames are few enough to checkpoint while writers are
    /// blocked.
    pub(super) fn is_remainder_small(&mut self) -> Result<bool, BackupError> {
        let left = self.scan_changes(SCAN_BYTES).map_err(source_error)?;
        Ok(left.is_none_or(|left| left.end.at - left.from.at < BLOCKING_CHECKPOINT_BYTES))
    }

    /// Lets the WAL restart, blocking writers in the meantime. Call this after advancing the
    /// reader.
    ///
    /// Returns the uncaptured commits, copied into memory; the caller must upload them next.
    /// Returns `None` if there were none or the application was busy.
    pub(super) fn restart_wal(&mut self) -> Result<Option<Changes>, BackupError> {
        if self.spare.execute_batch("BEGIN IMMEDIATE").is_err() {
            return Ok(None);
        }
        let last = self.checkpoint_remainder();
        let ended = unpin(&self.spare).map_err(source_error);
        let last = last.map_err(source_error)?;
        ended.map(|()| last)
    }

    /// Checkpoints the rest of the WAL while writers are blocked, and starts a read transaction
    /// that uses no WAL frames.
    fn checkpoint_remainder(&mut self) -> Result<Option<Changes>, Failure> {
        let mut last = self.scan_changes(SCAN_BYTES)?;
        if let Some(last) = &mut last {
            if last.is_partial {
                // Too much to hold in memory; leave these changes to the regular upload.
                return Ok(None);
            }
            last.load_into_memory()?;
        }
        unpin(&self.reader)?;
        if self.checkpoint(|this| &this.reader) == Some(true) {
            self.checkpointed = last.as_ref().map(|last| last.end).or(self.position);
        }
        pin(&self.reader)?;
        Ok(last)
    }
}

/// Builds the header fields that record a file's WAL range and database checksum.
pub(super) fn origin(from: Option<u64>, end: Option<Position>, checksum: u64) -> Origin {
    let mut origin = Origin {
        reserved: checksum::encode(checksum),
        ..Origin::default()
    };
    if let Some(end) = end {
        let offset = from.unwrap_or(WAL_HEADER_BYTES);
        origin.wal = Wal {
            offset,
            bytes: end.at - offset,
            salts: end.salts,
        };
    }
    origin
}

#[cfg(test)]
mod tests;
