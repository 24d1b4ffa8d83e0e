//! `--singleton` with real supervisors and programs. The node's tests cover the lease's timing.
#![cfg(target_os = "linux")]

use super::mounted::Mounted;
use super::{directory, named};
use crate::harness::cluster::Cluster;
use crate::harness::command::{binary, program, run, sqlrep};
use crate::harness::log::wait_for_log;
use crate::harness::waiting::until;
use rustix::process::{Pid, kill_process};
use serde_json::json;
use sqlrep_launcher::{Process, Signal};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Prints its ID and that of a child, and adds a row to each database on every SIGUSR1. Each line
/// is one write, because the supervisor logs to the same file. No message of the supervisor may
/// contain the words by which the tests find these lines.
const PROGRAM: &str = "import os, signal, sqlite3, subprocess, sys
sys.stdout.reconfigure(line_buffering=True, write_through=False)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
child = subprocess.Popen(['sh', '-c', 'trap \"\" TERM; exec sleep 90'])
databases = [sqlite3.connect(path, timeout=60) for path in sys.argv[1:]]
print('generation', os.environ['SQLREP_SINGLETON_GENERATION'])
print('process IDs:', os.getpid(), child.pid, flush=True)
while signal.sigwait([signal.SIGUSR1]):
    done = 0
    for db in databases:
        try:
            db.executescript('CREATE TABLE IF NOT EXISTS t (x); INSERT INTO t VALUES (1)')
            done += 1
        except sqlite3.OperationalError as error:
            print(error)
    print('committed', done, flush=True)";

pub(super) struct Supervisor {
    pub(super) process: Process,
    log: PathBuf,
}

pub(super) fn send(process: i32, signal: Signal) {
    kill_process(Pid::from_raw(process).unwrap(), signal).unwrap();
}

pub(super) fn wait_for_end(process: i32) {
    until("the process has ended", || {
        let status = fs::read_to_string(format!("/proc/{process}/stat"));
        status
            .ok()
            .is_none_or(|it| it.contains(") Z "))
            .then_some(())
    });
}

pub(super) fn singleton(mount: &Path) -> Command {
    let mut command = program();
    command
        .args(["run", "--singleton=web", "--mount"])
        .arg(mount);
    command
}

impl Supervisor {
    fn start(mut command: Command, paths: &[PathBuf]) -> Self {
        command.args(["--", "python3", "-c", PROGRAM]).args(paths);
        Self::spawn(command, paths[0].with_extension("supervisor"))
    }

    pub(super) fn spawn(mut command: Command, log: PathBuf) -> Self {
        let file = File::create(&log).unwrap();
        let process = Process::spawn(command.stdout(file.try_clone().unwrap()).stderr(file));
        Self {
            process: process.unwrap(),
            log,
        }
    }

    fn on(cluster: &Mounted, node: usize) -> Self {
        Self::start(singleton(&cluster.marker(node)), &[cluster.marker(node)])
    }

    /// Returns what follows `text` in each complete line that has it.
    fn lines(&self, text: &str) -> Vec<String> {
        wait_for_log(self.process.id());
        let log = fs::read_to_string(&self.log).unwrap();
        let rest = |line: &str| Some(line.strip_suffix('\n')?.split_once(text)?.1.to_owned());
        log.split_inclusive('\n').filter_map(rest).collect()
    }

    pub(super) fn wait_for(&self, text: &str) -> String {
        until(text, || self.lines(text).pop())
    }

    /// Returns the IDs of the newest program and of its child.
    pub(super) fn processes(&self) -> [i32; 2] {
        let line = self.wait_for("process IDs: ");
        <[_; 2]>::from(line.split_once(' ').unwrap()).map(|id| id.parse().unwrap())
    }

    /// Returns the number of databases to which the program can commit.
    fn write(&self) -> usize {
        let before = self.lines("committed ").len();
        send(self.processes()[0], Signal::USR1);
        until("the program has written", || {
            self.lines("committed ").get(before)?.parse().ok()
        })
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        // The child of `PROGRAM` ignores SIGTERM, but not SIGALRM.
        for signal in [Signal::TERM, Signal::CONT] {
            self.process.signal(signal).unwrap();
        }
        while self
            .process
            .wait_timeout(Duration::from_millis(100))
            .unwrap()
            .is_none()
        {
            self.process.signal(Signal::ALARM).unwrap();
        }
    }
}

fn assert_frozen_instance_is_fenced(
    cluster: &Cluster,
    files: usize,
    start: impl Fn(usize) -> Supervisor,
    is_fuse: bool,
) {
    let first = start(0);
    assert_eq!(first.write(), files);
    let second = start(1);
    assert_eq!(
        second.wait_for("standing by for the instance on node "),
        "1"
    );
    let status = || sqlrep(&["status", "--addr", &cluster.nodes[2].http], "").out;
    until("the status shows the instance", || {
        status().find("singleton  web runs on node 1\n")
    });

    let former = first.wait_for("generation ");
    first.process.signal(Signal::STOP).unwrap();
    assert_eq!(second.write(), files);
    if !is_fuse {
        assert_eq!(first.write(), 0);
        first.wait_for("isn't the active instance");
    }
    first.process.signal(Signal::CONT).unwrap();
    first.wait_for("standing by");
    first.processes().into_iter().for_each(wait_for_end);
    if is_fuse {
        let stray = rusqlite::Connection::open(named::marker(cluster, 0, "cache-app")).unwrap();
        stray.execute_batch("DELETE FROM t").unwrap_err();
        first.wait_for("isn't the active instance");
    }

    let stopped = second.processes();
    // The child ignores SIGTERM, and gets little time after a program that ends by itself.
    send(stopped[0], Signal::TERM);
    stopped.into_iter().for_each(wait_for_end);
    drop(second);
    until("the first machine takes over again", || {
        (first.lines("process IDs: ").len() == 2).then_some(())
    });
    assert_eq!(first.write(), files);
    if is_fuse {
        let mut orphan = Command::new("python3");
        let delete =
            "import sqlite3, sys; sqlite3.connect(sys.argv[1]).executescript('DROP TABLE t')";
        orphan
            .args(["-c", delete])
            .arg(named::marker(cluster, 0, "cache-app"));
        orphan.env("SQLREP_SINGLETON_GENERATION", former);
        assert!(run(orphan, "").err.contains("OperationalError"));
    }
    drop(first);
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[3]]));
}

#[test]
fn a_frozen_instance_is_replaced_fenced_and_stopped() {
    let cluster = Mounted::start(&["--mount-reads=local"]);
    assert_frozen_instance_is_fenced(&cluster, 1, |node| Supervisor::on(&cluster, node), false);
}

/// Is run among the tests of FUSE.
pub(super) fn assert_one_daemon_fences_several_files() {
    let cluster = named::start();
    let start = |node| {
        let mut command = program();
        command.args(["mount", "--singleton=web"]);
        let paths = named::NAMES.map(|name| {
            let path = named::marker(&cluster, node, &format!("{name}-app"));
            command.arg(named::marker(&cluster, node, name)).arg(&path);
            path
        });
        Supervisor::start(command, &paths)
    };
    assert_frozen_instance_is_fenced(&cluster, named::NAMES.len(), start, true);
}

#[test]
fn the_program_runs_only_with_its_node_and_its_supervisor() {
    let mut cluster = Mounted::start(&[]);
    let mut supervisor = Supervisor::on(&cluster, 0);
    let first = supervisor.processes();
    supervisor.process.signal(Signal::TSTP).unwrap();
    cluster.nodes[0].kill();
    supervisor.wait_for("waiting for the database: failed to reach");
    first.into_iter().for_each(wait_for_end);
    assert_eq!(supervisor.processes(), first);

    cluster.spawn(0);
    let [second, child] = until("it runs again", || {
        Some(supervisor.processes()).filter(|it| *it != first)
    });
    supervisor.process.kill().unwrap();
    wait_for_end(second);
    wait_for_end(child);
}

#[test]
fn the_leadership_follows_a_program_that_writes() {
    const WRITER: &str = "import itertools, sqlite3, sys, time
db = sqlite3.connect(sys.argv[1], timeout=60)
for count in itertools.count(1):
    db.execute(f'PRAGMA user_version = {count}')
    print('committed', count, flush=True)
    time.sleep(0.2)";
    let mut cluster = Mounted::start(&[]);
    let (_, home) = cluster.leader_and_follower();
    let marker = cluster.marker(home);
    let mut command = singleton(&marker);
    command.args(["--", "python3", "-c", WRITER]).arg(&marker);
    let supervisor = Supervisor::spawn(command, marker.with_extension("supervisor"));
    let (mut commits, mut leads) = (0, false);
    until("the program commits on the leader", || {
        assert_eq!(supervisor.lines("Error"), [""; 0]);
        let before = std::mem::replace(&mut commits, supervisor.lines("committed ").len());
        (commits > before && std::mem::replace(&mut leads, cluster.leader() == home)).then_some(())
    });
}

#[test]
fn the_program_decides_the_exit_code_and_a_mistake_is_named() {
    let cluster = directory::start(1);
    let directory = directory::directory(&cluster, 0);
    let other = directory.with_extension("other");
    fs::write(&other, "text").unwrap();
    let nested = [binary(), "run", "--singleton=a", "true"];
    for (mount, words, code, text) in [
        (
            &directory,
            &["sh", "-c", "exit 42"][..],
            42,
            "starting the program",
        ),
        // The program is checked before the supervisor can begin to stand by.
        (&other, &["no-such-program"], 1, "failed to run"),
        (&directory, &nested, 1, "already belongs"),
        (&other, &["true"], 1, "failed to use the mount"),
    ] {
        let mut command = singleton(mount);
        command.args(words);
        let ran = run(command, "");
        assert!(ran.code == Some(code) && ran.err.contains(text), "{ran:?}");
        assert!(!ran.err.contains("standing by"), "{ran:?}");
    }
    assert!(sqlrep(&nested[1..], "").err.contains("--mount"));
    let repeated = sqlrep(&["mount", "db", "one", "db", "two", "--", "true"], "");
    assert!(repeated.err.contains("db is given twice"), "{repeated:?}");
}

#[test]
fn a_daemon_that_waits_for_its_node_handles_signals() {
    let directory = tempfile::tempdir().unwrap();
    let paths = ["marker", "app"].map(|name| directory.path().join(name));
    let mut command = program();
    command.args(["mount", "--singleton=web"]).args(&paths);
    let mut daemon = Supervisor::start(command, &paths);
    daemon.wait_for("no node has mounted");
    daemon.process.signal(Signal::TERM).unwrap();
    assert!(daemon.process.wait().unwrap().success());
}

#[test]
fn a_standby_outlasts_a_fault_of_its_mount() {
    let cluster = Mounted::start(&[]);
    let active = Supervisor::on(&cluster, 0);
    active.processes();
    let standby = Supervisor::on(&cluster, 1);
    standby.wait_for("standing by");
    let other = cluster.marker(1).with_extension("other");
    fs::write(&other, "text").unwrap();
    fs::rename(&other, cluster.marker(1)).unwrap();
    standby.wait_for("failed to use the mount");
    fs::remove_file(cluster.marker(1)).unwrap();
    drop(active);
    assert_eq!(standby.write(), 1);
}
