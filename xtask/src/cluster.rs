//! Runs `sqlrep cluster` as a user would, for end-to-end tests of the binary.

use crate::task::{TaskResult, read_line, wait_for_success};
use sqlrep_launcher::{Process, Signal};
use std::path::Path;
use std::process::{Command, Stdio};

/// A running `sqlrep cluster` whose nodes are ready. It is killed on drop, which stops its nodes.
pub(crate) struct Cluster {
    process: Process,
    /// The HTTP addresses of the nodes.
    pub(crate) addresses: Vec<String>,
}

impl Cluster {
    /// Starts the cluster with the binary of `program`, and with its data in `directory`.
    pub(crate) fn start(program: &mut Command, directory: &Path) -> TaskResult<Self> {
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
    pub(crate) fn stop(mut self) -> TaskResult<()> {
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
