//! Opening, updating and checkpointing a mirror.
//!
//! Invariant: this module closes its own handles of FILE and FILE-shm after SQLite has closed its
//! handles, because closing any handle of a file releases all of the process's locks on that file.

use crate::wal::{self, WalTransaction, with_suffix};
use crate::{MirrorError, SourceError, marker, page_one};
use rusqlite::{Connection, OpenFlags};
use sqlrep_file_format::btree::write_empty_schema;
use sqlrep_file_format::wal_index::IndexHeader;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Number of WAL frames that triggers a checkpoint. This matches SQLite's default.
const CHECKPOINT_FRAMES: u32 = 1000;

/// Maximum time that a checkpoint waits for readers that block it. Few readers can block it,
/// because a reader that starts during the wait reads only FILE.
const READERS_WAIT_MAX: Duration = Duration::from_millis(20);

/// An immutable snapshot of the database to be mirrored.
pub trait Source {
    /// Returns the size of the database in pages.
    fn pages(&self) -> u32;

    /// Copies a page into `into`. `page` is between 1 and [`pages`](Self::pages).
    ///
    /// # Errors
    ///
    /// Fails if the page cannot be read. The mirror is then left unchanged.
    fn read(&self, page: u32, into: &mut [u8]) -> Result<(), SourceError>;

    /// Returns whether the content of `page` equals `image`.
    ///
    /// # Errors
    ///
    /// See [`read`](Self::read).
    fn equals(&self, page: u32, image: &[u8]) -> Result<bool, SourceError>;
}

/// A SQLite file that is kept up to date with a database.
pub struct Mirror {
    /// Runs checkpoints, and keeps the file open so that SQLite does not delete the WAL when the
    /// last reader disconnects.
    connection: Connection,
    file: File,
    log: File,
    index: File,
    path: PathBuf,
    page_bytes: usize,
    /// SQLite's transaction counter after the last update, or `None` if the content of the file is
    /// unknown.
    change: Option<u32>,
    /// The schema cookies of the database and of the mirror.
    cookies: (u32, u32),
    /// Number of WAL frames at which the next checkpoint is attempted.
    checkpoint_at: u32,
    /// The marker file, kept open to hold its lock.
    _marker: marker::Claim,
}

impl Mirror {
    /// Opens or creates the mirror of `cluster` at `path`. The first update compares every page.
    ///
    /// # Errors
    ///
    /// See [`MirrorError`].
    pub fn open(path: &Path, cluster: &str, page_bytes: u32) -> Result<Self, MirrorError> {
        if cfg!(target_os = "openbsd") {
            let why = "a mirror requires that writes to a file appear in its mappings, which \
                       OpenBSD doesn't guarantee; use a mount instead";
            let (path, source) = (path.to_owned(), io::Error::other(why));
            return Err(MirrorError::File { path, source });
        }
        let marker = marker::claim(path, cluster)?;
        marker::create_private(path)?;
        let connection = Connection::open(path)?;
        connection.busy_timeout(READERS_WAIT_MAX)?;
        connection.pragma_update(None, "page_size", page_bytes)?;
        let foreign = |what: String| MirrorError::Foreign {
            path: path.to_owned(),
            what,
        };
        let journal: String =
            connection.pragma_update_and_check(None, "journal_mode", "wal", |row| row.get(0))?;
        if journal != "wal" {
            return Err(foreign(
                "is on a file system that does not support SQLite's WAL mode, such as a network \
                 file system"
                    .to_owned(),
            ));
        }
        // Reading the database makes SQLite open the WAL and its index.
        let has: u32 = connection.pragma_query_value(None, "page_size", |row| row.get(0))?;
        connection.query_row("SELECT count(*) FROM sqlite_schema", [], |_| Ok(()))?;
        if has != page_bytes {
            return Err(foreign(format!(
                "has a page size of {has} bytes, but the database uses {page_bytes}"
            )));
        }
        let open = |suffix: &str| {
            let path = with_suffix(path, suffix);
            let file = File::options().read(true).write(true).open(&path);
            file.map_err(|source| MirrorError::File { path, source })
        };
        Ok(Self {
            file: open("")?,
            log: open("-wal")?,
            index: open("-shm")?,
            connection,
            path: path.to_owned(),
            page_bytes: page_bytes as usize,
            change: None,
            cookies: (0, 0),
            checkpoint_at: CHECKPOINT_FRAMES,
            _marker: marker,
        })
    }

    /// Marks `path` as a mirror of `cluster` without creating or opening the file. The caller can
    /// then move a complete database there before it calls [`open`](Self::open).
    ///
    /// # Errors
    ///
    /// Fails if the file has other content, or if another process maintains it.
    pub fn claim(path: &Path, cluster: &str) -> Result<(), MirrorError> {
        marker::claim(path, cluster).map(drop)
    }

    /// Updates the mirror to the state of `source`. `changed` lists, in ascending order, all pages
    /// that changed since the last update, or is `None` if they are unknown.
    ///
    /// Returns whether another process had written to the mirror. Such writes are overwritten.
    ///
    /// # Errors
    ///
    /// See [`MirrorError`]. After an error, readers still see the previous state, and the caller
    /// must reopen the mirror.
    pub fn update(
        &mut self,
        source: &dyn Source,
        changed: Option<&[u32]>,
    ) -> Result<bool, MirrorError> {
        self.check_path()?;
        self.checkpoint_if_needed()?;
        let writer = self.lock()?;
        let header = wal::read_header(&self.index).map_err(|error| self.failed("-shm", error))?;
        let had_foreign_write = self.change.is_some_and(|change| change != header.change);
        let known = self.change.take().is_some() && !had_foreign_write;
        let to_write = match changed.filter(|_| known) {
            Some(changed) => PagesToWrite::Known(changed),
            None => PagesToWrite::Compare(self.pages_in_wal(&header)?),
        };
        if !known {
            // Change the schema cookie, so that readers discard any schema that they have cached.
            let mirror_cookie =
                writer.pragma_query_value(None, "schema_version", |row| row.get(0))?;
            self.cookies = (0, mirror_cookie);
        }
        let salt = self
            .connection
            .query_row("SELECT randomblob(8)", [], |row| row.get(0))?;
        let mut frames = self.begin(header, salt)?;
        let cookies = self.fill(&mut frames, source, &to_write, !known)?;
        let failed = |error| self.failed("-wal", error);
        frames.write_index().map_err(failed)?;
        let header = frames.commit().map_err(failed)?;
        self.cookies = cookies;
        self.change = Some(header.change);
        // This connection wrote nothing; the rollback only releases the write lock.
        writer.execute_batch("ROLLBACK")?;
        Ok(had_foreign_write)
    }

    /// Acquires SQLite's write lock on a new connection. A reused connection would have stale pages
    /// in its cache, because this module changes pages without going through SQLite.
    fn lock(&self) -> Result<Connection, MirrorError> {
        let writer = Connection::open_with_flags(&self.path, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
        writer.busy_timeout(READERS_WAIT_MAX)?;
        writer.execute_batch("BEGIN IMMEDIATE")?;
        Ok(writer)
    }

    /// Checks that the mirror's path still refers to the open file.
    fn check_path(&self) -> Result<(), MirrorError> {
        let file_id = |metadata: &std::fs::Metadata| (metadata.dev(), metadata.ino());
        let own = self.file.metadata();
        let own = own.map_err(|error| self.failed("", error))?;
        match std::fs::metadata(&self.path) {
            Ok(metadata) if file_id(&metadata) == file_id(&own) => Ok(()),
            _ => Err(MirrorError::Replaced {
                path: self.path.clone(),
            }),
        }
    }

    /// Checkpoints and truncates the WAL if it is long. As with any SQLite database, the WAL keeps
    /// growing while readers block the checkpoint.
    fn checkpoint_if_needed(&mut self) -> Result<(), MirrorError> {
        let header = wal::read_header(&self.index).map_err(|error| self.failed("-shm", error))?;
        if header.frames < self.checkpoint_at {
            return Ok(());
        }
        let empty = |row: &rusqlite::Row<'_>| Ok(row.get::<_, i64>(0)? == 0);
        let emptied = self
            .connection
            .query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], empty)?;
        self.checkpoint_at = if emptied { 0 } else { header.frames } + CHECKPOINT_FRAMES;
        Ok(())
    }

    /// Returns the pages that have a frame in the WAL. FILE may hold outdated images of these
    /// pages.
    fn pages_in_wal(&self, header: &IndexHeader) -> Result<BTreeSet<u32>, MirrorError> {
        let pages = wal::pages_in(&self.index, header);
        let pages = pages.map_err(|error| self.failed("-shm", error))?;
        Ok(pages.into_iter().collect())
    }

    fn begin(&self, header: IndexHeader, salt: [u8; 8]) -> Result<WalTransaction<'_>, MirrorError> {
        let frames = WalTransaction::begin(&self.log, &self.index, header, self.page_bytes, salt);
        frames.map_err(|error| self.failed("-wal", error))
    }

    /// Writes a frame for each page that differs, with page 1 last. Returns the new schema cookies
    /// of the database and the mirror.
    fn fill(
        &self,
        frames: &mut WalTransaction<'_>,
        source: &dyn Source,
        to_write: &PagesToWrite<'_>,
        new_schema: bool,
    ) -> Result<(u32, u32), MirrorError> {
        let failed = |error| self.failed("-wal", error);
        let mut image = vec![0; self.page_bytes];
        let read = |page, image: &mut [u8]| {
            let read = source.read(page, image);
            read.map_err(|source| MirrorError::Source { source })
        };
        let pages = source.pages();
        for page in to_write.pages(pages) {
            if to_write.is_current(page, source, &self.file, &mut image)? {
                continue;
            }
            read(page, &mut image)?;
            frames.put(page, &image, 0).map_err(failed)?;
        }
        if pages == 0 {
            write_empty_schema(&mut image);
        } else {
            read(1, &mut image)?;
        }
        let (source_cookie, mut mirror_cookie) = self.cookies;
        let cookie = page_one::cookie(&image);
        if new_schema || cookie != source_cookie {
            mirror_cookie = mirror_cookie.wrapping_add(1);
        }
        page_one::adapt(&mut image, pages.max(1), mirror_cookie);
        frames.put(1, &image, pages.max(1)).map_err(failed)?;
        Ok((cookie, mirror_cookie))
    }

    fn failed(&self, suffix: &str, source: io::Error) -> MirrorError {
        MirrorError::File {
            path: with_suffix(&self.path, suffix),
            source,
        }
    }
}

/// The pages that an update must write, in addition to page 1.
enum PagesToWrite<'a> {
    Known(&'a [u32]),
    /// All pages whose image in FILE differs from the source, plus the given pages, which have a
    /// frame in the WAL.
    Compare(BTreeSet<u32>),
}

impl PagesToWrite<'_> {
    fn pages(&self, count: u32) -> Box<dyn Iterator<Item = u32> + '_> {
        match self {
            Self::Known(pages) => {
                let pages = pages.iter().copied();
                Box::new(pages.filter(move |page| (2..=count).contains(page)))
            }
            Self::Compare(_) => Box::new(2..=count),
        }
    }

    /// Returns whether the mirror already has the current content of `page`. Overwrites `image`.
    fn is_current(
        &self,
        page: u32,
        source: &dyn Source,
        file: &File,
        image: &mut [u8],
    ) -> Result<bool, MirrorError> {
        let Self::Compare(pages_in_wal) = self else {
            return Ok(false);
        };
        let at = u64::from(page - 1) * image.len() as u64;
        // A page that cannot be read is treated as different and rewritten.
        if pages_in_wal.contains(&page) || file.read_exact_at(image, at).is_err() {
            return Ok(false);
        }
        let equals = source.equals(page, image);
        equals.map_err(|source| MirrorError::Source { source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE_BYTES: usize = 4096;

    /// The bytes of a database file.
    struct Bytes(Vec<u8>);

    impl Source for Bytes {
        fn pages(&self) -> u32 {
            u32::try_from(self.0.len() / PAGE_BYTES).unwrap()
        }

        fn read(&self, page: u32, into: &mut [u8]) -> Result<(), SourceError> {
            let from = (page as usize - 1) * PAGE_BYTES;
            into.copy_from_slice(&self.0[from..from + PAGE_BYTES]);
            Ok(())
        }

        fn equals(&self, page: u32, image: &[u8]) -> Result<bool, SourceError> {
            let mut own = vec![0; PAGE_BYTES];
            self.read(page, &mut own)?;
            Ok(own == image)
        }
    }

    fn rows(database: &Connection) -> i64 {
        let check = "SELECT integrity_check FROM pragma_integrity_check";
        let result: String = database.query_row(check, [], |row| row.get(0)).unwrap();
        assert_eq!(result, "ok");
        let count = "SELECT count(*) FROM t";
        database.query_row(count, [], |row| row.get(0)).unwrap()
    }

    /// Tests invariant 2 in the crate documentation.
    #[test]
    fn crash_between_any_two_steps_leaves_a_consistent_state() {
        for steps in 0..=3 {
            let directory = tempfile::tempdir().unwrap();
            let (own, path) = (
                directory.path().join("own.db"),
                directory.path().join("mirror.db"),
            );
            let database = Connection::open(&own).unwrap();
            let write = |sql: &str| {
                database.execute_batch(sql).unwrap();
                Bytes(std::fs::read(&own).unwrap())
            };
            let before = write("CREATE TABLE t (a); INSERT INTO t VALUES (zeroblob(50000))");
            let mut mirror = Mirror::open(&path, "one", 4096).unwrap();
            mirror.update(&before, None).unwrap();
            let reader = Connection::open(&path).unwrap();
            assert_eq!(rows(&reader), 1);

            let after = write("INSERT INTO t VALUES (zeroblob(90000))");
            let writer = mirror.lock().unwrap();
            let header = wal::read_header(&mirror.index).unwrap();
            let to_write = PagesToWrite::Compare(mirror.pages_in_wal(&header).unwrap());
            let mut frames = mirror.begin(header, [7; 8]).unwrap();
            if steps > 0 {
                mirror.fill(&mut frames, &after, &to_write, true).unwrap();
            }
            if steps > 1 {
                frames.write_index().unwrap();
            }
            if steps > 2 {
                frames.commit().unwrap();
            }
            // Copy the database and its WAL without the index, which SQLite rebuilds.
            let copy = directory.path().join("copy.db");
            std::fs::copy(&path, &copy).unwrap();
            std::fs::copy(with_suffix(&path, "-wal"), with_suffix(&copy, "-wal")).unwrap();
            let recovered = rows(&Connection::open(&copy).unwrap());
            assert_eq!(recovered, if steps > 1 { 2 } else { 1 });
            drop(writer);
            drop(mirror);
            assert_eq!(rows(&reader), if steps > 2 { 2 } else { 1 });

            let mut mirror = Mirror::open(&path, "one", 4096).unwrap();
            mirror.update(&after, None).unwrap();
            assert_eq!(rows(&reader), 2);
        }
    }
}
