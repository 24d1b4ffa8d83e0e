//! Consistent reads of a local file that another program may be writing.

use async_trait::async_trait;
use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use rusqlite::backup::Backup;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, OpenFlags};
use sqlrep_service::ByteStream;
use sqlrep_user_file::{UserFile, is_database};
use std::fs::{File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

const CHUNK_BYTES: usize = 1 << 20;

/// Number of pages that one step of a copy reads.
const STEP_PAGES: i32 = 100_000;

/// Pause between two steps of a copy, during which other programs can write.
const STEP_PAUSE: Duration = Duration::from_millis(5);

/// A SQLite database or SQL script, opened for loading into a cluster.
#[derive(Debug)]
pub struct LocalFile {
    file: File,
    /// A read transaction that keeps other programs from writing to the database.
    _lock: Option<Connection>,
}

impl LocalFile {
    /// Opens `path`. This call may block for as long as it takes to copy the file.
    ///
    /// A database in WAL mode is copied to a temporary file, so that the content includes its
    /// write-ahead log. Any other database stays locked against writers until the result is
    /// dropped. A file that is not a database is opened as it is.
    ///
    /// # Errors
    ///
    /// Fails if the file can't be read, or if SQLite can't lock or copy it.
    pub fn open(path: &Path) -> io::Result<Self> {
        Self::open_in(path, &std::env::temp_dir())
    }

    /// Like [`open`](Self::open), but makes a temporary file in `scratch`.
    pub(crate) fn open_in(path: &Path, scratch: &Path) -> io::Result<Self> {
        let mut file = File::open(path)?;
        if !is_database(&mut file)? {
            return Ok(Self { file, _lock: None });
        }
        let needs_to_write = [Some(ErrorCode::ReadOnly), Some(ErrorCode::CannotOpen)];
        match lock_unless_wal(path) {
            Ok(None) => {}
            Ok(lock) => return Ok(Self { file, _lock: lock }),
            Err(error) if needs_to_write.contains(&error.sqlite_error_code()) => {
                let file = recover(path, scratch)?.ok_or_else(|| io::Error::other(error))?;
                return Ok(Self { file, _lock: None });
            }
            Err(error) => return Err(io::Error::other(error)),
        }
        let copy = sqlrep_backup::create_temp_file(scratch, "load")?;
        copy_database(path, copy.path()).map_err(io::Error::other)?;
        // The copy is unlinked when this function returns, but its data remains until this handle
        // is closed.
        let file = copy.reopen()?;
        Ok(Self { file, _lock: None })
    }

    /// Returns the handle from which to read the content.
    #[must_use]
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Returns the content as a stream, which must be read within a tokio runtime.
    #[must_use]
    pub fn into_stream(self) -> Box<dyn ByteStream> {
        Box::new(FileChunks(Some(self)))
    }
}

/// Reads a file in chunks on the blocking thread pool. Holds `None` after the end of the file.
struct FileChunks(Option<LocalFile>);

#[async_trait]
impl ByteStream for FileChunks {
    async fn next(&mut self) -> Result<Option<Bytes>, String> {
        let Some(local) = self.0.take() else {
            return Ok(None);
        };
        let read = tokio::task::spawn_blocking(move || {
            let mut chunk = vec![0; CHUNK_BYTES];
            let read = local.file().read(&mut chunk);
            read.map(|bytes| {
                chunk.truncate(bytes);
                (local, chunk)
            })
        });
        let (local, chunk) = read
            .await
            .map_err(|error| error.to_string())?
            .map_err(|error| error.to_string())?;
        if chunk.is_empty() {
            return Ok(None);
        }
        self.0 = Some(local);
        Ok(Some(chunk.into()))
    }
}

/// Reads a database that SQLite can't open without writing, as after a crash of its program.
/// Returns `None` if it is in use.
fn recover(path: &Path, scratch: &Path) -> io::Result<Option<File>> {
    let Some(original) = UserFile::open(&path.canonicalize()?)? else {
        return Ok(None);
    };
    let private = Permissions::from_mode(0o700);
    let file = original.committed(|| {
        tempfile::Builder::new()
            .permissions(private)
            .tempdir_in(scratch)
    })?;
    Ok(original.is_unchanged()?.then_some(file))
}

/// Returns whether `file` is the database in an rqlited data directory.
pub(crate) fn is_rqlite_database(file: &Path) -> bool {
    file.ends_with("db.sqlite") && file.with_file_name("raft.db").exists()
}

/// Lets `sqlite` scan tables whose keys or indexes use the collation of an extension. Each unknown
/// collation compares like BINARY, so the connection must not write or search with it.
pub(crate) fn substitute_unknown_collations(sqlite: &Connection) -> rusqlite::Result<()> {
    sqlite.collation_needed(|sqlite, name| sqlite.create_collation(name, str::cmp))
}

/// Opens a database for reading. If it is rqlite's, no file is created or changed.
pub(crate) fn open_read_only(file: &Path) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY;
    if !is_rqlite_database(file) {
        return Connection::open_with_flags(file, flags);
    }
    // An ordinary reader creates a missing WAL and rebuilds the WAL index. These options keep the
    // index in memory. A running rqlited has both files, so only that case needs locks.
    let has = |name| file.with_file_name(name).exists();
    let (parameter, is_exclusive) = match (has("db.sqlite-wal"), has("db.sqlite-shm")) {
        (true, true) => ("readonly_shm=1", false),
        (true, false) => ("vfs=unix-none", true),
        (false, _) => ("immutable=1", false),
    };
    let path = percent_encode(file.as_os_str().as_encoded_bytes(), NON_ALPHANUMERIC);
    let uri = format!("file:{path}?{parameter}");
    let sqlite = Connection::open_with_flags(uri, flags | OpenFlags::SQLITE_OPEN_URI)?;
    sqlite.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    if is_exclusive {
        sqlite.pragma_update(None, "locking_mode", "EXCLUSIVE")?;
    }
    Ok(sqlite)
}

/// Takes a shared lock on the database. Returns `None` in WAL mode, where the file alone may not
/// contain all committed transactions.
fn lock_unless_wal(file: &Path) -> rusqlite::Result<Option<Connection>> {
    let sqlite = open_read_only(file)?;
    sqlite.execute_batch("BEGIN")?;
    sqlite.query_row("SELECT count(*) FROM sqlite_schema", [], |_| Ok(()))?;
    let journal = sqlite.pragma_query_value(None, "journal_mode", |row| row.get::<_, String>(0));
    Ok((journal? != "wal").then_some(sqlite))
}

fn copy_database(from: &Path, to: &Path) -> rusqlite::Result<()> {
    let from = open_read_only(from)?;
    // On NFS and macOS, SQLite's locks would conflict with the lock of the temporary file.
    let mut to = Connection::open_with_flags_and_vfs(to, OpenFlags::default(), "unix-none")?;
    Backup::new(&from, &mut to)?.run_to_completion(STEP_PAGES, STEP_PAUSE, None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use tempfile::NamedTempFile;

    #[test]
    fn rqlites_database_is_read_with_its_wal_and_left_unchanged() {
        let live = tempfile::tempdir().unwrap();
        let sqlite = Connection::open(live.path().join("db.sqlite")).unwrap();
        let sql = "PRAGMA journal_mode=WAL; CREATE TABLE t (x); INSERT INTO t VALUES (6);
                   PRAGMA wal_checkpoint(TRUNCATE); UPDATE t SET x = 7";
        sqlite.execute_batch(sql).unwrap();
        let contents = |directory: &Path| {
            let paths = std::fs::read_dir(directory)
                .unwrap()
                .map(|entry| entry.unwrap().path());
            BTreeMap::from_iter(paths.map(|path| (path.clone(), std::fs::read(path).unwrap())))
        };
        let names = ["db.sqlite", "db.sqlite-wal", "db.sqlite-shm"];
        for (files, expected) in [(3, 7), (2, 7), (1, 6)] {
            let killed = tempfile::tempdir().unwrap();
            for name in &names[..files] {
                std::fs::copy(live.path().join(name), killed.path().join(name)).unwrap();
            }
            std::fs::write(killed.path().join("raft.db"), "").unwrap();
            let before = contents(killed.path());

            let local = LocalFile::open(&killed.path().join("db.sqlite")).unwrap();
            let mut copy = NamedTempFile::new_in(live.path()).unwrap();
            io::copy(&mut local.file(), &mut copy).unwrap();
            drop(local);
            let copy = Connection::open(copy.path()).unwrap();
            let found = copy.query_row("SELECT x FROM t", [], |row| row.get(0));
            assert_eq!(found, Ok(expected));
            assert!(contents(killed.path()) == before, "rqlite's files changed");
        }
    }
}
