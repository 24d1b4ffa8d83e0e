//! Follows a database that another program writes, and keeps its log until what is in it has been taken.
//!
//! A reader of our own is open at all times. While it is, SQLite writes over no frame that came behind it: either it doesn't begin the log
//! anew, or it copies nothing of the next round into the database. A new reader begins before the old one ends, and everything up to the
//! new one is taken in between. So nothing is lost, without a table or a write of ours in the database.
//!
//! **Invariant:** everything that the open reader sees has been taken. The exception is the time
//! between resuming and catching up: if the log restarts then, the capture has diverged.
//!
//! Only a program that ignores SQLite's locks can break the invariant otherwise, by removing or
//! overwriting files. The capture keeps the checksum of what has been taken to detect that.
//!
//! The log can begin anew only while our reader sees no part of it. For that, once it is long, writers wait for as long as it takes to copy
//! the last few pages ([`Capture::shorten`]).

use super::checksum::{self, Diverged, PageHashes, Verified};
use super::files::{Files, Version};
use super::pages::{Changes, Whole};
use super::wal::{HEAD_BYTES, Position, read_at};
use crate::error::{BackupError, local};
use crate::writer::{Origin, PageSource};
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, OpenFlags};
use sqlrep_ltx::{Header, PageSize, Wal};
use std::collections::BTreeMap;
use std::error::Error;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How long we wait for the program's locks.
const BUSY_MAX: Duration = Duration::from_secs(1);

/// A log of so many bytes is to begin anew.
const LONG_BYTES: u64 = 4 << 20;

/// Writers wait for about so much to be copied.
const LITTLE_BYTES: u64 = 1 << 20;

type Failure = Box<dyn Error + Send + Sync>;

pub(super) fn failed(source: impl Into<Failure>) -> BackupError {
    BackupError::Source {
        source: source.into(),
    }
}

/// The database, and how far it has been taken.
pub(super) struct Capture {
    // Connections first: closing our handle of the file would drop the locks that SQLite has on it.
    reader: Connection,
    spare: Connection,
    database: Arc<File>,
    wal: Option<Arc<File>>,
    path: PathBuf,
    /// Whether anything has been taken: else the whole database is next.
    begun: bool,
    /// Behind what has been taken; none if that was before the log's first round.
    position: Option<Position>,
    /// Pages that the database had there.
    pages: u32,
    /// The pages' hashes there.
    hashes: PageHashes,
    /// Whether the reader may see commits that have not been taken, after a resume.
    is_catching_up: bool,
    diverged: Diverged,
    files: Files,
    /// Whether the application has committed to the log since the log was removed.
    pub(super) is_removed_log_in_use: bool,
    /// The database file when its contents were last known to be right; `None` if they are in
    /// doubt.
    audited: Option<Version>,
}

impl Drop for Capture {
    fn drop(&mut self) {
        // The last connection to close copies its log into the database file and removes the log,
        // and by now either file may belong to another database.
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

/// Whether another connection has the WAL database at `path` open. No capture of it may be open.
pub(super) fn is_open_elsewhere(path: &Path) -> bool {
    // In this locking mode SQLite takes the exclusive lock before it opens or creates the log.
    let probe = || {
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let connection = Connection::open_with_flags(path, flags)?;
        connection.busy_timeout(BUSY_MAX)?;
        connection.pragma_update(None, "locking_mode", "exclusive")?;
        pin(&connection)
    };
    // Any other error occurs again, and is reported, when the database is opened.
    probe().is_err_and(|error| error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy))
}

/// Reads all of `whole` on a thread that may block.
pub(super) async fn hash(mut whole: Whole) -> Result<PageHashes, BackupError> {
    let read = tokio::task::spawn_blocking(move || PageHashes::read(&mut whole));
    read.await.map_err(failed)?.map_err(failed)
}

fn connect(path: &Path) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(path, flags)?;
    connection.busy_timeout(BUSY_MAX)?;
    connection.pragma_update(None, "wal_autocheckpoint", 0)?;
    Ok(connection)
}

/// Begins to see the newest state.
fn pin(connection: &Connection) -> rusqlite::Result<()> {
    connection.execute_batch("BEGIN")?;
    connection.query_row("SELECT count(*) FROM sqlite_schema", [], |_| Ok(()))
}

fn unpin(connection: &Connection) -> rusqlite::Result<()> {
    connection.execute_batch("ROLLBACK")
}

/// Copies what it can without waiting for anybody.
fn checkpoint(connection: &Connection) -> rusqlite::Result<()> {
    connection.query_row("PRAGMA wal_checkpoint(PASSIVE)", [], |_| Ok(()))
}

impl Capture {
    /// Opens the database, which is in WAL mode from then on.
    pub(super) fn open(given: &Path) -> Result<Self, BackupError> {
        let path = fs::canonicalize(given).map_err(local(given))?;
        let database = Arc::new(File::open(&path).map_err(local(&path))?);
        let opened = || -> Result<(Connection, Connection), Failure> {
            let reader = connect(&path)?;
            let mode: String =
                reader.query_row("PRAGMA journal_mode = wal", [], |row| row.get(0))?;
            if mode != "wal" {
                return Err(format!(
                    "it stays in journal mode {mode}, and only WAL can be followed"
                )
                .into());
            }
            pin(&reader)?;
            Ok((reader, connect(&path)?))
        };
        let (reader, spare) = opened().map_err(failed)?;
        let files = Files::new(given, &path, &database.metadata().map_err(local(&path))?);
        // Opened now, so that it is the log that the reader has locked.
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
            begun: false,
            position: None,
            pages: 0,
        })
    }

    /// Continues after `last`, the newest file of a replica, if the database file and a prefix of
    /// the log have the checksum that `last` records. Otherwise the whole database is next.
    pub(super) async fn resume(&mut self, last: &Header) -> Result<(), BackupError> {
        let Some(expected) = checksum::decode(last) else {
            return Ok(());
        };
        // Salts and offset only suggest which prefix to try. If they don't fit, it is the empty one.
        self.position = match self.round().map_err(failed)? {
            Some((wal, first)) if first.salts == last.wal.salts => {
                let later = first.later(&wal, last.wal.end()).map_err(failed)?;
                later.or(Some(first))
            }
            round => round.map(|(_, first)| first),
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
        tracing::info!("the database doesn't continue the backup; uploading the whole database");
        self.restart();
        Ok(())
    }

    /// Forgets what has been taken: the whole database is next.
    pub(super) fn restart(&mut self) {
        (self.begun, self.position, self.is_catching_up) = (false, None, false);
        (self.hashes, self.diverged) = Default::default();
    }

    /// Closes the database. Closing any handle of a file releases all POSIX locks of the process on
    /// that file, so the database must not be opened again while the returned handle is in use.
    pub(super) fn close(self) -> Weak<File> {
        Arc::downgrade(&self.database)
    }

    /// The log and its present round, once there is one.
    fn round(&mut self) -> io::Result<Option<(Arc<File>, Position)>> {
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

    /// Length of the log's file.
    pub(super) fn log_bytes(&self) -> Result<u64, BackupError> {
        let Some(wal) = &self.wal else {
            return Ok(0);
        };
        Ok(wal.metadata().map_err(local(&self.path))?.len())
    }

    pub(super) const fn files(&self) -> &Files {
        &self.files
    }

    /// Whether the log was removed, and may have been removed on purpose: its commits must then not
    /// be checkpointed into the database file.
    pub(super) fn is_log_discarded(&self) -> bool {
        !self.is_removed_log_in_use && self.files.is_log_removed()
    }

    /// The flag that is set when the files don't hold what has been taken from them.
    pub(super) const fn diverged(&self) -> &Diverged {
        &self.diverged
    }

    /// Whether the files may have been overwritten since they were last verified.
    pub(super) fn needs_audit(&self) -> bool {
        self.begun && (self.audited.is_none() || Version::of(&self.path) != self.audited)
    }

    /// The whole database after what has been taken, for an audit or a snapshot. Reading it fails
    /// and sets [`diverged`](Self::diverged) unless it has the checksum of what has been taken.
    /// `reader` is as for [`whole`](Self::whole).
    pub(super) fn verified(&mut self, reader: Option<Connection>) -> Option<Box<dyn PageSource>> {
        let Ok(Some((whole, _))) = self.whole(reader) else {
            // The files were readable and not empty when they were taken.
            self.diverged.set();
            return None;
        };
        let (checksum, diverged) = (self.hashes.checksum(), self.diverged.clone());
        Some(Box::new(Verified::new(whole, checksum, diverged)))
    }

    /// Notes that an audit starts now.
    pub(super) fn start_audit(&mut self) {
        self.audited = Version::of(&self.path);
    }

    /// Runs a checkpoint, whose writes to the database file need no audit.
    fn checkpoint(&mut self, connection: fn(&Self) -> &Connection) -> rusqlite::Result<()> {
        let needs_audit = self.needs_audit();
        let done = checkpoint(connection(self));
        if !needs_audit {
            self.audited = Version::of(&self.path);
        }
        done
    }

    /// Whether the whole database is to be taken next.
    pub(super) fn is_new(&self) -> bool {
        !self.begun
    }

    /// What has been committed since; none if there is nothing.
    pub(super) fn changes(&mut self) -> Result<Option<Changes>, BackupError> {
        let found = self.found().map_err(failed)?;
        Ok(found)
    }

    fn found(&mut self) -> io::Result<Option<Changes>> {
        if !self.begun || self.diverged.is_set() {
            return Ok(None);
        }
        let round = self.round()?;
        let salts = round.as_ref().map(|(_, first)| first.salts);
        let same = self.position.filter(|taken| Some(taken.salts) == salts);
        if let (Some(taken), None) = (self.position, same) {
            if self.is_catching_up {
                self.diverged.set();
                return Ok(None);
            }
            // A round ends only once all of it was taken. SQLite then increments the first salt;
            // any other log was truncated or overwritten, maybe not by SQLite.
            if salts.is_none_or(|salts| salts.0 != taken.salts.0.wrapping_add(1)) {
                self.audited = None;
            }
            self.position = round.as_ref().map(|(_, first)| *first);
        }
        let Some((wal, first)) = round else {
            return Ok(None);
        };
        let from = same.unwrap_or(first);
        let scan = from.scan(&wal)?;
        // A restart during the scan may have hidden frames from it.
        let has_restarted = || Ok::<_, io::Error>(Position::first(&wal)? != Some(first));
        if self.is_catching_up && has_restarted()? {
            self.diverged.set();
            return Ok(None);
        }
        if let Some(scan) = scan {
            return Ok(Some(Changes::new(wal, from, self.pages, scan)));
        }
        if !from.holds(&wal)? && !has_restarted()? {
            self.diverged.set();
        }
        self.is_catching_up = false;
        Ok(None)
    }

    /// The header fields of the file that holds `changes`.
    pub(super) fn origin(&self, changes: &Changes) -> Origin {
        let checksum = self.hashes.checksum_after(changes.pages, changes.hashes());
        origin(Some(changes.from.at), Some(changes.end), checksum)
    }

    /// Notes that `changes` are stored.
    pub(super) fn taken(&mut self, changes: &Changes) {
        (self.position, self.pages) = (Some(changes.end), changes.pages);
        self.hashes.apply(changes.pages, changes.hashes());
        self.is_catching_up &= changes.is_cut;
    }

    /// The whole database: as it is behind what has been taken, or if nothing has been, behind the last commit. `reader` has to have begun
    /// before the last changes were taken; without one, ours has to stay. None if the database is empty.
    pub(super) fn whole(
        &mut self,
        reader: Option<Connection>,
    ) -> Result<Option<(Whole, Option<Position>)>, BackupError> {
        let whole = self.assembled(reader).map_err(failed)?;
        Ok(whole)
    }

    fn assembled(
        &mut self,
        reader: Option<Connection>,
    ) -> Result<Option<(Whole, Option<Position>)>, Failure> {
        let (round, mut frames) = (self.round()?, BTreeMap::new());
        let (mut end, mut pages) = (round.as_ref().map(|(_, first)| *first), 0);
        let until = match (self.position, end) {
            _ if !self.begun => u64::MAX,
            (Some(taken), Some(first)) if taken.salts == first.salts => taken.at,
            // The round is younger than what has been taken.
            _ => HEAD_BYTES,
        };
        while let (Some((wal, _)), Some(from)) = (&round, end)
            && let Some(scan) = from.scan_until(wal, until)?
        {
            frames.extend(scan.frames);
            (end, pages) = (Some(scan.end), scan.pages);
        }
        if let Some((wal, first)) = &round
            && Position::first(wal)? != Some(*first)
        {
            // The log restarted, so the scan may have stopped in the middle of the old round. Our
            // reader allows only one restart.
            return self.assembled(reader);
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
        let whole = Whole {
            database: self.database.clone(),
            wal: round,
            frames,
            page_size,
            pages,
            last: 0,
            _reader: reader,
        };
        Ok(Some((whole, end)))
    }

    /// Length and number of pages as the file's header has them.
    fn size(&self) -> Result<(Option<PageSize>, u32), Failure> {
        let mut head = [0; 100];
        if read_at(&self.database, 0, &mut head)? < head.len() {
            return Ok((None, 0));
        }
        let bytes = match u16::from_be_bytes([head[16], head[17]]) {
            1 => 65_536,
            bytes => u32::from(bytes),
        };
        let size = PageSize::new(bytes)?;
        let pages = u32::from_be_bytes([head[28], head[29], head[30], head[31]]);
        // Old versions of SQLite left the number as it was.
        if pages > 0 && head[24..28] == head[92..96] {
            return Ok((Some(size), pages));
        }
        let pages = self.database.metadata()?.len() / u64::from(bytes);
        Ok((Some(size), u32::try_from(pages)?))
    }

    /// Notes that the whole database is stored.
    pub(super) fn taken_whole(&mut self, end: Option<Position>, pages: u32, hashes: PageHashes) {
        (self.begun, self.position, self.pages) = (true, end, pages);
        self.hashes = hashes;
    }

    /// Whether the log is long enough to begin anew.
    pub(super) fn is_long(&self) -> bool {
        self.position
            .is_some_and(|position| position.at > LONG_BYTES)
    }

    /// Another reader of the newest state, for a copy that takes its time.
    pub(super) fn another_reader(&self) -> Result<Connection, BackupError> {
        let reader = connect(&self.path).map_err(failed)?;
        // It may outlive the capture, and the files may be replaced by then.
        keep_log_on_close(&reader).map_err(failed)?;
        pin(&reader).map_err(failed)?;
        Ok(reader)
    }

    /// Begins to see the newest state. Once everything up to there is taken, [`moved`](Self::moved) ends the old reader.
    pub(super) fn moving(&mut self) -> Result<(), BackupError> {
        pin(&self.spare).map_err(failed)
    }

    /// Ends the old reader.
    pub(super) fn moved(&mut self) -> Result<(), BackupError> {
        unpin(&self.reader).map_err(failed)?;
        std::mem::swap(&mut self.reader, &mut self.spare);
        Ok(())
    }

    /// Copies what has been taken from the log into the database, while everybody writes on. Whether little has been committed since then.
    pub(super) fn copy(&mut self) -> Result<bool, BackupError> {
        self.checkpoint(|this| &this.spare).map_err(failed)?;
        let left = self.found().map_err(failed)?;
        Ok(left.is_none_or(|left| left.end.at - left.from.at < LITTLE_BYTES))
    }

    /// Lets the log begin anew, after a move. Writers wait meanwhile. What they had written until then comes back in memory and has to be
    /// stored next. None if there was nothing, or the program was busy.
    pub(super) fn shorten(&mut self) -> Result<Option<Changes>, BackupError> {
        if self.spare.execute_batch("BEGIN IMMEDIATE").is_err() {
            return Ok(None);
        }
        let last = self.last_before_round();
        let ended = unpin(&self.spare).map_err(failed);
        let last = last.map_err(failed)?;
        ended.map(|()| last)
    }

    /// Copies the rest of the log into the database while nobody writes, and begins a reader that sees no part of the log.
    fn last_before_round(&mut self) -> Result<Option<Changes>, Failure> {
        let mut last = self.found()?;
        if let Some(last) = &mut last {
            if last.is_cut {
                // Too much for now: it is taken on the usual way.
                return Ok(None);
            }
            last.hold()?;
        }
        unpin(&self.reader)?;
        self.checkpoint(|this| &this.reader)?;
        pin(&self.reader)?;
        Ok(last)
    }
}

/// What a replica's file tells of where it came from.
pub(super) fn origin(from: Option<u64>, end: Option<Position>, checksum: u64) -> Origin {
    let mut origin = Origin {
        reserved: checksum::encode(checksum),
        ..Origin::default()
    };
    if let Some(end) = end {
        let offset = from.unwrap_or(HEAD_BYTES);
        origin.wal = Wal {
            offset,
            bytes: end.at - offset,
            salts: end.salts,
        };
    }
    origin
}
