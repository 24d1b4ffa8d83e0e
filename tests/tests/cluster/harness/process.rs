//! A node under test: a `sqlrep-launcher` process together with its client and its captured log.

use super::log::wait_for_log;
use crate::harness::aging::{Checkpoints, SMALL_LIMITS};
use crate::harness::client::Client;
use crate::harness::command::{Run, TEST_ENVIRONMENT, binary, run};
use crate::harness::exits::{self, Watched};
use crate::harness::mode::mode;
use crate::harness::waiting::{LIMIT, until};
use sqlrep_launcher::{NodeCommand, Process, Signal};
use std::ffi::OsString;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Arc, MutexGuard};

/// A node that can be started and stopped repeatedly. It dereferences to its [`Client`], and
/// dropping it kills the process.
pub(crate) struct NodeProcess {
    pub(crate) id: u64,
    pub(crate) directory: PathBuf,
    pub(crate) client: Client,
    pub(crate) raft: String,
    /// Additional environment variables for every start.
    pub(crate) environment: Vec<(&'static str, OsString)>,
    process: Option<Arc<Watched>>,
    /// The length of the log before the last start.
    earlier_log_bytes: usize,
    checkpoints: Option<Checkpoints>,
}

/// Reserves `count` loopback addresses until the test process exits.
pub(crate) fn free_addresses(count: usize) -> Vec<String> {
    sqlrep_launcher::free_addresses(count).expect("failed to allocate ports")
}

impl NodeProcess {
    /// Creates a node whose data directory is under `parent`, without starting it.
    pub(crate) fn new(id: u64, parent: &Path, http: &str, raft: &str) -> Self {
        Self {
            id,
            directory: parent.join(format!("node-{id}")),
            client: Client::new(http),
            raft: raft.to_owned(),
            environment: Vec::new(),
            process: None,
            earlier_log_bytes: 0,
            checkpoints: None,
        }
    }

    /// See [`Cluster::aged`](crate::harness::cluster::Cluster::aged).
    pub(crate) fn age(&mut self) {
        let limits = SMALL_LIMITS.map(|(name, value)| (name, value.into()));
        self.environment.extend(limits);
        self.checkpoints = Some(Checkpoints::start(&self.client));
    }

    /// Returns the command that starts the node, with the additional flags `more`.
    pub(crate) fn command(&self, more: &[String]) -> Command {
        self.command_as(Some(&self.id.to_string()), more)
    }

    /// Like [`command`](Self::command), but with another node name. With `None`, the node uses the
    /// name in its data directory.
    pub(crate) fn command_as(&self, name: Option<&str>, more: &[String]) -> Command {
        let mut command = self.command_line(name, more).build(binary());
        command.envs(TEST_ENVIRONMENT);
        command.envs(self.environment.clone());
        command
    }

    /// Returns the node's command line, which can be run with the binary of any release.
    pub(crate) fn command_line(&self, name: Option<&str>, more: &[String]) -> NodeCommand {
        let mut command = NodeCommand::new(&self.directory, &self.http, &self.raft);
        if !more.iter().any(|flag| flag.starts_with("--mode=")) {
            command = command.mode(mode());
        }
        if let Some(name) = name {
            command = command.id(name);
        }
        command.args(more)
    }

    pub(crate) fn spawn(&mut self, more: &[String]) {
        self.spawn_as(self.command(more));
    }

    /// Starts the node with a custom command, and appends its standard error to its log file.
    pub(crate) fn spawn_as(&mut self, mut command: Command) {
        assert!(
            self.process.is_none(),
            "node {} is already running",
            self.id
        );
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.log_path());
        self.earlier_log_bytes = self.stderr().len();
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let process = Process::spawn(command.stderr(log.unwrap())).unwrap();
        self.process = Some(Watched::new(self.id, self.log_path(), process));
    }

    /// Runs the node with flags that are expected to make it fail, and waits for it to exit.
    pub(crate) fn run_to_exit(&self, more: &[&str]) -> Run {
        let more: Vec<String> = more.iter().map(|&one| one.to_owned()).collect();
        run(self.command(&more), "")
    }

    fn log_path(&self) -> PathBuf {
        self.directory.with_extension("log")
    }

    /// Returns everything that the node has logged, across all restarts.
    pub(crate) fn stderr(&self) -> String {
        if self.process.is_some() {
            wait_for_log(self.pid());
        }
        std::fs::read_to_string(self.log_path()).unwrap()
    }

    /// Returns how often the node has opened its data directory. Requires the log level `info`.
    pub(crate) fn start_count(&self) -> usize {
        self.stderr().matches("log to replay").count()
    }

    /// Waits until the node has its role in the cluster. It can be ready before it is a voter.
    pub(crate) fn wait_until_joined(&self) {
        until(&format!("node {} has joined", self.id), || {
            let log = self.stderr();
            let last_run = &log[self.earlier_log_bytes..];
            let has_joined = last_run.contains("this node is a cluster member");
            has_joined.then_some(())
        });
    }

    fn process(&self) -> MutexGuard<'_, Process> {
        self.watched().process()
    }

    fn watched(&self) -> &Watched {
        self.process.as_ref().expect("the node is not running")
    }

    /// Returns the ID of the running process.
    pub(crate) fn pid(&self) -> u32 {
        self.process().id()
    }

    fn signal(&self, signal: Signal) {
        self.process().signal(signal).unwrap();
    }

    /// Kills the node with SIGKILL and waits for it to exit.
    pub(crate) fn kill(&mut self) {
        self.assert_running();
        self.process().kill().unwrap();
        self.process = None;
    }

    /// Sends SIGTERM and waits for the node to exit.
    pub(crate) fn stop(&mut self) -> ExitStatus {
        self.assert_running();
        self.signal(Signal::TERM);
        self.wait_for_exit()
    }

    /// Lets the process exit without failing the test. This is needed only if the test waits for
    /// something else before it calls [`wait_for_exit`](Self::wait_for_exit).
    pub(crate) fn expect_exit(&self) {
        self.watched().expect_exit();
    }

    pub(crate) fn wait_for_exit(&mut self) -> ExitStatus {
        let status = self.process().wait_timeout(LIMIT).unwrap();
        self.process = None;
        status.expect("timed out waiting for the node to exit")
    }

    pub(crate) fn pause(&self) {
        self.signal(Signal::STOP);
    }

    pub(crate) fn hang_up(&self) {
        self.signal(Signal::HUP);
    }

    pub(crate) fn resume(&self) {
        self.signal(Signal::CONT);
    }

    pub(crate) fn is_running(&mut self) -> bool {
        exits::assert_none();
        self.process.is_some() && self.process().try_wait().unwrap().is_none()
    }

    /// Panics with the node's exit status and log if the node has exited.
    pub(crate) fn assert_running(&self) {
        self.watched().assert_running();
    }

    /// Returns the sorted numbers of the node's database generations, including a generation that
    /// is still being received.
    pub(crate) fn generations(&self) -> Vec<u64> {
        let Ok(entries) = std::fs::read_dir(self.directory.join("db")) else {
            return Vec::new();
        };
        let numbers = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        let mut numbers: Vec<u64> = numbers.collect();
        numbers.sort_unstable();
        numbers
    }
}

impl Deref for NodeProcess {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        // A node that never ran has no log.
        let log = std::fs::read(self.log_path()).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        match std::thread::panicking() {
            true => println!("log of node {}:\n{log}", self.id),
            false => exits::assert_no_panic(&log),
        }
    }
}
