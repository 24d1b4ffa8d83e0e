//! Checks the file of `--html` before a benchmark starts, because the report is written last.

use super::arguments::Benchmark;
use super::failure::Failure;
use sqlrep_user_file::is_database;
use sqlrep_user_file::paths::{SIDE_FILES, locate, with_suffix};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Maximum length of a chain of symbolic links, as on Linux.
const LINKS_MAX: usize = 40;

/// Fails if the report would destroy the user's data, or can't be written.
pub(super) fn check(benchmark: &Benchmark) -> Result<(), Failure> {
    let mut inputs = Vec::new();
    let html = match benchmark {
        Benchmark::Compare(arguments) => {
            inputs.extend(arguments.script.iter().map(|file| file.as_ref().to_owned()));
            if let Some(database) = arguments.database.as_deref().map(resolve) {
                inputs.extend(SIDE_FILES.map(|suffix| with_suffix(&database, suffix)));
                inputs.push(database);
            }
            &arguments.html
        }
        Benchmark::Modes(arguments) => &arguments.html,
        Benchmark::Growth(arguments) => &arguments.html,
        _ => return Ok(()),
    };
    let Some(file) = html.file.clone() else {
        return Ok(());
    };
    let what = match inputs.iter().find(|input| is_same_file(input, &file)) {
        Some(input) => format!("the input {}", input.display()),
        None => match holds_database(&file) {
            Ok(true) => "a SQLite database".to_owned(),
            other => {
                let writable = other.and_then(|_| check_writable(&file));
                return writable.map_err(|source| Failure::Report { file, source });
            }
        },
    };
    Err(Failure::Overwrite { file, what })
}

/// Follows symbolic links. Unlike `canonicalize`, this works if the target doesn't exist yet.
fn follow_links(path: &Path) -> PathBuf {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let Ok(target) = path.read_link() else { break };
        path.set_file_name(target);
    }
    path
}

/// Returns the canonical form of a path. An invalid path is reported when it is opened.
fn resolve(path: &Path) -> PathBuf {
    let path = follow_links(path);
    locate(&path).unwrap_or(path)
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    match (one.metadata(), other.metadata()) {
        // A terminal can be both an input and the output.
        (Ok(one), Ok(other)) => {
            one.is_file() && (one.dev(), one.ino()) == (other.dev(), other.ino())
        }
        _ => resolve(one) == resolve(other),
    }
}

fn holds_database(file: &Path) -> io::Result<bool> {
    if !file.is_file() {
        return Ok(false);
    }
    match File::open(file) {
        // A redirected standard output may be write-only.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(false),
        opened => is_database(&mut opened?),
    }
}

/// Leaves an earlier report as it is, because the benchmark may fail without writing a new one.
fn check_writable(file: &Path) -> io::Result<()> {
    match file.metadata() {
        Ok(found) if found.is_file() || found.is_dir() => {
            File::options().write(true).open(file).map(drop)
        }
        // Opening and closing a named pipe would end its reader.
        Ok(_) => Ok(()),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let target = follow_links(file);
            File::create_new(&target)?;
            fs::remove_file(target)
        }
        Err(error) => Err(error),
    }
}
