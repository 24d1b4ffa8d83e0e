//! Helpers that all tasks share: running commands, building the binary and reporting errors.

use crate::cargo::{cargo, workspace_metadata};
use sqlrep_launcher::Process;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use tempfile::TempDir;

/// The result of a task. The error is a message for the user.
pub(crate) type TaskResult<T> = Result<T, String>;

/// Runs a command to completion, and fails unless it succeeds. `what` names it in the error.
pub(crate) fn run_command(what: &str, command: &mut Command) -> TaskResult<()> {
    let status = command.stdin(Stdio::null()).status();
    match status {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("{what} failed ({status})")),
        Err(error) => Err(format!("failed to run {what}: {error}")),
    }
}

/// Like [`run_command`], but returns the standard output. Standard error appears only in the error.
pub(crate) fn output_of(what: &str, command: &mut Command) -> TaskResult<String> {
    let output = command.output();
    let output = output.map_err(|error| format!("failed to run {what}: {error}"))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{what} failed ({}): {stderr}", output.status));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Creates a temporary directory, which is deleted on drop.
pub(crate) fn temporary_directory() -> TaskResult<TempDir> {
    tempfile::tempdir().map_err(|error| format!("failed to create a temporary directory: {error}"))
}

/// Returns cargo's target directory.
pub(crate) fn target_dir(root: &Path) -> TaskResult<PathBuf> {
    let metadata = workspace_metadata(root)?;
    let target = metadata["target_directory"].as_str();
    target
        .map(PathBuf::from)
        .ok_or_else(|| "cargo metadata reported no target directory".to_owned())
}

/// Builds the `sqlrep` binary and returns its path.
///
/// Building an example at the same time makes cargo select the same features as for `cargo test`,
/// so the artifacts of the test build are reused.
pub(crate) fn build_sqlrep(root: &Path) -> TaskResult<PathBuf> {
    let arguments = [
        "build",
        "--quiet",
        "--locked",
        "--bin",
        "sqlrep",
        "--example",
        "xtask",
    ];
    run_command("cargo build", cargo(root).args(arguments))?;
    Ok(target_dir(root)?.join("debug/sqlrep"))
}

/// Returns the absolute path of the binary that the user has given, or else builds one.
pub(crate) fn given_or_built(
    given: Option<&str>,
    build: impl FnOnce() -> TaskResult<PathBuf>,
) -> TaskResult<PathBuf> {
    match given {
        Some(path) => std::fs::canonicalize(path).map_err(|error| format!("{path}: {error}")),
        None => build(),
    }
}

/// Removes the option `name` and its value from `words`, and returns the value.
pub(crate) fn take_option<'a>(words: &mut Vec<&'a str>, name: &str) -> TaskResult<Option<&'a str>> {
    match words.iter().position(|word| *word == name) {
        Some(at) if at + 1 == words.len() => Err(format!("{name} needs a value")),
        Some(at) => Ok(words.drain(at..at + 2).next_back()),
        None => Ok(None),
    }
}

/// Prints the error of a failed task, and returns the exit code.
pub(crate) fn exit_code(command: &str, outcome: TaskResult<()>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(problem) => {
            eprintln!("{command}: FAILED: {problem}");
            ExitCode::FAILURE
        }
    }
}

/// Waits for a process to exit, and fails unless it succeeds. `what` names it in the error.
pub(crate) fn wait_for_success(what: &str, process: &mut Process) -> TaskResult<()> {
    match process.wait() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("{what} failed ({status})")),
        Err(error) => Err(format!("failed to wait for {what}: {error}")),
    }
}

/// Reads the next line that a process prints. `what` names the process in the error.
pub(crate) fn read_line(what: &str, process: &mut Process) -> TaskResult<String> {
    match process.read_line() {
        Ok(Some(line)) => Ok(line),
        Ok(None) => Err(format!("{what} exited unexpectedly; see its output above")),
        Err(error) => Err(format!("failed to read from {what}: {error}")),
    }
}
