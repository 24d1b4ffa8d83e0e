//! `cargo xtask full`: runs all suites or the named ones, and prints a table of the results.
//!
//! Each suite that passes leaves a file with its duration in `target/full`, for `--resume`.

use super::{SUITES, Suite};
use crate::cargo::without_package_variables;
use crate::task::{TaskResult, exit_code, run_command, target_dir};
use crate::tree::Tree;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::ExitCode;
use std::{fmt, fs};

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Passed,
    PassedEarlier,
    Failed,
    /// The machine lacks this requirement.
    Unavailable(&'static str),
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Passed => write!(f, "passed"),
            Self::PassedEarlier => write!(f, "passed in an earlier run"),
            Self::Failed => write!(f, "FAILED"),
            Self::Unavailable(what) => write!(f, "NOT RUN: needs {what}"),
        }
    }
}

pub(crate) fn run(tree: &Tree, words: &[&str]) -> ExitCode {
    if words == ["--list"] {
        for suite in SUITES {
            println!("{:13} {}", suite.name, suite.command);
        }
        return ExitCode::SUCCESS;
    }
    let result = target_dir(&tree.root)
        .and_then(|target| run_suites(SUITES, words, &tree.root, &target.join("full")));
    exit_code("full", result)
}

fn run_suites(all: &[Suite], words: &[&str], root: &Path, records: &Path) -> TaskResult<()> {
    let (resume, names): (Vec<&str>, Vec<&str>) =
        words.iter().partition(|word| **word == "--resume");
    if let Some(name) = names
        .iter()
        .find(|name| all.iter().all(|suite| suite.name != **name))
    {
        return Err(format!(
            "unknown suite {name:?}; see cargo xtask full --list"
        ));
    }
    let suites = all
        .iter()
        .filter(|suite| names.is_empty() || names.contains(&suite.name));
    let describe = |error| format!("failed to update {}: {error}", records.display());
    fs::create_dir_all(records).map_err(describe)?;
    // Forget all of them first, so that an interrupted run resumes without older results.
    for suite in suites.clone().filter(|_| resume.is_empty()) {
        match fs::remove_file(records.join(suite.name)) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(describe(error)),
            _ => {}
        }
    }
    let (mut table, mut failed) = (Vec::new(), Vec::new());
    for suite in suites {
        let (outcome, time) =
            run_suite(suite, root, &records.join(suite.name)).map_err(describe)?;
        table.push(format!("{:13} {time:>7}  {outcome}", suite.name));
        let is_missed = matches!(outcome, Outcome::Unavailable(_)) && !names.is_empty();
        if outcome == Outcome::Failed || is_missed {
            failed.push(suite.name);
        }
    }
    println!("\nsuite           min:s  result\n{}", table.join("\n"));
    match failed[..] {
        [] => Ok(()),
        _ => Err(failed.join(" ")),
    }
}

/// Runs a suite unless the file `record` exists. Returns the outcome and the duration.
fn run_suite(suite: &Suite, root: &Path, record: &Path) -> io::Result<(Outcome, String)> {
    if record.exists() {
        return Ok((Outcome::PassedEarlier, fs::read_to_string(record)?));
    }
    println!("\n== {}: {}", suite.name, suite.command);
    let succeeds = |script| {
        let mut shell = without_package_variables("sh", root);
        let result = run_command(script, shell.args(["-c", script]));
        result.inspect_err(|error| eprintln!("{error}")).is_ok()
    };
    #[allow(clippy::disallowed_methods, reason = "suites run in real time")]
    let began = std::time::Instant::now();
    let outcome = match suite.requirement {
        Some((what, test)) if !succeeds(test) => Outcome::Unavailable(what),
        _ if succeeds(suite.command) => Outcome::Passed,
        _ => Outcome::Failed,
    };
    let seconds = began.elapsed().as_secs();
    let time = format!("{}:{:02}", seconds / 60, seconds % 60);
    if outcome == Outcome::Passed {
        fs::write(record, &time)?;
    }
    Ok((outcome, time))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the result, and the letters of the suites that ran.
    fn run_in(root: &Path, words: &[&str]) -> (TaskResult<()>, String) {
        let suites = [
            Suite::new("a", "printf a >> ran; [ -e fixed ]"),
            Suite::new("b", "printf b >> ran").requires("nothing", "true"),
            Suite::new("c", "printf c >> ran").requires("too much", "false"),
        ];
        fs::write(root.join("ran"), "").unwrap();
        let result = run_suites(&suites, words, root, &root.join("records"));
        (result, fs::read_to_string(root.join("ran")).unwrap())
    }

    #[test]
    fn a_run_continues_after_a_failure_and_resumes_with_it() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        assert_eq!(run_in(root, &[]), (Err("a".into()), "ab".into()));
        fs::write(root.join("fixed"), "").unwrap();
        assert_eq!(run_in(root, &["--resume"]), (Ok(()), "a".into()));
        assert_eq!(run_in(root, &["--resume"]), (Ok(()), String::new()));
        fs::remove_file(root.join("fixed")).unwrap();
        for words in [["a"], ["--resume"]] {
            assert_eq!(run_in(root, &words), (Err("a".into()), "a".into()));
        }
    }

    #[test]
    fn a_named_suite_must_exist_and_be_available() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        assert_eq!(run_in(root, &["c", "b"]), (Err("c".into()), "b".into()));
        let (result, ran) = run_in(root, &["b", "d"]);
        assert!(result.unwrap_err().starts_with("unknown suite \"d\""));
        assert_eq!(ran, "");
    }
}
