//! The file that an application's path has before its database moves into a cluster.
//!
//! A connection keeps its descriptor if the file is renamed or deleted, and SQLite doesn't always
//! notice. The kernel reveals neither readers nor the writers on a network file system. So the move
//! keeps a copy, and makes the file itself unusable.

use std::fs::{File, FileTimes, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;

use rusqlite::config::DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE as NO_CHECKPOINT;
use rustix::fs::{OFlags, fcntl_setfl};
use sqlrep_file_format::header::{CHANGE_COUNTER, MAGIC, VERSION_VALID_FOR};
use tempfile::NamedTempFile;

use crate::paths::{SIDE_FILES, remove_if_exists, sync_parent, with_suffix};
use crate::{Unknown, check_writers, has_hot_journal};

/// The name of the copy until it is complete and the cluster has the database.
const DRAFT: &str = "original";

/// Replaces SQLite's magic string, so that a new connection fails with `SQLITE_NOTADB`. It covers
/// nothing that a commit changes, because a program that ignores locks may just have made one.
const TOMBSTONE: &[u8; MAGIC.len()] = b"Moved by sqlrep\n";

fn open(path: &Path, writes: bool) -> io::Result<File> {
    let mut options = File::options();
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    (options.read(true).write(writes).custom_flags(flags)).open(path)
}

/// Returns the first bytes of the regular file at `path`, or none if there is no such file.
fn read_header(path: &Path) -> io::Result<Vec<u8>> {
    match path.symlink_metadata() {
        Ok(found) if found.is_file() => header(&open(path, false)?),
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(Vec::new()),
    }
}

fn header(file: &File) -> io::Result<Vec<u8>> {
    let mut header = vec![0; TOMBSTONE.len()];
    let count = file.read_at(&mut header, 0)?;
    header.truncate(count);
    Ok(header)
}

/// Returns whether a move has begun to [replace](Original::replace) the file at `path`.
pub fn has_tombstone(path: &Path) -> io::Result<bool> {
    Ok(read_header(path)? == TOMBSTONE)
}

/// Derives the first byte of the change counter from the header's second copy of that counter. A
/// connection discards its cache, and so sees the tombstone, only if the counter changes.
fn set_change_counter(file: &File, is_inverted: bool) -> io::Result<()> {
    let mut byte = [0];
    file.read_exact_at(&mut byte, VERSION_VALID_FOR as u64)?;
    let byte = if is_inverted { !byte[0] } else { byte[0] };
    file.write_all_at(&[byte], CHANGE_COUNTER as u64)
}

/// Closing any descriptor of the file drops SQLite's locks, so this must outlive them.
pub struct Original<'a> {
    path: &'a Path,
    /// A read-only descriptor, which doesn't count as a writer.
    file: File,
}

impl<'a> Original<'a> {
    /// Fails if the file is open for writing, or couldn't be [replaced](Self::replace).
    pub fn open(path: &'a Path) -> io::Result<Self> {
        let file = open(path, false)?;
        let original = Self { path, file };
        original.check_writers()?;
        original.open_for_writing()?;
        Ok(original)
    }

    fn check_writers(&self) -> io::Result<()> {
        check_writers(&self.file, Unknown::Reject)
    }

    /// Fails unless the path is the file's only name.
    fn open_for_writing(&self) -> io::Result<File> {
        let file = open(self.path, true)
            .map_err(|error| io::Error::other(format!("failed to open it for writing: {error}")))?;
        let (own, named) = (self.file.metadata()?, file.metadata()?);
        if (own.dev(), own.ino()) != (named.dev(), named.ino()) {
            return Err(io::Error::other("another file has taken its place"));
        }
        if own.nlink() > 1 {
            return Err(io::Error::other(
                "it has another hard link, through which programs would keep using it; delete that \
                 link, or replace it with a copy",
            ));
        }
        Ok(file)
    }

    /// Returns whether SQLite may open the file, which deletes side files that it takes for its
    /// own. An interrupted first transaction can leave a header of zeros, and a journal.
    pub fn may_be_database(&self) -> io::Result<bool> {
        let header = header(&self.file)?;
        if header.is_empty() || header.starts_with(MAGIC) {
            return Ok(true);
        }
        Ok(header.iter().all(|byte| *byte == 0) && has_hot_journal(self.path)?)
    }

    /// Returns a synced copy in `directory`, with the file's owner and mode as far as possible.
    pub fn copy_into(&self, directory: &Path) -> io::Result<NamedTempFile> {
        remove_if_exists(&directory.join(DRAFT))?;
        let mut builder = tempfile::Builder::new();
        let draft = builder.prefix(DRAFT).rand_bytes(0).tempfile_in(directory)?;
        let (mut copy, found) = (draft.as_file(), self.file.metadata()?);
        io::copy(&mut &self.file, &mut copy)?;
        copy.set_times(FileTimes::new().set_modified(found.modified()?))?;
        // Only root can give a file away. The mode must not open the copy to another group.
        let give = |user, group| match fchown(copy, user, group) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(false),
            // The ID isn't mapped in this user namespace.
            Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(false),
            given => given.map(|()| true),
        };
        if give(None, Some(found.gid()))? {
            copy.set_permissions(Permissions::from_mode(found.mode() & 0o777))?;
        }
        give(Some(found.uid()), None)?;
        copy.sync_all()?;
        Ok(draft)
    }

    fn write_tombstone(&self, was_empty: bool) -> io::Result<()> {
        let mut file = self.open_for_writing()?;
        if was_empty {
            // A program that ignores locks may just have committed. SQLite ignores what follows.
            fcntl_setfl(&file, OFlags::APPEND)?;
            return file.write_all(TOMBSTONE);
        }
        file.write_all(TOMBSTONE)?;
        set_change_counter(&file, true)
    }

    /// Returns whether the file has the tombstone, and otherwise equals `copy` or is empty.
    fn is_retired(&self, copy: Option<&File>) -> io::Result<bool> {
        const CHUNK_BYTES: usize = 1 << 16;
        let length = match copy {
            Some(copy) => copy.metadata()?.len(),
            None => TOMBSTONE.len() as u64,
        };
        if header(&self.file)? != TOMBSTONE || self.file.metadata()?.len() != length {
            return Ok(false);
        }
        let Some(copy) = copy else { return Ok(true) };
        for offset in (CHANGE_COUNTER as u64 + 1..length).step_by(CHUNK_BYTES) {
            let rest = usize::try_from(length - offset).unwrap_or(usize::MAX);
            let read = |file: &File| {
                let mut chunk = vec![0; rest.min(CHUNK_BYTES)];
                file.read_exact_at(&mut chunk, offset).map(|()| chunk)
            };
            if read(&self.file)? != read(copy)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Removes the tombstone that a failed or interrupted move has left, if there is one.
    pub fn revive(&self) -> io::Result<()> {
        if self.is_retired(None)? {
            // A transaction from before the tombstone could commit just before the truncation.
            self.check_writers()?;
        }
        let file = self.open_for_writing()?;
        if self.is_retired(None)? {
            file.set_len(0)?;
        } else if header(&file)? == TOMBSTONE {
            set_change_counter(&file, false)?;
            file.write_all_at(MAGIC, 0)?;
        } else {
            return Ok(());
        }
        file.sync_all()
    }

    /// Lets `replace` put another file at the path, unless a program has come to write to the
    /// database during the move. `locked` is the result of [`lock`](crate::lock).
    pub fn replace(
        &self,
        copy: Option<&File>,
        locked: rusqlite::Connection,
        replace: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        // Closing would otherwise delete the WAL, along with the commits of such a program.
        (locked.set_db_config(NO_CHECKPOINT, true)).map_err(io::Error::other)?;
        // Closing looks at the path, and this process must not follow a link there.
        let unlock = || locked.close().map_err(|(_, error)| io::Error::other(error));
        self.retire(copy, unlock, replace)
    }

    /// Deletes the side files of the replaced database, and makes its replacement durable.
    pub fn clean_up(&self) -> io::Result<()> {
        for suffix in SIDE_FILES {
            remove_if_exists(&with_suffix(self.path, suffix))?;
        }
        sync_parent(self.path)
    }

    /// Makes every connection to the locked file fail, and then calls `replace`, which must take
    /// the path from it. In the other order, an interruption would leave a usable file without a
    /// name. Fails, and keeps the data, unless the file equals `copy`, or is empty without one.
    fn retire(
        &self,
        copy: Option<&File>,
        unlock: impl FnOnce() -> io::Result<()>,
        replace: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        self.write_tombstone(copy.is_none())?;
        // A file that has the tombstone and no writer can't change, so the comparison comes last.
        let replaced = unlock().and_then(|()| {
            self.check_writers()?;
            let has_wal = !read_header(&with_suffix(self.path, "-wal"))?.is_empty();
            if has_wal || !self.is_retired(copy)? {
                let why = "it has just been written to; stop the programs that use it";
                return Err(io::Error::other(why));
            }
            replace()
        });
        replaced.map_err(|error| match self.revive() {
            Ok(()) => error,
            Err(cause) => io::Error::other(format!(
                "{error}; it is unusable until the command runs again, because restoring its \
                 header failed: {cause}"
            )),
        })
    }
}

#[cfg(test)]
mod tests {
    use rusqlite::{Connection, ErrorCode, OpenFlags};

    use super::*;
    use std::fs;

    #[test]
    fn every_later_transaction_fails_and_the_copy_has_the_data() {
        let setups = [
            "PRAGMA journal_mode = OFF; SELECT * FROM t",
            "PRAGMA mmap_size = 1000000; SELECT * FROM t",
            "PRAGMA writable_schema = ON; SELECT * FROM t",
            // The connection hasn't read the file yet.
            "",
        ];
        let cases = setups.map(|setup| ("DELETE", setup));
        for (mode, setup) in cases.into_iter().chain([("WAL", "")]) {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("db");
            let create = format!("PRAGMA journal_mode = {mode}; CREATE TABLE t AS SELECT 7 x");
            (Connection::open(&path).unwrap().execute_batch(&create)).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
            let original = Original::open(&path).unwrap();
            let late = Connection::open(&path).unwrap();
            late.execute_batch(setup).unwrap();
            let copy = original.copy_into(directory.path()).unwrap();
            // On a network file system, the move doesn't see this connection.
            original.write_tombstone(false).unwrap();
            fs::remove_file(&path).unwrap();
            for sql in ["INSERT INTO t VALUES (8)", "SELECT * FROM t"] {
                let code = late.execute_batch(sql).unwrap_err().sqlite_error_code();
                assert_eq!(code, Some(ErrorCode::NotADatabase), "{mode}, {setup}");
            }
            assert_eq!(copy.path().metadata().unwrap().mode() & 0o777, 0o640);
            let kept = Connection::open(copy.path()).unwrap();
            assert_eq!(kept.query_one("SELECT x FROM t", [], |it| it.get(0)), Ok(7));
        }
    }

    #[test]
    fn a_file_that_keeps_its_path_stays_intact() {
        for contents in [vec![], [MAGIC, &[7; 4080]].concat()] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("db");
            fs::write(&path, &contents).unwrap();
            let original = Original::open(&path).unwrap();
            let copy = original.copy_into(directory.path()).unwrap();
            let copy = (!contents.is_empty()).then(|| copy.as_file());
            let retired = original.retire(
                copy,
                || Ok(()),
                || {
                    assert!(has_tombstone(&path)?);
                    Err(ErrorKind::ResourceBusy.into())
                },
            );
            assert_eq!(retired.unwrap_err().kind(), ErrorKind::ResourceBusy);
            assert_eq!(fs::read(path).unwrap(), contents);
        }
    }

    #[test]
    fn a_commit_without_locks_stays_whichever_side_of_the_tombstone_it_is_on() {
        #[derive(Clone, Copy, Debug, PartialEq)]
        enum Commit {
            BeforeTombstone,
            AfterTombstone,
            AfterMove,
        }
        let table = "CREATE TABLE t AS SELECT zeroblob(200000) padding, 1 x";
        let writes = [
            ("", "CREATE TABLE t AS SELECT 7 x"),
            (table, "UPDATE t SET x = 7, padding = zeroblob(300000)"),
            (table, "UPDATE t SET x = 7"),
        ];
        for time in [
            Commit::BeforeTombstone,
            Commit::AfterTombstone,
            Commit::AfterMove,
        ] {
            for (setup, write) in writes {
                let directory = tempfile::tempdir().unwrap();
                let (path, flags) = (directory.path().join("db"), OpenFlags::default());
                let open = || Connection::open_with_flags_and_vfs(&path, flags, "unix-none");
                open().unwrap().execute_batch(setup).unwrap();
                let original = Original::open(&path).unwrap();
                let copy = original.copy_into(directory.path()).unwrap();
                let copy = (!setup.is_empty()).then(|| copy.as_file());
                let late = open().unwrap();
                let begin = format!("PRAGMA journal_mode = MEMORY; BEGIN; {write}");
                late.execute_batch(&begin).unwrap();
                let mut late = Some(late);
                let mut reach = |now| match late.take_if(|_| now == time) {
                    Some(late) => late.execute_batch("COMMIT").map_err(io::Error::other),
                    None => Ok(()),
                };
                reach(Commit::BeforeTombstone).unwrap();
                let unlock = || reach(Commit::AfterTombstone);
                let retired = original.retire(copy, unlock, || fs::remove_file(&path));
                assert!(retired.is_err(), "{time:?}, {write}");
                reach(Commit::AfterMove).unwrap();
                let read = "SELECT x || integrity_check FROM t, pragma_integrity_check";
                let read = open().unwrap().query_one(read, [], |it| it.get(0));
                assert_eq!(read, Ok("7ok".to_owned()), "{time:?}, {write}");
            }
        }
    }

    #[test]
    fn a_file_that_is_renamed_or_replaced_during_the_move_stays_intact() {
        let directory = tempfile::tempdir().unwrap();
        let [path, renamed] = ["db", "renamed"].map(|name| directory.path().join(name));
        fs::write(&path, "old").unwrap();
        let original = Original::open(&path).unwrap();
        fs::rename(&path, &renamed).unwrap();
        assert!(original.retire(None, || Ok(()), || Ok(())).is_err());
        fs::write(&path, "new").unwrap();
        assert!(original.retire(None, || Ok(()), || Ok(())).is_err());
        let contents = [renamed, path].map(|file| fs::read_to_string(file).unwrap());
        assert_eq!(contents, ["old", "new"]);
    }
}
