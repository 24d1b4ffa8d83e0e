//! Fails a test as soon as one of its nodes exits unexpectedly, instead of at a timeout.
//!
//! Each test runs on its own thread. Every wait checks all nodes that its thread has started.

use sqlrep_launcher::Process;
use std::cell::RefCell;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

/// Number of log lines in the panic message. The whole log follows when the node is dropped.
const LOG_LINES: usize = 20;

thread_local! {
    static WATCHED: RefCell<Vec<Weak<Watched>>> = const { RefCell::new(Vec::new()) };
}

/// The process of a node.
pub(crate) struct Watched {
    id: u64,
    log: PathBuf,
    process: Mutex<Process>,
}

impl Watched {
    /// Watches `process` until the result is dropped, or until [`expect_exit`](Self::expect_exit).
    pub(crate) fn new(id: u64, log: PathBuf, process: Process) -> Arc<Self> {
        let process = Mutex::new(process);
        let watched = Arc::new(Self { id, log, process });
        WATCHED.with_borrow_mut(|all| all.push(Arc::downgrade(&watched)));
        watched
    }

    pub(crate) fn process(&self) -> MutexGuard<'_, Process> {
        self.process.lock().unwrap()
    }

    pub(crate) fn expect_exit(&self) {
        WATCHED.with_borrow_mut(|all| all.retain(|other| !std::ptr::eq(other.as_ptr(), self)));
    }

    pub(crate) fn assert_running(&self) {
        let Some(status) = self.process().try_wait().unwrap() else {
            return;
        };
        let log = std::fs::read_to_string(&self.log).unwrap_or_else(|error| error.to_string());
        let lines: Vec<&str> = log.lines().collect();
        let end = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
        panic!(
            "node {} exited unexpectedly ({status}); its log ends with:\n{end}",
            self.id
        );
    }
}

/// Panics if a process has reported a panic, even one that it has survived. The first version of
/// the execution rules has a panic that the tests of upgrades can meet.
pub(crate) fn assert_no_panic(stderr: &str) {
    for report in stderr.split(" panicked at ").skip(1) {
        let is_expected = |message: &str| message.contains("so the savepoint is open");
        assert!(
            report.lines().nth(1).is_some_and(is_expected),
            "a process panicked at {report}"
        );
    }
}

/// Panics if a watched node of the current test has exited.
pub(crate) fn assert_none() {
    // A destructor may wait too, and a second panic would abort all tests.
    if !std::thread::panicking() {
        for node in WATCHED
            .with_borrow(Vec::clone)
            .iter()
            .filter_map(Weak::upgrade)
        {
            node.assert_running();
        }
    }
}

#[test]
#[should_panic(expected = "--no-such-flag")]
fn an_unrelated_wait_fails_with_the_log_of_a_node_that_exits() {
    let mut cluster = crate::harness::cluster::Cluster::new(1);
    cluster.nodes[0].spawn(&["--no-such-flag".to_owned()]);
    crate::harness::waiting::until("the harness intervenes", || None::<()>);
}

#[test]
#[should_panic(expected = "a process panicked at src/a.rs")]
fn a_panic_in_the_log_of_a_node_fails_its_test() {
    let cluster = crate::harness::cluster::Cluster::new(1);
    let log = cluster.nodes[0].directory.with_extension("log");
    std::fs::write(log, "thread 'raft' panicked at src/a.rs:1:2:\nwhy\n").unwrap();
}
