//! A node whose standard error accepts nothing, as when a log service hangs.

use crate::harness::client::Client;
use crate::harness::process::{NodeProcess, free_addresses};
use crate::harness::waiting::{LIMIT, until};
use sqlrep_launcher::{Process, Signal};
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use tempfile::TempDir;

struct StalledNode {
    process: Process,
    client: Client,
    log: UnixStream,
    _directory: TempDir,
}

impl StalledNode {
    /// Starts a node whose standard error is full, and waits until it has committed a write.
    fn start() -> Self {
        let (log, mut stderr) = UnixStream::pair().unwrap();
        stderr.set_nonblocking(true).unwrap();
        let full = std::iter::repeat_with(|| stderr.write(b"\n")).find_map(Result::err);
        assert_eq!(full.unwrap().kind(), ErrorKind::WouldBlock);
        stderr.set_nonblocking(false).unwrap();

        let directory = TempDir::new().unwrap();
        let addresses = free_addresses(2);
        let node = NodeProcess::new(1, directory.path(), &addresses[0], &addresses[1]);
        let mut command = node.command(&["--log-level=info".to_owned()]);
        // A core dump goes to the working directory.
        command.current_dir(directory.path());
        let process = Process::spawn(command.stderr(OwnedFd::from(stderr))).unwrap();
        let client = Client::new(&addresses[0]);
        until("the node is ready", || client.is_ready().then_some(()));
        client.execute_ok("CREATE TABLE t (v)");
        Self {
            process,
            client,
            log,
            _directory: directory,
        }
    }

    fn wait_for_exit(&mut self) -> ExitStatus {
        let status = self.process.wait_timeout(LIMIT).unwrap();
        status.expect("timed out waiting for the node to exit")
    }

    /// Reads the log until the node exits, and checks its first and its last line.
    fn assert_log_ends_with(&mut self, last: &str) {
        let mut log = String::new();
        self.log.set_read_timeout(Some(LIMIT)).unwrap();
        self.log.read_to_string(&mut log).unwrap();
        let log = log.trim();
        let first = log.lines().next().unwrap();
        assert!(first.contains("starting sqlrep"), "{log}");
        assert!(log.lines().last().unwrap().contains(last), "{log}");
    }
}

#[test]
fn the_node_works_and_stops_without_its_log() {
    let mut node = StalledNode::start();
    node.process.signal(Signal::TERM).unwrap();
    assert_eq!(node.wait_for_exit().code(), Some(0));
}

#[test]
fn the_node_aborts_without_its_log() {
    let mut node = StalledNode::start();
    node.process.signal(Signal::ABORT).unwrap();
    assert_eq!(node.wait_for_exit().signal(), Some(Signal::ABORT.as_raw()));
}

#[test]
fn a_late_reader_gets_the_log_of_a_graceful_shutdown() {
    let mut node = StalledNode::start();
    node.process.signal(Signal::TERM).unwrap();
    until("the node stops listening", || {
        TcpStream::connect(&node.client.http).err()
    });
    node.assert_log_ends_with("stopped");
    assert_eq!(node.wait_for_exit().code(), Some(0));
}

#[test]
fn a_late_reader_gets_the_log_before_a_fatal_signal() {
    let mut node = StalledNode::start();
    node.process.signal(Signal::ABORT).unwrap();
    node.assert_log_ends_with("terminated by a fatal signal");
}
