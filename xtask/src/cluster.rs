//! Runs `sqlrep cluster` as a user would, for end-to-end tests of the binary.

use crate::cargo::cargo;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};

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

/// Returns cargo's target directory.
pub(crate) fn target(root: &Path) -> Outcome<PathBuf> {
    let metadata = cargo(root)
        .args(["metadata", "--format-version=1", "--no-deps", "--locked"])
        .output()
        .map_err(|error| format!("failed to run cargo metadata: {error}"))?;
    let metadata: serde_json::Value = serde_json::from_slice(&metadata.stdout)
        .map_err(|error| format!("invalid output of cargo metadata: {error}"))?;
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

/// A running `sqlrep cluster` whose nodes are ready.
pub(crate) struct Cluster {
    child: Child,
    /// The HTTP addresses of the nodes.
    pub(crate) addresses: Vec<String>,
}

impl Cluster {
    /// Starts the cluster with the binary of `program`, and with its data in `directory`.
    pub(crate) fn start(program: &mut Command, folder: &Path) -> Outcome<Self> {
        let mut child = program
            .args(["cluster", "--nodes=3"])
            .env("TMPDIR", folder)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|error| format!("failed to start sqlrep cluster: {error}"))?;
        let printed = child.stdout.take().expect("it is piped");
        let mut cluster = Self {
            child,
            addresses: Vec::new(),
        };
        // The command prints its banner when all nodes are ready, or exits within a minute.
        for line in BufReader::new(printed).lines().map_while(Result::ok) {
            cluster.addresses.extend(address(&line));
            if line.contains("Ctrl-C") {
                return Ok(cluster);
            }
        }
        Err("sqlrep cluster exited before it was ready; see its output above".to_owned())
    }

    /// Sends SIGINT, as Ctrl-C does, and waits for the cluster to exit.
    pub(crate) fn stop(mut self) -> Outcome<()> {
        let pid = self.child.id().to_string();
        done("kill -INT", Command::new("kill").args(["-INT", &pid]))?;
        match self.child.wait() {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(format!("sqlrep cluster: {status}")),
            Err(error) => Err(format!("sqlrep cluster: {error}")),
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // It has ended by itself if all went well; its nodes go with it either way.
        self.child.kill().ok();
        self.child.wait().ok();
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
