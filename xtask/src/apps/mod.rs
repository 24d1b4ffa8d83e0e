//! `cargo xtask apps`: tests applications that open the replicated database through `libsqlrep`.
//!
//! ```text
//!   build sqlrep ─► lint tests/apps ─► seven clients on one counter ─► SpatiaLite on the nodes
//!                ─► Django during a failover
//! ```
//!
//! `--django-suite` runs Django's own tests instead, and `--measure` measures a Django page. The
//! packages are installed in a temporary directory. `--packages` tests published bindings and
//! applications instead, also through `sqlrep mount`.
//!
//! Of the parts of `--packages`, `bank` runs several builds of SQLite through FUSE while nodes and
//! daemons are killed, and `differential` compares the same builds with a plain database.

mod copies;
mod django;
mod django_suite;
mod languages;
mod lint;
mod packages;
mod spatialite;

use crate::clients::nodes::Nodes;
use crate::task::{
    TaskResult, build_sqlrep, exit_code, given_or_built, output_of, temporary_directory,
};
use crate::tree::Tree;
use sqlrep_launcher::clean_command;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;
use tempfile::TempDir;

const USAGE: &str = "usage: cargo xtask apps \
    [--django-suite | --measure BINARY | --packages [--program BINARY] [PART...]]";

/// The file name of the database in a new Django project.
const DATABASE: &str = "db.sqlite3";

/// What all tests of one run share.
struct Setup {
    root: PathBuf,
    /// The `sqlrep` binary.
    program: PathBuf,
    directory: TempDir,
}

/// Runs the tests or the measurement that `words` select.
pub(crate) fn run(tree: &Tree, words: &[&str]) -> ExitCode {
    let setup = |program| Setup::new(&tree.root, program);
    let result = match *words {
        [] => setup(None).and_then(|setup| test_applications(&setup)),
        ["--django-suite"] => setup(None).and_then(|setup| django_suite::compare(&setup)),
        ["--measure", program] => setup(Some(program)).and_then(|setup| django::measure(&setup)),
        ["--packages", "--program", program, ref parts @ ..] => {
            setup(Some(program)).and_then(|setup| packages::test(&setup, parts))
        }
        ["--packages", ref parts @ ..] => {
            setup(None).and_then(|setup| packages::test(&setup, parts))
        }
        _ => Err(USAGE.to_owned()),
    };
    exit_code("apps", result.inspect(|()| println!("apps: ok")))
}

fn test_applications(setup: &Setup) -> TaskResult<()> {
    lint::check(setup)?;
    languages::test(setup)?;
    spatialite::test(setup)?;
    django::test_failover(setup)
}

impl Setup {
    fn new(root: &Path, program: Option<&str>) -> TaskResult<Self> {
        let program = given_or_built(program, || build_sqlrep(root));
        Ok(Self {
            root: root.to_owned(),
            program: program?,
            directory: temporary_directory()?,
        })
    }

    fn scripts_dir(&self) -> PathBuf {
        self.root.join("tests/apps")
    }

    /// Creates a directory for the files of one test.
    fn create_directory(&self, name: &str) -> TaskResult<PathBuf> {
        let path = self.directory.path().join(name);
        std::fs::create_dir_all(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(path)
    }

    /// Returns `command` prefixed with `sqlrep run --`.
    fn with_library(&self, command: &Command) -> Command {
        let mut run = clean_command(&self.program);
        run.args(["run", "--"]).arg(command.get_program());
        run.args(command.get_args());
        let variables = command.get_envs();
        run.envs(variables.filter_map(|(name, value)| Some((name, value?))));
        if let Some(directory) = command.get_current_dir() {
            run.current_dir(directory);
        }
        // The library is extracted below this directory instead of the user's cache.
        run.env("XDG_CACHE_HOME", self.directory.path().join("cache"));
        run
    }

    /// Runs SQL in the `sqlite3` shell, and returns its output.
    fn query(&self, database: &Path, sql: &str) -> TaskResult<String> {
        let mut shell = Command::new("sqlite3");
        shell.args([database.as_os_str(), OsStr::new(sql)]);
        let output = output_of("sqlite3", &mut self.with_library(&shell))?;
        Ok(output.trim_end().to_owned())
    }
}

/// Three nodes, each with the directory of an application in which its database is mounted.
struct Machines {
    nodes: Nodes,
    directories: Vec<PathBuf>,
}

impl Machines {
    /// Creates the directories of the three applications.
    fn create_directories(setup: &Setup, test: &str) -> TaskResult<Vec<PathBuf>> {
        let create = |index| setup.create_directory(&format!("{test}/app-{index}"));
        (0..3).map(create).collect()
    }

    /// Starts the nodes with the additional flags that `flags` returns for each node's index.
    fn start(setup: &Setup, test: &str, flags: &dyn Fn(usize) -> Vec<String>) -> TaskResult<Self> {
        Self::start_apart(setup, test, flags, Duration::ZERO)
    }

    /// Like [`start`](Self::start), with a round-trip time between the nodes.
    fn start_apart(
        setup: &Setup,
        test: &str,
        flags: &dyn Fn(usize) -> Vec<String>,
        round_trip: Duration,
    ) -> TaskResult<Self> {
        let directories = Self::create_directories(setup, test)?;
        let all_flags = |index: usize| {
            let mount = format!("--mount={}", directories[index].join(DATABASE).display());
            let mut all = [vec![mount], flags(index)].concat();
            if !all.iter().any(|flag| flag.starts_with("--mount-reads")) {
                all.push("--mount-reads=lease".to_owned());
            }
            all
        };
        let data_dir = setup.create_directory(test)?;
        let nodes = Nodes::start_apart(&setup.program, "page", &data_dir, &all_flags, round_trip)?;
        Ok(Self { nodes, directories })
    }

    fn database(&self, index: usize) -> PathBuf {
        self.directories[index].join(DATABASE)
    }

    /// Runs a query on every node, and returns the output, which must be the same on all of them.
    /// Also checks that the nodes' databases are valid and have the same content.
    fn query_all(&self, setup: &Setup, sql: &str) -> TaskResult<String> {
        let mut results = Vec::new();
        for index in 0..self.directories.len() {
            let query = |sql| setup.query(&self.database(index), sql);
            expect("integrity_check", &query("PRAGMA integrity_check")?, "ok")?;
            results.push((query(sql)?, query(".sha3sum --schema")?));
        }
        results.dedup();
        match <[_; 1]>::try_from(results) {
            Ok([(output, _hash)]) => Ok(output),
            Err(results) => Err(format!("the nodes' databases differ: {results:?}")),
        }
    }
}

fn expect(what: &str, found: &str, expected: &str) -> TaskResult<()> {
    match found == expected {
        true => Ok(()),
        false => Err(format!("{what}: expected {expected:?}, found {found:?}")),
    }
}
