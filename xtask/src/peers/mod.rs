//! `cargo xtask peers`: compares sqlrep with dqlite, hiqlite and plain SQLite on this machine, and
//! then with PostgreSQL, over the network and through a mount.
//!
//! ```text
//!   build ─► start three nodes of each system ─► rounds ─► Markdown table of medians and ranges
//! ```
//!
//! In each round, every workload runs for one time slice on each system in turn. All systems sync a
//! write before they acknowledge it. dqlite and PostgreSQL come from Debian's packages, and hiqlite
//! from crates.io. The load generators are in `xtask/peers`.

mod helper;
mod mount;
mod pgbench;
mod postgres;
mod subjects;
mod table;

use crate::cargo::cargo;
use crate::features::PRODUCT;
use crate::task::{TaskResult, exit_code, run_command, target_dir, temporary_directory};
use crate::tree::Tree;
use pgbench::{CONFIGURATIONS, Configuration};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use subjects::Subject;

/// The workloads: a title, the command for the load generator, and whether a single-client system
/// can run it too.
const WORKLOADS: [(&str, &str, bool); 6] = [
    ("INSERT, 1 client", "insert 1", true),
    ("INSERT, 16 clients", "insert 16", false),
    ("INSERT, 64 clients", "insert 64", false),
    ("UPDATE, 64 clients", "update 64", true),
    ("transactions of 100 rows, 4 clients", "transaction 4", true),
    ("point SELECT, 16 clients", "select 16", true),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    /// With dqlite, hiqlite and plain SQLite.
    Dqlite,
    Postgres,
    /// An application on a mount with PostgreSQL.
    Mount,
}

/// The command-line options.
struct Options {
    /// The `sqlrep` binary to measure. If `None`, the `dist` profile is built.
    program: Option<PathBuf>,
    rounds: usize,
    slice_ms: u64,
    only: Option<Comparison>,
    /// pgbench's scale: the number of branches, each with 100,000 accounts.
    scale: u32,
    /// The configurations of sqlrep that are compared with PostgreSQL.
    modes: Vec<Configuration>,
    mount_reads: String,
    /// The round-trip time between the zones in the comparison of mounts.
    delay: Duration,
    /// The file for the data of that comparison's chart.
    json: Option<PathBuf>,
}

impl Options {
    fn read(words: &[&str]) -> TaskResult<Self> {
        let mut options = Self {
            program: None,
            rounds: 5,
            slice_ms: 1000,
            only: None,
            scale: 10,
            modes: CONFIGURATIONS.to_vec(),
            mount_reads: "lease".to_owned(),
            delay: Duration::from_millis(2),
            json: None,
        };
        for pair in words.chunks(2) {
            let wrong = |problem| format!("{}: {problem}", pair.join(" "));
            match *pair {
                ["--program", path] => options.program = Some(PathBuf::from(path)),
                ["--rounds", number] => {
                    options.rounds = number.parse().map_err(|error| wrong(format!("{error}")))?;
                }
                ["--slice-ms", number] => {
                    options.slice_ms = number.parse().map_err(|error| wrong(format!("{error}")))?;
                }
                ["--only", "dqlite"] => options.only = Some(Comparison::Dqlite),
                ["--only", "postgres"] => options.only = Some(Comparison::Postgres),
                ["--only", "mount"] => options.only = Some(Comparison::Mount),
                ["--mount-reads", level] => level.clone_into(&mut options.mount_reads),
                ["--delay-ms", number] => {
                    let ms = number.parse().map_err(|error| wrong(format!("{error}")))?;
                    options.delay = Duration::from_millis(ms);
                }
                ["--json", path] => options.json = Some(PathBuf::from(path)),
                ["--scale", number] => {
                    options.scale = number.parse().map_err(|error| wrong(format!("{error}")))?;
                }
                ["--modes", names] => {
                    let is_named =
                        |known: &&Configuration| names.split(',').any(|name| name == known.0);
                    options.modes = CONFIGURATIONS.iter().filter(is_named).copied().collect();
                    if options.modes.len() != names.split(',').count() {
                        let known = CONFIGURATIONS.map(|(name, ..)| name).join(",");
                        return Err(wrong(format!("expected some of {known}")));
                    }
                }
                _ => {
                    let known = "expected --program PATH, --rounds N, --slice-ms N, \
                                 --only dqlite|postgres|mount, --scale N, --modes LIST, \
                                 --mount-reads LEVEL, --delay-ms N or --json FILE";
                    return Err(wrong(known.to_owned()));
                }
            }
        }
        match options.rounds == 0 || options.slice_ms == 0 || options.scale == 0 {
            true => Err("--rounds, --slice-ms and --scale must be at least 1".to_owned()),
            false => Ok(options),
        }
    }
}

pub(crate) fn run(tree: &Tree, words: &[&str]) -> ExitCode {
    exit_code(
        "peers",
        Options::read(words).and_then(|options| measure(tree, &options)),
    )
}

fn measure(tree: &Tree, options: &Options) -> TaskResult<()> {
    let program = match &options.program {
        Some(program) => program.clone(),
        None => {
            let mut build = cargo(&tree.root);
            build.args(["build", "--quiet", "--profile=dist", "--locked"]);
            run_command("cargo build", build.arg(PRODUCT))?;
            target_dir(&tree.root)?.join("dist/sqlrep")
        }
    };
    let is_selected = |comparison| options.only.is_none_or(|only| only == comparison);
    if is_selected(Comparison::Dqlite) {
        measure_with_dqlite(tree, &program, options)?;
    }
    if is_selected(Comparison::Postgres) {
        pgbench::measure(tree, &program, options)?;
    }
    if is_selected(Comparison::Mount) {
        mount::measure(tree, &program, options)?;
    }
    Ok(())
}

fn measure_with_dqlite(tree: &Tree, program: &Path, options: &Options) -> TaskResult<()> {
    let directory = temporary_directory()?;
    let programs = subjects::Programs::build(tree, program, directory.path())?;
    let mut raw = programs.raw(directory.path())?;
    let mut subjects = programs.start(directory.path())?;
    let mut rates = table::Rates::new(WORKLOADS.len(), subjects.len());
    for round in 0..options.rounds {
        eprintln!("round {} of {}", round + 1, options.rounds);
        for (row, (_, words, alone)) in WORKLOADS.iter().enumerate() {
            let words = format!("{words} {}", options.slice_ms);
            rates.raw.push(raw.request(&words)?.per_second());
            // Rotate the order, so that no system always runs after the same other system.
            for at in 0..subjects.len() {
                let column = (at + round + row) % subjects.len();
                let subject = &mut subjects[column];
                if *alone || !subject.is_alone() {
                    rates.add(row, column, subject.slice(&words)?);
                }
            }
        }
    }
    let titles = WORKLOADS.map(|(title, ..)| title);
    println!("{}", rates.markdown(&titles, &subjects)?);
    raw.stop()?;
    subjects.into_iter().try_for_each(Subject::stop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_options_are_named_in_the_error() {
        let options = Options::read(&["--rounds", "3", "--program", "a/b"]).unwrap();
        assert_eq!((options.rounds, options.program), (3, Some("a/b".into())));
        for words in [
            &["--round", "3"][..],
            &["--rounds"],
            &["--rounds", "x"],
            &["--only", "x"],
            &["--delay-ms", "2ms"],
            &["--modes", "page,x"],
        ] {
            let problem = Options::read(words).err().unwrap();
            assert!(problem.starts_with(&words.join(" ")), "{problem}");
        }
        for none in ["--rounds", "--slice-ms", "--scale"] {
            assert!(Options::read(&[none, "0"]).is_err());
        }
    }
}
