//! A database without Raft: SQLite on a page store in a directory, made durable by a checkpoint
//! after each transaction.
//!
//! ```text
//! cargo run --example standalone_store -- DIRECTORY
//! ```
//!
//! The example starts itself as a child process, which writes some rows and aborts in the middle of
//! a transaction. The parent then recovers the database and prints it. The acknowledged writes are
//! present, and the unfinished transaction is not.
#![allow(clippy::print_stdout, reason = "the example prints its progress")]

use sqlrep_disk::{Disk, RealDisk};
use sqlrep_env::Env;
use sqlrep_store::{Finish, Metadata, Options, PageSize, Position, Progress, Store};
use sqlrep_vfs::{Connection, Kind};
use std::error::Error;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::Arc;

type ExampleResult<T> = Result<T, Box<dyn Error>>;

/// A store and its write connection.
pub(crate) struct Database {
    store: Arc<Store>,
    writer: Connection,
}

impl Database {
    /// Opens or creates the database on `disk`, recovering from a crash if necessary.
    pub(crate) fn open(disk: Arc<dyn Disk>, env: &Env) -> ExampleResult<Self> {
        let store = Store::open(Options {
            page_size: Some(PageSize::DEFAULT),
            ..Options::new(disk)
        })?;
        let kind = Kind::Writer {
            normalize_version: false,
        };
        let writer = Connection::open(&store, env, kind)?;
        Ok(Self { store, writer })
    }

    /// Runs SQL as one transaction, which is durable when this function returns.
    pub(crate) fn run(&self, sql: &str) -> ExampleResult<()> {
        self.writer
            .sqlite()
            .execute_batch(&format!("BEGIN; {sql}; COMMIT"))?;
        self.finish()?;
        self.checkpoint()
    }

    /// Finishes the transaction as a log entry. With Raft, the position would be that of the entry
    /// in the log.
    fn finish(&self) -> ExampleResult<()> {
        let last = self.store.committed().position;
        let finish = Finish {
            position: Position {
                term: 1,
                index: last.map_or(0, |last| last.index + 1),
            },
            version: self.store.newest().0,
            side: Metadata::default(),
            anchor: true,
        };
        self.store.finish(finish)?;
        Ok(())
    }

    /// Writes all finished entries to the base file.
    fn checkpoint(&self) -> ExampleResult<()> {
        let newest = self.store.committed().position;
        let Some(mut checkpoint) = self.store.begin_checkpoint(newest) else {
            return Ok(());
        };
        while !matches!(checkpoint.step()?, Progress::Done(_)) {}
        Ok(())
    }

    /// Begins a transaction and leaves it uncommitted.
    pub(crate) fn begin_without_commit(&self) -> ExampleResult<()> {
        let sql = "BEGIN; INSERT INTO note(text) VALUES ('never acknowledged')";
        Ok(self.writer.sqlite().execute_batch(sql)?)
    }

    /// Returns all notes in order.
    pub(crate) fn notes(&self) -> ExampleResult<Vec<String>> {
        let mut statement = self
            .writer
            .sqlite()
            .prepare("SELECT text FROM note ORDER BY id")?;
        let notes = statement.query_map([], |row| row.get(0))?;
        Ok(notes.collect::<Result<_, _>>()?)
    }
}

/// Writes five notes, and calls `acknowledged` for each once it is durable.
pub(crate) fn write(database: &Database, mut acknowledged: impl FnMut(u32)) -> ExampleResult<()> {
    database.run("CREATE TABLE IF NOT EXISTS note(id INTEGER PRIMARY KEY, text)")?;
    for number in 1..=5 {
        database.run(&format!("INSERT INTO note(text) VALUES ('note {number}')"))?;
        acknowledged(number);
    }
    Ok(())
}

/// The child process: writes the notes, then aborts in the middle of a transaction.
fn write_and_abort(directory: &Path) -> ExampleResult<()> {
    let database = Database::open(Arc::new(RealDisk::open(directory)?), &Env::real())?;
    write(&database, |number| {
        println!("child: note {number} is durable")
    })?;
    database.begin_without_commit()?;
    println!("child: aborting in the middle of a transaction");
    std::process::abort();
}

/// The parent process: runs the child, then recovers the database.
fn recover(directory: &Path) -> ExampleResult<()> {
    let program = std::env::current_exe()?;
    let status = Command::new(program).arg("--die").arg(directory).status()?;
    println!("parent: the child exited with {status}");
    let database = Database::open(Arc::new(RealDisk::open(directory)?), &Env::real())?;
    for note in database.notes()? {
        println!("parent: recovered {note:?}");
    }
    Ok(())
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let done = match arguments[..] {
        ["--die", directory] => write_and_abort(Path::new(directory)),
        [directory] => recover(Path::new(directory)),
        _ => Err("usage: standalone_store DIRECTORY".into()),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            println!("{error}");
            ExitCode::FAILURE
        }
    }
}
