//! Runs `sqlrep cluster` as a user would, for end-to-end tests of the binary.

use crate::cargo::{cargo, workspace_metadata};
use sqlrep_launcher::{Process, Signal};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use tempfile::TempDir;

/// The result of a task. The error is a message for the user.
pub(crate) type Outcome<T> = Result<T, String>;

/// Runs a command to completion, and fails unless it succeeds. `what` names it in the error.
pub(crate) fn done(what: &str, command: &mut Command) -> Outcome<()> {
    let status = command.stdin(Stdio::null()).status();
    match status {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("{what} failed ({status})")),
        Err(error) => Err(format!("failed to run {what}: {error}")),
    }
}

/// Creates a temporary directory, which is deleted on drop.
pub(crate) fn temporary_directory() -> Outcome<TempDir> {
    tempfile::tempdir().map_err(|error| format!("failed to create a temporary directory: {error}"))
}

/// Returns cargo's target directory.
pub(crate) fn target(root: &Path) -> Outcome<PathBuf> {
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
pub(crate) fn build(root: &Path) -> Outcome<PathBuf> {
    let arguments = [
        "build",
        "--quiet",
        "--locked",
        "--bin",
        "sqlrep",
        "--example",
        "xtask",
    ];
    done("cargo build", cargo(root).args(arguments))?;
    Ok(target(root)?.join("debug/sqlrep"))
}

/// Prints the error of a failed task, and returns the exit code.
pub(crate) fn ended(command: &str, outcome: Outcome<()>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(problem) => {
            eprintln!("{command}: FAILED: {problem}");
            ExitCode::FAILURE
        }
    }
}

/// Waits for a process to exit, and fails unless it succeeds. `what` names it in the error.
pub(crate) fn wait_for_success(what: &str, process: &mut Process) -> Outcome<()> {
    match process.wait() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("{what} failed ({status})")),
        Err(error) => Err(format!("failed to wait for {what}: {error}")),
    }
}

/// Reads the next line that a process prints. `what` names the process in the error.
pub(crate) fn read_line(what: &str, process: &mut Process) -> Outcome<String> {
    match process.read_line() {
        Ok(Some(line)) => Ok(line),
        Ok(None) => Err(format!("{what} exited unexpectedly; see its output above")),
        Err(error) => Err(format!("failed to read from {what}: {error}")),
    }
}

/// A running `sqlrep cluster` whose nodes are ready. It is killed on drop, which stops its nodes.
pub(crate) struct Cluster {
    process: Process,
    /// The HTTP addresses of the nodes.
    pub(crate) addresses: Vec<String>,
}

impl Cluster {
    /// Starts the cluster with the binary of `program`, and with its data in `directory`.
    pub(crate) fn start(program: &mut Command, directory: &Path) -> Outcome<Self> {
        program
            .args(["cluster", "--nodes=3"])
            .env("TMPDIR", directory)
            .stdin(Stdio::null())
            .stdout(Stdio::piped());
        let mut process = Process::spawn(program)
            .map_err(|error| format!("failed to start sqlrep cluster: {error}"))?;
        let mut addresses = Vec::new();
        // The command prints its banner when all nodes are ready, or exits within a minute.
        loop {
            let line = read_line("sqlrep cluster", &mut process)?;
            addresses.extend(address(&line));
            if line.contains("Ctrl-C") {
                return Ok(Self { process, addresses });
            }
        }
    }

    /// Sends SIGINT, as Ctrl-C does, and waits for the cluster to exit.
    pub(crate) fn stop(mut self) -> Outcome<()> {
        self.process
            .signal(Signal::INT)
            .map_err(|error| format!("failed to interrupt sqlrep cluster: {error}"))?;
        wait_for_success("sqlrep cluster", &mut self.process)
    }
}

/// Extracts the HTTP address from a line like `node 1  http://127.0.0.1:4001  raft 127.0.0.1:4002`.
fn address(line: &str) -> Option<String> {
    let rest = line.strip_prefix("node ")?.split("http://").nth(1)?;
    Some(rest.split_whitespace().next()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_parsed_from_the_banner() {
        let line = "node 1  http://127.0.0.1:4001  raft 127.0.0.1:4002";
        assert_eq!(address(line), Some("127.0.0.1:4001".to_owned()));
        assert_eq!(address("  curl -s http://127.0.0.1:4001/db/request"), None);
    }
}
