//! `sqlrep backup` and `sqlrep load`, and the shell's `.backup`, `.dump`, `.restore` and `.import`: files of people on one side, a
//! node on the other.
//!
//! Invariant: a file that is written is whole or isn't there; one that is read is one state, whoever writes it meanwhile.

mod import;
mod paced;
mod progress;

pub(crate) use import::import;

use crate::arguments::{BackupArguments, LoadArguments};
use crate::client::{Client, ClientError};
use crate::exit::Exit;
use crate::terminal;
use paced::Paced;
use progress::Progress;
use rusqlite::backup::Backup;
use rusqlite::{Connection, OpenFlags};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::time::Duration;
use tempfile::NamedTempFile;

/// What a SQLite file begins with.
const MAGIC: &[u8] = b"SQLite format 3\0";

/// Pages that are copied at once, and the pause between two such steps, in which other programs may write.
const STEP_PAGES: i32 = 100_000;
const PAUSE: Duration = Duration::from_millis(5);

/// Standard input or output instead of a file.
const STANDARD: &str = "-";

/// Why a file didn't get where it should.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    #[error("{file}: {source}")]
    File { file: String, source: io::Error },
    #[error("{file}: {source}")]
    Sqlite {
        file: String,
        source: rusqlite::Error,
    },
    #[error("{file}: {source}")]
    Table {
        file: String,
        source: sqlrep_script::ScriptError,
    },
    #[error(transparent)]
    Client(#[from] ClientError),
}

fn of_file(path: &Path) -> impl Fn(io::Error) -> FileError {
    let file = path.display().to_string();
    move |source| FileError::File {
        file: file.clone(),
        source,
    }
}

/// Runs `sqlrep backup`.
pub(crate) fn backup(arguments: &BackupArguments) -> Exit {
    let client = match arguments.node.client() {
        Ok(client) => client.unlimited(),
        Err(exit) => return exit,
    };
    ended(save(&client, &arguments.file, arguments.vacuum))
}

/// Runs `sqlrep load`.
pub(crate) fn load(arguments: &LoadArguments) -> Exit {
    let client = match arguments.node.client() {
        Ok(client) => client.unlimited(),
        Err(exit) => return exit,
    };
    ended(restore(&client, &arguments.file))
}

fn ended(done: Result<(), FileError>) -> Exit {
    match done {
        Ok(()) => Exit::Ok,
        Err(error) => {
            terminal::error(error);
            Exit::Failed
        }
    }
}

/// Writes the node's database to a file, as its name says: `.sql` for text, `.gz` for a packed one.
pub(crate) fn save(client: &Client, file: &Path, vacuum: bool) -> Result<(), FileError> {
    let name = file.to_string_lossy().to_ascii_lowercase();
    let plain = name.strip_suffix(".gz").unwrap_or(&name);
    let mut path = "/db/backup?fmt=".to_owned();
    path.push_str(if plain.ends_with(".sql") {
        "sql"
    } else {
        "binary"
    });
    if plain != name {
        path.push_str("&compress");
    }
    if vacuum {
        path.push_str("&vacuum");
    }
    if file == Path::new(STANDARD) {
        return download(client, &path, &mut io::stdout().lock(), file);
    }
    let folder = file.parent().filter(|folder| *folder != Path::new(""));
    let folder = folder.unwrap_or(Path::new("."));
    let new = NamedTempFile::new_in(folder).map_err(of_file(file))?;
    download(client, &path, &mut Paced::new(new.as_file()), file)?;
    new.as_file().sync_all().map_err(of_file(file))?;
    let placed = new.persist(file);
    placed.map_err(|error| of_file(file)(error.error))?;
    sync_names(folder).map_err(of_file(folder))
}

/// Makes the names in a folder durable. Windows opens no folder as a file, and one that may only be written to can't be opened.
fn sync_names(folder: &Path) -> io::Result<()> {
    match File::open(folder) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        opened => opened?.sync_all(),
    }
}

/// Copies an answer, and its end says that it is whole.
pub(crate) fn download(
    client: &Client,
    path: &str,
    to: &mut impl Write,
    file: &Path,
) -> Result<(), FileError> {
    let (bytes, mut from) = client.download(path)?;
    let mut progress = Progress::of("received", bytes);
    let mut piece = vec![0; 256 << 10];
    loop {
        let broken =
            |error: io::Error| ClientError::Malformed(format!("the backup broke off: {error}"));
        match from.read(&mut piece).map_err(broken)? {
            0 => return Ok(()),
            read => {
                to.write_all(&piece[..read]).map_err(of_file(file))?;
                progress.add(read);
            }
        }
    }
}

/// Has the node load a SQLite file or SQL text.
pub(crate) fn restore(client: &Client, file: &Path) -> Result<(), FileError> {
    if file == Path::new(STANDARD) {
        return Ok(client.upload("/db/load", &mut io::stdin().lock())?);
    }
    let local = opened(file)?;
    send(client, &local.file, file)
}

fn send(client: &Client, from: &File, file: &Path) -> Result<(), FileError> {
    let bytes = from.metadata().map_err(of_file(file))?.len();
    let mut from = Counted {
        progress: Progress::of("sent", Some(bytes)),
        from,
    };
    Ok(client.upload("/db/load", &mut from)?)
}

struct Counted<'a> {
    from: &'a File,
    progress: Progress,
}

impl Read for Counted<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.from.read(into)?;
        self.progress.add(read);
        Ok(read)
    }
}

/// A file to be sent.
pub(crate) struct Local {
    pub(crate) file: File,
    /// Keeps programs from writing to a SQLite file while it is read.
    _lock: Option<Connection>,
}

/// A file as it is; a SQLite file as SQLite shows it, what is in its write-ahead log too.
pub(crate) fn opened(file: &Path) -> Result<Local, FileError> {
    let mut from = File::open(file).map_err(of_file(file))?;
    let mut begin = Vec::new();
    let read = Read::by_ref(&mut from)
        .take(MAGIC.len() as u64)
        .read_to_end(&mut begin);
    read.and_then(|_| from.seek(SeekFrom::Start(0)))
        .map_err(of_file(file))?;
    if begin != MAGIC {
        let _lock = None;
        return Ok(Local { file: from, _lock });
    }
    let of_sqlite = |source| FileError::Sqlite {
        file: file.display().to_string(),
        source,
    };
    if let Some(lock) = locked(file).map_err(of_sqlite)? {
        let _lock = Some(lock);
        return Ok(Local { file: from, _lock });
    }
    let copy = NamedTempFile::new().map_err(of_file(file))?;
    copied(file, copy.path()).map_err(of_sqlite)?;
    // It is gone with its last handle.
    let file = copy.reopen().map_err(of_file(file))?;
    let _lock = None;
    Ok(Local { file, _lock })
}

/// Returns whether `file` is the database in a data directory of rqlited.
pub(crate) fn is_rqlite_database(file: &Path) -> bool {
    file.ends_with("db.sqlite") && file.with_file_name("raft.db").exists()
}

fn open_read_only(file: &Path) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY;
    if !is_rqlite_database(file) || !file.with_file_name("db.sqlite-shm").exists() {
        return Connection::open_with_flags(file, flags);
    }
    // Even a reader rebuilds the WAL index. With `readonly_shm` it does so in memory, so that
    // rqlite's directory stays exactly as it was.
    let escape = |byte: &u8| format!("%{byte:02X}");
    let path: String = file
        .as_os_str()
        .as_encoded_bytes()
        .iter()
        .map(escape)
        .collect();
    let uri = format!("file:{path}?readonly_shm=1");
    Connection::open_with_flags(uri, flags | OpenFlags::SQLITE_OPEN_URI)
}

/// A lock under which nobody changes the file; none if a part of the database may be beside it.
fn locked(file: &Path) -> rusqlite::Result<Option<Connection>> {
    let sqlite = open_read_only(file)?;
    sqlite.execute_batch("BEGIN")?;
    sqlite.query_row("SELECT count(*) FROM sqlite_schema", [], |_| Ok(()))?;
    let journal = sqlite.pragma_query_value(None, "journal_mode", |row| row.get::<_, String>(0));
    Ok((journal? != "wal").then_some(sqlite))
}

fn copied(from: &Path, to: &Path) -> rusqlite::Result<()> {
    let from = open_read_only(from)?;
    let mut to = Connection::open(to)?;
    Backup::new(&from, &mut to)?.run_to_completion(STEP_PAGES, PAUSE, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rqlites_database_is_read_with_its_wal_and_left_unchanged() {
        let (live, killed) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let sqlite = Connection::open(live.path().join("db.sqlite")).unwrap();
        let sql = "PRAGMA journal_mode=WAL; CREATE TABLE t (x); INSERT INTO t VALUES (7)";
        sqlite.execute_batch(sql).unwrap();
        let names = ["db.sqlite", "db.sqlite-wal", "db.sqlite-shm"];
        let contents =
            |directory: &Path| names.map(|name| std::fs::read(directory.join(name)).unwrap());
        let before = contents(live.path());
        for (name, bytes) in names.iter().zip(&before) {
            std::fs::write(killed.path().join(name), bytes).unwrap();
        }
        std::fs::write(killed.path().join("raft.db"), "").unwrap();

        let mut local = opened(&killed.path().join("db.sqlite")).unwrap();
        let mut copy = NamedTempFile::new_in(live.path()).unwrap();
        io::copy(&mut local.file, &mut copy).unwrap();
        let copy = Connection::open(copy.path()).unwrap();
        assert_eq!(
            copy.query_row("SELECT x FROM t", [], |row| row.get(0)),
            Ok(7)
        );
        assert!(contents(killed.path()) == before, "rqlite's files changed");
    }
}
