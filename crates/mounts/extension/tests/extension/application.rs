//! Applications that use the extension, behind one interface. The end-to-end tests include this
//! file too.

use std::cell::RefCell;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use rusqlite::backup::Backup;
use rusqlite::types::ValueRef;
use tempfile::TempDir;

/// The rows, as in `1|a;2|b`, or SQLite's extended error code.
pub(crate) type Rows = Result<String, i32>;

/// A temporary copy of the shared library.
pub(crate) struct Library(TempDir);

impl Library {
    pub(crate) fn new() -> Self {
        let library = Self(tempfile::tempdir().unwrap());
        std::fs::write(library.path(), sqlrep_extension::LIBRARY).unwrap();
        library
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.0.path().join("libsqlrep.so")
    }

    /// Returns a command that runs `program` with the library preloaded.
    pub(crate) fn preloaded(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.env("LD_PRELOAD", self.path());
        command
    }
}

pub(crate) enum Application {
    /// This process, with the SQLite that sqlrep bundles.
    Bundled,
    /// A Python process, with the system's SQLite and the preloaded library.
    Python(RefCell<Python>),
}

/// A request is a line of fields separated by tabs. Its response is `ok TEXT` or `error CODE`.
pub(crate) struct Python {
    process: Child,
    output: BufReader<ChildStdout>,
    _library: Library,
}

impl Python {
    fn call(&mut self, request: &str) -> Rows {
        writeln!(self.process.stdin.as_mut().unwrap(), "{request}").unwrap();
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        match line.trim_end_matches('\n').split_once(' ') {
            Some(("ok", text)) => Ok(text.replace('\t', "\n")),
            Some(("error", code)) => Err(code.parse().unwrap()),
            _ => panic!("Python responded to {request:?} with {line:?}"),
        }
    }
}

impl Drop for Python {
    fn drop(&mut self) {
        // This closes Python's input, which ends it.
        self.process.wait().unwrap();
    }
}

fn code(error: rusqlite::Error) -> i32 {
    match error {
        rusqlite::Error::SqliteFailure(error, _) | rusqlite::Error::SqlInputError { error, .. } => {
            error.extended_code.get()
        }
        other => panic!("{other}"),
    }
}

impl Application {
    pub(crate) fn python() -> Self {
        Self::python_with(Library::new())
    }

    pub(crate) fn python_with(library: Library) -> Self {
        let mut command = library.preloaded("python3");
        command.args(["-c", include_str!("application.py")]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().unwrap();
        Self::Python(RefCell::new(Python {
            output: BufReader::new(process.stdout.take().unwrap()),
            process,
            _library: library,
        }))
    }

    /// Opens a path or a `file:` URI, with a busy timeout of 5 seconds.
    pub(crate) fn try_open(&self, path: impl AsRef<Path>) -> Result<Connection<'_>, i32> {
        match self {
            Self::Bundled => {
                sqlrep_extension::register().unwrap();
                let connection = rusqlite::Connection::open(path);
                connection.map(Connection::Bundled).map_err(code)
            }
            Self::Python(python) => {
                let request = format!("open\t{}", path.as_ref().display());
                let id = python.borrow_mut().call(&request)?;
                Ok(Connection::Python(python, id))
            }
        }
    }

    #[track_caller]
    pub(crate) fn open(&self, path: impl AsRef<Path>) -> Connection<'_> {
        self.try_open(path).unwrap()
    }
}

pub(crate) enum Connection<'a> {
    Bundled(rusqlite::Connection),
    Python(&'a RefCell<Python>, String),
}

impl Connection<'_> {
    /// Runs one statement.
    pub(crate) fn try_run(&self, sql: &str) -> Rows {
        self.query(sql).map(|(_, rows)| rows)
    }

    /// Runs one statement, and returns the names of its columns before the rows.
    pub(crate) fn describe(&self, sql: &str) -> Rows {
        self.query(sql)
            .map(|(names, rows)| format!("{names}: {rows}"))
    }

    fn query(&self, sql: &str) -> Result<(String, String), i32> {
        let connection = match self {
            Self::Bundled(connection) => connection,
            Self::Python(python, id) => {
                let text = python.borrow_mut().call(&format!("sql\t{id}\t{sql}"))?;
                let (names, rows) = text.split_once('\0').unwrap();
                return Ok((names.into(), rows.into()));
            }
        };
        let mut statement = connection.prepare_cached(sql).map_err(code)?;
        let rows = statement.query_map([], |row| {
            let values = (0..).map_while(|index| row.get_ref(index).ok());
            let values = values.map(|value| match value {
                ValueRef::Integer(number) => number.to_string(),
                ValueRef::Text(text) => String::from_utf8_lossy(text).into_owned(),
                ValueRef::Null => "None".into(),
                other => panic!("unsupported value {other:?}"),
            });
            Ok(values.collect::<Vec<_>>().join("|"))
        });
        let rows: Result<Vec<_>, _> = rows.and_then(Iterator::collect);
        Ok((
            statement.column_names().collect::<Vec<_>>().join("|"),
            rows.map_err(code)?.join(";"),
        ))
    }

    /// Runs statements that are separated by `; `, and returns the rows of the last one.
    #[track_caller]
    pub(crate) fn run(&self, statements: &str) -> String {
        let mut rows = String::new();
        for sql in statements.split("; ") {
            match self.try_run(sql) {
                Ok(result) => rows = result,
                Err(code) => panic!("{sql}: error {code}\n{}", self.status()),
            }
        }
        rows
    }

    pub(crate) fn status(&self) -> String {
        self.try_run("PRAGMA sqlrep_status").unwrap_or_default()
    }

    /// Replaces the database of `destination` through the backup API.
    pub(crate) fn back_up_to(&self, destination: &mut Self) -> Result<(), i32> {
        match (self, destination) {
            (Self::Bundled(source), Self::Bundled(destination)) => Backup::new(source, destination)
                .and_then(|backup| backup.run_to_completion(50, Duration::ZERO, None))
                .map_err(code),
            (Self::Python(python, source), Self::Python(_, destination)) => {
                let request = format!("backup\t{source}\t{destination}");
                python.borrow_mut().call(&request).map(drop)
            }
            _ => panic!("the connections belong to different applications"),
        }
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        if let (Self::Python(python, id), false) = (&self, std::thread::panicking()) {
            python.borrow_mut().call(&format!("close\t{id}")).unwrap();
        }
    }
}
