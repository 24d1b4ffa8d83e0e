//! `PRAGMA locking_mode=EXCLUSIVE`, in which SQLite reads from its cache without a system call.

use super::{Daemon, Mounted, Stop, code, mount_command, number, path_on};
use crate::harness::waiting::until;
use rusqlite::{Connection, ffi};
use serde_json::json;
use sqlrep_launcher::Process;
use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

const SCHEMA: &str = "CREATE TABLE counter AS SELECT 0 AS n";
const EXCLUSIVE: &str = "PRAGMA locking_mode = EXCLUSIVE";
const READ: &str = "SELECT n FROM counter";
const INCREMENT: &str = "UPDATE counter SET n = n + 1";

/// Takes the lock, and then reads for two minutes, creating a file each time. With an empty WAL,
/// SQLite would ask for the database's size at each read, so the program first writes.
const READER: &str = "
import sqlite3, sys, time
db = sqlite3.connect(sys.argv[1])
db.execute('PRAGMA locking_mode = EXCLUSIVE')
db.execute('PRAGMA user_version = 1')
for _ in range(2400):
    db.execute('SELECT n FROM counter').fetchall()
    open(sys.argv[2], 'w').close()
    time.sleep(0.05)
";

fn start(flags: &[&str]) -> Mounted {
    let cluster = Mounted::start(flags);
    cluster.nodes[0].execute_ok(SCHEMA);
    cluster
}

fn open_with(daemon: &Daemon, statements: &[&str]) -> Connection {
    let connection = daemon.open();
    connection.execute_batch(&statements.join(";")).unwrap();
    connection
}

fn assert_locked_out(daemon: &Daemon) {
    let other = daemon.open();
    other.busy_timeout(Duration::from_millis(20)).unwrap();
    assert_eq!(code(other.execute_batch(INCREMENT)), ffi::SQLITE_BUSY);
}

fn wait_for_holder(cluster: &mut Mounted) {
    let holder = format!("process {} (", std::process::id());
    until("the connection has the writer", || {
        let leader = cluster.leader();
        cluster.nodes[leader].status().to_string().find(&holder)
    });
}

/// Runs [`READER`] as the child of a daemon's shell. Returns the daemon.
fn start_reader(cluster: &Mounted, node: usize) -> Daemon {
    let path = path_on(cluster, node);
    let ready = path.with_extension("ready");
    let mut command = mount_command(&cluster.marker(node), &path);
    let script = r#"trap '' TERM; python3 -c "$@"; echo "the reader exited with $?" >&2"#;
    command.args(["--", "sh", "-c", script, "sh", READER]);
    command.args([&path, &ready]);
    command.stderr(File::create(path.with_extension("app-log")).unwrap());
    let process = Process::spawn(&mut command).unwrap();
    until("the program has read", || ready.exists().then_some(()));
    Daemon { process, path }
}

/// Runs [`READER`] beside a daemon. Returns it, and the file that it creates after each read.
fn start_separate_reader(daemon: &Daemon) -> (Process, PathBuf) {
    let ready = daemon.path.with_extension("ready");
    let mut command = super::clean_command("python3");
    command.args(["-c", READER]).args([&daemon.path, &ready]);
    let reader = Process::spawn(&mut command).unwrap();
    until("the program has read", || ready.exists().then_some(()));
    (reader, ready)
}

fn assert_reader_is_killed(mut daemon: Daemon, reason: &str) {
    let status = until("the daemon exits", || daemon.process.try_wait().unwrap());
    let log = fs::read_to_string(daemon.path.with_extension("app-log")).unwrap();
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(log.contains(reason) && log.contains("with 137"), "{log}");
}

#[test]
#[ignore = "needs FUSE"]
fn the_lock_excludes_other_writers_in_every_order_of_the_pragmas() {
    let cluster = start(&[]);
    let daemons = [0, 1].map(|node| Daemon::start(&cluster, node));
    let (wal, delete) = ("PRAGMA journal_mode = WAL", "PRAGMA journal_mode = DELETE");
    let orders: [&[&str]; 8] = [
        &[EXCLUSIVE, READ],
        &[EXCLUSIVE, wal, INCREMENT],
        &[wal, EXCLUSIVE, INCREMENT, INCREMENT],
        &[delete, EXCLUSIVE, INCREMENT],
        &[EXCLUSIVE, delete, READ],
        &[READ, EXCLUSIVE, delete, READ],
        &[READ, EXCLUSIVE, "PRAGMA journal_mode = OFF", READ],
        &[READ, EXCLUSIVE, delete, wal, INCREMENT],
    ];
    for order in orders {
        println!("{order:?}");
        let owner = open_with(&daemons[0], order);
        daemons.iter().for_each(assert_locked_out);
        let other = daemons[1].open();
        assert_eq!(number(&owner, READ), number(&other, READ));
        drop(owner);
        other.execute_batch(INCREMENT).unwrap();
    }
}

#[test]
#[ignore = "needs FUSE"]
fn the_lock_waits_for_a_transaction_and_ends_with_the_mode() {
    let cluster = start(&[]);
    let daemon = Daemon::start(&cluster, 0);
    let other = open_with(&daemon, &["BEGIN", INCREMENT]);
    let early = open_with(&daemon, &[EXCLUSIVE]);
    let late = open_with(&daemon, &[READ, EXCLUSIVE]);
    // Neither a change of the journal mode nor a close needs the writer.
    drop(open_with(&daemon, &["PRAGMA journal_mode = DELETE", READ]));
    let unlocked = open_with(&daemon, &[READ, EXCLUSIVE, "PRAGMA journal_mode = OFF"]);
    for (connection, sql) in [(&early, READ), (&late, INCREMENT)] {
        connection.busy_timeout(Duration::from_millis(20)).unwrap();
        assert_eq!(code(connection.execute_batch(sql)), ffi::SQLITE_BUSY);
        connection.busy_timeout(Duration::from_secs(60)).unwrap();
    }
    other.execute_batch("COMMIT").unwrap();
    assert_eq!(code(number(&unlocked, READ)), ffi::SQLITE_IOERR_READ);
    assert_eq!(number(&late, READ), Ok(1));
    late.execute_batch(INCREMENT).unwrap();
    assert_locked_out(&daemon);

    late.execute_batch("PRAGMA locking_mode = NORMAL").unwrap();
    assert_eq!(number(&late, READ), Ok(2));
    other.execute_batch(INCREMENT).unwrap();
    assert_eq!(number(&late, READ), Ok(3));
    assert_eq!(number(&early, READ), Ok(3));
}

#[test]
#[ignore = "needs FUSE"]
fn a_waiting_writer_gets_no_turn_between_commits() {
    for commits in ["--mount-commits=chained", "--mount-writer-timeout=1s"] {
        let mut cluster = start(&[commits]);
        let (leader, follower) = cluster.leader_and_follower();
        let daemons = [leader, follower].map(|node| Daemon::start(&cluster, node));
        for (round, daemon) in (0..).zip(&daemons) {
            let owner = open_with(daemon, &[EXCLUSIVE, "UPDATE counter SET n = 0"]);
            let is_done = AtomicBool::new(false);
            std::thread::scope(|scope| {
                // A failure must also release the lock.
                let (owner, _stop) = (owner, Stop(&is_done));
                for daemon in &daemons {
                    let (other, is_done) = (daemon.open(), &is_done);
                    scope.spawn(move || {
                        other.execute_batch("UPDATE counter SET n = -1").unwrap();
                        assert!(is_done.load(SeqCst));
                    });
                }
                let writer = || cluster.nodes[leader].status()["sqlrep"]["writer"].take();
                until("a writer waits", || {
                    (writer()["waiting"].as_u64()? > 0).then_some(())
                });
                let invalid = "PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = 'x'";
                for _ in 0..10 {
                    owner.execute_batch(INCREMENT).unwrap();
                    assert_eq!(code(owner.execute_batch(invalid)), ffi::SQLITE_IOERR_WRITE);
                }
                if round == 1 {
                    until("the lock has outlasted the leader's lease", || {
                        let seconds = writer()["held"].as_str()?.strip_suffix('s')?.parse::<f64>();
                        (seconds.ok()? > 4.0).then_some(())
                    });
                }
                owner.execute_batch(INCREMENT).unwrap();
                assert_eq!(cluster.query_all(READ), json!([[11]]));
                is_done.store(true, SeqCst);
                drop(owner);
            });
        }
    }
}

#[test]
#[ignore = "needs FUSE"]
fn the_only_writer_keeps_its_lock_through_a_failover_and_a_rolling_restart() {
    let mut cluster = start(&[]);
    let (leader, follower) = cluster.leader_and_follower();
    let daemon = Daemon::start(&cluster, follower);
    let owner = open_with(&daemon, &[EXCLUSIVE, INCREMENT]);
    for (node, is_killed) in [(leader, true), (0, false), (1, false), (2, false)] {
        match is_killed {
            true => cluster.nodes[node].kill(),
            false => assert!(cluster.nodes[node].stop().success()),
        }
        cluster.spawn(node);
        cluster.wait_until_ready();
        wait_for_holder(&mut cluster);
        assert_locked_out(&daemon);
        owner.execute_batch(INCREMENT).unwrap();
    }
    assert_eq!(number(&owner, READ), Ok(5));
    assert_eq!(cluster.query_all(READ), json!([[5]]));
}

#[test]
#[ignore = "needs FUSE"]
fn the_program_is_killed_if_another_writer_got_the_lock() {
    let mut cluster = start(&[]);
    let (leader, follower) = cluster.leader_and_follower();
    let daemon = start_reader(&cluster, follower);
    cluster.nodes[follower].pause();
    cluster.nodes[leader].execute_ok(INCREMENT);
    cluster.nodes[follower].resume();
    assert_reader_is_killed(daemon, "the database has changed");
}

#[test]
#[ignore = "needs FUSE"]
fn a_separate_program_is_paused_before_another_writer_gets_the_lock() {
    let mut cluster = start(&[]);
    let (leader, follower) = cluster.leader_and_follower();
    let daemon = Daemon::start(&cluster, follower);
    let (mut reader, ready) = start_separate_reader(&daemon);
    let status = format!("/proc/{}/status", reader.id());
    let is_paused = || fs::read_to_string(&status).unwrap().contains("T (stopped)");

    // Without another writer, it continues.
    cluster.nodes[follower].pause();
    until("the program is paused", || is_paused().then_some(()));
    fs::remove_file(&ready).unwrap();
    cluster.nodes[follower].resume();
    until("the program reads again", || ready.exists().then_some(()));

    cluster.nodes[follower].pause();
    cluster.nodes[leader].execute_ok(INCREMENT);
    assert!(is_paused());
    fs::remove_file(&ready).unwrap();
    cluster.nodes[follower].resume();
    let exit = until("the program ends", || reader.try_wait().unwrap());
    assert_eq!((exit.signal(), ready.exists()), (Some(9), false));
}

#[test]
#[ignore = "needs FUSE"]
fn the_program_is_killed_if_its_node_stays_without_a_quorum() {
    let mut cluster = start(&[]);
    let leader = cluster.leader();
    let daemon = start_reader(&cluster, leader);
    for other in [1, 2] {
        cluster.nodes[(leader + other) % 3].kill();
    }
    assert_reader_is_killed(daemon, "the database may have changed");
}

#[test]
#[ignore = "needs FUSE"]
fn a_killed_program_or_daemon_frees_the_writer() {
    let cluster = start(&[]);
    let mut daemon = Daemon::start(&cluster, 0);
    let (mut reader, _) = start_separate_reader(&daemon);
    assert_locked_out(&daemon);
    reader.kill().unwrap();

    let owner = open_with(&daemon, &[EXCLUSIVE, INCREMENT]);
    daemon.process.kill().unwrap();
    cluster.nodes[1].execute_ok(INCREMENT);
    drop(owner);
    // The next daemon removes the mount of the killed one.
    assert_eq!(number(&Daemon::start(&cluster, 0).open(), READ), Ok(2));
}
