//! `sqlrep mount`, with applications that don't load the library.
#![cfg(target_os = "linux")]

use super::leases::{LEASE, READ, assert_read_misses_no_write};
use super::mounted::Mounted;
use super::named;
use crate::harness::command::{Run, binary, program, run, sqlrep};
use crate::harness::log::wait_for_log;
use crate::harness::waiting::until;
use rusqlite::{Connection, ErrorCode, OpenFlags, ffi};
use serde_json::json;
use sqlrep_launcher::{Process, Signal, clean_command};
use sqlrep_pages_wire::Marker;
use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

mod cache;
mod direct_reads;
mod exclusive;
mod moves;
mod sharing;

/// A running `sqlrep mount`.
struct Daemon {
    process: Process,
    path: PathBuf,
}

fn path_on(cluster: &Mounted, node: usize) -> PathBuf {
    cluster.nodes[node].directory.with_extension("app")
}

fn mount_command(marker: &Path, path: &Path) -> Command {
    let mut command = program();
    command.arg("mount").arg(marker).arg(path);
    command
}

impl Daemon {
    fn start(cluster: &Mounted, node: usize) -> Self {
        Self::start_at(&cluster.marker(node), path_on(cluster, node), "info")
    }

    fn start_at(marker: &Path, path: PathBuf, level: &str) -> Self {
        let mut command = mount_command(marker, &path);
        command.arg(format!("--log-level={level}"));
        command.stderr(File::create(path.with_extension("app-log")).unwrap());
        let process = Process::spawn(&mut command).unwrap();
        let mut daemon = Self { process, path };
        until("the database is mounted", || {
            assert_eq!(daemon.process.try_wait().unwrap(), None, "{}", daemon.log());
            daemon.log().contains("is mounted").then_some(())
        });
        daemon
    }

    fn log(&self) -> String {
        wait_for_log(self.process.id());
        fs::read_to_string(self.path.with_extension("app-log")).unwrap()
    }

    fn open(&self) -> Connection {
        open(&self.path).unwrap()
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if self.process.try_wait().unwrap().is_none() {
            self.process.signal(Signal::TERM).unwrap();
            self.process.wait().unwrap();
        }
    }
}

/// Opens a database without the library, which other tests register as the default VFS.
fn open(path: &Path) -> rusqlite::Result<Connection> {
    let connection = Connection::open_with_flags_and_vfs(path, OpenFlags::default(), "unix")?;
    connection.busy_timeout(Duration::from_secs(60))?;
    Ok(connection)
}

fn number(connection: &Connection, sql: &str) -> rusqlite::Result<i64> {
    connection.query_row(sql, [], |row| row.get(0))
}

fn code<T: std::fmt::Debug>(result: rusqlite::Result<T>) -> i32 {
    result.unwrap_err().sqlite_extended_error_code().unwrap()
}

fn run_under_mount(cluster: &Mounted, node: usize, script: &str) -> Run {
    let path = path_on(cluster, node);
    let mut command = mount_command(&cluster.marker(node), &path);
    command.args(["--", "sh", "-c", script, "sh"]).arg(path);
    run(command, "")
}

#[test]
#[ignore = "needs FUSE"]
fn statements_have_the_same_results_as_on_a_plain_database() {
    assert_same_results_as_on_a_plain_database(&[]);
}

#[test]
#[ignore = "needs FUSE"]
fn statements_have_the_same_results_with_pages_of_another_size_than_the_kernels() {
    assert_same_results_as_on_a_plain_database(&["--page-size=1024"]);
    assert_same_results_as_on_a_plain_database(&["--page-size=16384"]);
}

fn assert_same_results_as_on_a_plain_database(flags: &[&str]) {
    let cluster = Mounted::start(flags);
    let daemons = [0, 1].map(|node| Daemon::start(&cluster, node));
    let mut command = Command::new("python3");
    command.args(["-c", include_str!("fuse_differential.py"), "sqlite3"]);
    command.args(daemons.iter().map(|daemon| &daemon.path));
    let run = run(command, "");
    assert_eq!(run.code, Some(0), "{}\n{}", run.err, daemons[0].log());
    cluster.assert_same_checksums();
}

#[test]
#[ignore = "needs FUSE"]
fn a_read_under_a_lease_misses_no_write_while_the_node_is_frozen() {
    let mut cluster = Mounted::start(&[LEASE]);
    cluster.nodes[0].execute_ok("CREATE TABLE counter AS SELECT 0 AS n");
    let (leader, follower) = cluster.leader_and_follower();
    let daemon = Daemon::start(&cluster, follower);
    let (connection, node) = (daemon.open(), &cluster.nodes[follower]);
    let read = || number(&connection, READ).ok()?.try_into().ok();
    let nodes = [node, &cluster.nodes[leader]];
    assert_read_misses_no_write(nodes, read, [&|| node.pause(), &|| node.resume()]);
}

#[test]
#[ignore = "needs FUSE"]
fn transactions_need_few_requests() {
    let cluster = Mounted::start(&[]);
    let daemon = Daemon::start_at(&cluster.marker(0), path_on(&cluster, 0), "sqlrep=trace");
    let connection = daemon.open();
    let requests = |sql| {
        // Other tests fork, and the kernel writes the index back at any time.
        let is_own = |line: &&str| {
            let is_index = line.contains("request write") && line.contains("Index");
            line.contains("request ") && !line.contains("request flush") && !is_index
        };
        let before = daemon.log().lines().filter(is_own).count();
        connection.execute_batch(sql).unwrap();
        daemon.log().lines().filter(is_own).count() - before
    };
    requests("CREATE TABLE t (x); PRAGMA synchronous = NORMAL");
    assert_eq!(requests("INSERT INTO t VALUES (1)"), 6);
    assert_eq!(requests("SELECT * FROM t"), 2);
    // The kernel asks once for the size of a file that has grown.
    for expected in [7, 6] {
        cluster.nodes[1].execute_ok("INSERT INTO t VALUES (2)");
        assert_eq!(requests("SELECT * FROM t"), expected);
    }
}

#[test]
#[ignore = "needs FUSE"]
fn a_bank_loses_nothing_while_nodes_and_daemons_are_killed() {
    let mut cluster = Mounted::start(&[]);
    let mut daemons = [0, 1, 2].map(|node| Daemon::start(&cluster, node));
    let schema = "CREATE TABLE account (balance); INSERT INTO account VALUES (0), (0), (0); \
                  CREATE TABLE ledger (id INTEGER PRIMARY KEY, note)";
    daemons[0].open().execute_batch(schema).unwrap();
    let (next, commits, is_done) = (AtomicU64::new(1), AtomicU64::new(0), AtomicBool::new(false));
    let transfer = |connection: &Connection| {
        let id = next.fetch_add(1, SeqCst);
        let (from, to) = (id % 3 + 1, id / 3 % 3 + 1);
        assert_eq!(number(connection, "SELECT sum(balance) FROM account")?, 0);
        connection.execute_batch(&format!(
            "BEGIN IMMEDIATE; UPDATE account SET balance = balance - {id} WHERE rowid = {from}; \
             INSERT INTO ledger VALUES ({id}, randomblob(2000)); \
             UPDATE account SET balance = balance + {id} WHERE rowid = {to}; COMMIT"
        ))?;
        commits.fetch_add(1, SeqCst);
        Ok(id)
    };
    let client = |path: PathBuf| {
        let mut done = Vec::new();
        while !is_done.load(SeqCst) {
            let result: rusqlite::Result<()> = open(&path).and_then(|connection| {
                (0..5).try_for_each(|_| transfer(&connection).map(|id| done.push(id)))
            });
            if let Err(error) = result {
                let damage = [ErrorCode::DatabaseCorrupt, ErrorCode::NotADatabase];
                assert!(!damage.contains(&error.sqlite_error_code().unwrap()));
                crate::harness::waiting::pause();
            }
        }
        done
    };
    let done = std::thread::scope(|scope| {
        let _stop = Stop(&is_done);
        let paths = [0, 0, 1, 1, 2, 2].map(|node| path_on(&cluster, node));
        let clients = paths.map(|path| scope.spawn(|| client(path)));
        let progress = || {
            let goal = commits.load(SeqCst) + 20;
            until("transfers", || (commits.load(SeqCst) > goal).then_some(()));
        };
        for (node, daemon) in daemons.iter_mut().enumerate().take(2) {
            progress();
            let leader = cluster.leader();
            cluster.nodes[leader].kill();
            progress();
            cluster.spawn(leader);
            cluster.wait_until_ready();
            daemon.process.kill().unwrap();
            *daemon = Daemon::start(&cluster, node);
        }
        progress();
        is_done.store(true, SeqCst);
        clients.map(|client| client.join().unwrap()).concat()
    });
    cluster.check_ledger(&done.into_iter().collect(), &Default::default());
    assert_eq!(cluster.query_all("PRAGMA integrity_check"), json!([["ok"]]));
    cluster.assert_same_checksums();
}

/// Stops the clients even if the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

#[test]
#[ignore = "needs FUSE"]
fn failures_are_errors_after_which_the_connection_works() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Mounted::start(&[]);
    let daemon = Daemon::start(&cluster, 0);
    let connection = daemon.open();
    let schema = "PRAGMA synchronous = OFF; CREATE TABLE t (x); INSERT INTO t VALUES (1)";
    connection.execute_batch(schema).unwrap();

    // The new database has the same schema cookie, and another table at the same page.
    let other = directory.path().join("other.db");
    let schema = "CREATE TABLE u (x); INSERT INTO u VALUES (2)";
    open(&other).unwrap().execute_batch(schema).unwrap();
    cluster.load(1, &other);
    let error = number(&connection, "SELECT x FROM t").unwrap_err();
    assert!(error.to_string().contains("no such table"), "{error}");

    let invalid = "PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = 'nonsense'";
    assert_eq!(
        code(connection.execute_batch(invalid)),
        ffi::SQLITE_IOERR_WRITE
    );
    connection
        .execute_batch("BEGIN; UPDATE u SET x = 3")
        .unwrap();
    cluster.nodes[0].kill();
    assert_eq!(
        code(connection.execute_batch("COMMIT")),
        ffi::SQLITE_IOERR_WRITE
    );
    assert_eq!(
        code(number(&connection, "SELECT x FROM u")),
        ffi::SQLITE_IOERR_READ
    );
    cluster.spawn(0);
    cluster.wait_until_ready();
    assert_eq!(number(&connection, "SELECT x FROM u").unwrap(), 2);
}

#[test]
#[ignore = "needs FUSE"]
fn the_activity_names_the_application() {
    let cluster = Mounted::start(&[]);
    let daemon = Daemon::start(&cluster, 0);
    // A test doesn't run on the main thread, so the kernel reports another ID than the process's.
    let connection = daemon.open();
    connection.execute_batch("BEGIN IMMEDIATE").unwrap();
    let address = format!("--addr={}", cluster.nodes[0].http);
    let listed = sqlrep(&["activity", "--json", &address], "");
    let expected = format!("process {} (cluster-", std::process::id());
    assert!(listed.out.contains(&expected), "{listed:?}");
}

#[test]
#[ignore = "needs FUSE"]
fn a_read_only_mount_rejects_writes() {
    let mut cluster = crate::harness::cluster::Cluster::new(1);
    let node = &mut cluster.nodes[0];
    let [marker, path] = ["db", "app"].map(|name| node.directory.with_extension(name));
    let mount = format!("--mount-read-only={}", marker.display());
    node.spawn(&["--mode=page".to_owned(), mount]);
    until("the node is ready", || node.is_ready().then_some(()));
    node.execute_ok("CREATE TABLE t AS SELECT 1 AS x");
    let daemon = Daemon::start_at(&marker, path, "info");
    let connection = daemon.open();
    assert_eq!(number(&connection, "SELECT x FROM t").unwrap(), 1);
    assert_eq!(
        code(connection.execute_batch("DELETE FROM t")),
        ffi::SQLITE_READONLY
    );
}

#[test]
#[ignore = "needs FUSE"]
fn a_link_passes_to_another_cluster_only_with_its_marker() {
    let mut cluster = Mounted::start(&[]);
    let replace_cluster = |cluster: &mut Mounted, keeps_directory: bool| {
        for node in 0..3 {
            cluster.nodes[node].kill();
            fs::remove_dir_all(&cluster.nodes[node].directory).unwrap();
            fs::remove_file(cluster.marker(node)).unwrap();
            if !keeps_directory {
                fs::remove_file(Marker::guard_path(&cluster.marker(node))).unwrap();
            }
        }
        (0..3).for_each(|node| cluster.spawn(node));
        cluster.wait_until_ready();
    };
    let mut daemon = Daemon::start(&cluster, 0);
    replace_cluster(&mut cluster, false);
    let create = |connection: Connection| connection.execute_batch("CREATE TABLE t (x)");
    assert!(open(&daemon.path).and_then(create).is_err());
    assert_eq!(daemon.process.wait().unwrap().code(), Some(1));
    assert!(daemon.log().contains("another cluster"), "{}", daemon.log());
    let rejected = run_under_mount(&cluster, 0, "true");
    assert!(rejected.err.contains("delete the link"), "{rejected:?}");

    fs::remove_file(&daemon.path).unwrap();
    assert_eq!(run_under_mount(&cluster, 0, "true").code, Some(0));
    replace_cluster(&mut cluster, true);
    create(Daemon::start(&cluster, 0).open()).unwrap();
}

#[test]
#[ignore = "needs FUSE"]
fn a_copy_with_the_size_from_stat_is_complete_or_fails() {
    let cluster = Mounted::start(&[]);
    let grow = |table| {
        cluster.nodes[0].execute_ok(&format!("CREATE TABLE {table} (x)"));
        cluster.query_all(&format!("SELECT count(*) FROM {table}"));
    };
    grow("a");
    let daemon = Daemon::start(&cluster, 0);
    let size = || fs::metadata(&daemon.path).unwrap().len();
    assert_eq!(size(), 2 * 4096);
    grow("b");
    assert!(fs::read(&daemon.path).is_err());
    assert_eq!(size(), 3 * 4096);
    assert_eq!(fs::read(&daemon.path).unwrap().len(), 3 * 4096);
}

#[test]
#[ignore = "needs FUSE"]
fn the_command_gets_signals_and_decides_the_exit_code() {
    let cluster = Mounted::start(&[]);
    assert_eq!(run_under_mount(&cluster, 0, "exit 42").code, Some(42));
    let mut killed = mount_command(&cluster.marker(0), &path_on(&cluster, 0));
    killed.args(["--", "sh", "-c", "kill -9 $$"]);
    assert_eq!(killed.output().unwrap().status.signal(), Some(9));
    let wait = "while :; do sleep 0.1; done";
    let signaled = format!("trap 'exit 9' HUP; kill -HUP $PPID; {wait}");
    // The tests may run under `nohup`.
    let mut command = clean_command("env");
    command.args(["--default-signal=HUP", binary()]);
    command.args(mount_command(&cluster.marker(0), &path_on(&cluster, 0)).get_args());
    command.args(["--", "sh", "-c", &signaled]);
    assert_eq!(run(command, "").code, Some(9));

    let replaced = run_under_mount(&cluster, 0, &format!(r#"rm "$1"; {wait}"#));
    assert_eq!(replaced.code, Some(1));
    assert!(replaced.err.contains("replaced the link"), "{replaced:?}");

    let _daemon = Daemon::start(&cluster, 0);
    let second = run_under_mount(&cluster, 0, "true");
    assert!(second.err.contains("another sqlrep mount"), "{second:?}");
}

#[test]
#[ignore = "needs FUSE"]
fn a_link_stands_for_the_database_of_its_marker() {
    let cluster = named::start();
    let python = |node, name, sql: &str| {
        let path = named::marker(&cluster, node, &format!("{name}-app"));
        let script = "import sqlite3, sys; \
                      print(sqlite3.connect(sys.argv[1]).execute(sys.argv[2]).fetchall())";
        let mut command = program();
        command
            .arg("mount")
            .arg(named::marker(&cluster, node, name))
            .arg(&path);
        command
            .args(["--", "python3", "-c", script])
            .arg(path)
            .arg(sql);
        let run = run(command, "");
        assert_eq!(run.code, Some(0), "{}", run.err);
        run.out
    };
    for name in named::NAMES {
        python(0, name, &format!("CREATE TABLE t AS SELECT '{name}' v"));
        assert_eq!(
            python(1, name, "SELECT v FROM t"),
            format!("[('{name}',)]\n")
        );
    }
    let (link, address) = (
        named::marker(&cluster, 0, "cache-app"),
        &cluster.nodes[0].client.http,
    );
    let wrong = sqlrep(&["backup", link.to_str().unwrap(), "--addr", address], "");
    assert!(wrong.err.contains("database \"cache\""), "{wrong:?}");
}

#[test]
#[ignore = "needs FUSE"]
fn one_singleton_has_several_files() {
    super::singletons::assert_one_daemon_fences_several_files();
}

#[test]
#[ignore = "needs FUSE"]
fn pools_on_two_nodes_all_get_their_turns_and_lose_no_update() {
    let cluster = Mounted::start(&[LEASE]);
    let daemons = [0, 1].map(|node| Daemon::start(&cluster, node));
    cluster.nodes[0].execute_ok("CREATE TABLE counter AS SELECT 0 AS n");
    let (commits, is_done) = (<[AtomicU64; 8]>::default(), AtomicBool::new(false));
    let total = || commits.iter().map(|it| it.load(SeqCst)).sum::<u64>();
    let write = |connection: Connection, own: &AtomicU64| {
        while !is_done.load(SeqCst) {
            connection
                .execute_batch("UPDATE counter SET n = n + 1")
                .unwrap();
            own.fetch_add(1, SeqCst);
            let known = total();
            assert!(number(&connection, READ).unwrap().cast_unsigned() >= known);
        }
    };
    std::thread::scope(|scope| {
        let _stop = Stop(&is_done);
        for (own, daemon) in commits.iter().zip(daemons.iter().cycle()) {
            let connection = daemon.open();
            scope.spawn(move || write(connection, own));
        }
        until("every connection has committed", || {
            commits.iter().all(|it| it.load(SeqCst) >= 5).then_some(())
        });
    });
    assert_eq!(cluster.query_all(READ), json!([[total()]]));
}

#[test]
#[ignore = "needs FUSE"]
fn a_writer_gets_its_turn_in_a_long_queue() {
    let cluster = Mounted::start(&[]);
    let (daemon, is_done) = (Daemon::start(&cluster, 0), AtomicBool::new(false));
    let (connection, marker) = (daemon.open(), cluster.marker(0));
    connection.execute_batch("CREATE TABLE t (x)").unwrap();
    let count = || number(&connection, "SELECT count(*) FROM t").unwrap();
    let hog = || {
        let other = super::application::Application::Bundled.open(&marker);
        other.run("PRAGMA busy_timeout = 600000");
        while !is_done.load(SeqCst) && other.run("SELECT count(*) < 60 FROM t") == "1" {
            other.run("BEGIN IMMEDIATE; INSERT INTO t VALUES (1)");
            let end = crate::harness::waiting::now().after(Duration::from_millis(300));
            until("the work is done", || {
                (crate::harness::waiting::now() > end).then_some(())
            });
            other.run("COMMIT");
        }
    };
    std::thread::scope(|scope| {
        let _stop = Stop(&is_done);
        (0..7).for_each(|_| drop(scope.spawn(hog)));
        until("the queue is full", || (count() > 2).then_some(()));
        connection
            .execute_batch("INSERT INTO t VALUES (2)")
            .unwrap();
        assert!(connection.last_insert_rowid() < 60);
    });
}

#[test]
#[ignore = "needs FUSE"]
fn the_daemon_reports_neighbors_listings_and_real_space() {
    let (cluster, directory) = (Mounted::start(&[]), tempfile::tempdir().unwrap());
    let daemon = Daemon::start_at(&cluster.marker(0), directory.path().join("app"), "info");
    super::unreplicated::create_local(&directory.path().join("second.db"));
    super::unreplicated::wait_for_report(&cluster.nodes[1], &["second.db"]);
    assert!(daemon.log().contains("second.db") && !daemon.log().contains("only a link"));

    let mut find = Command::new("find");
    find.arg(directory.path());
    assert_eq!(run(find, "").code, Some(0));
    until("the daemon warns", || daemon.log().find("only a link"));
    let [inner, outer] =
        [&daemon.path, directory.path()].map(|it| rustix::fs::statvfs(it).unwrap());
    assert!(inner.f_blocks == outer.f_blocks && inner.f_bavail > 0);
}

#[test]
#[ignore = "needs FUSE"]
fn a_move_creates_its_named_database_with_exactly_the_committed_transactions() {
    super::takeovers::assert_a_daemon_moves_exactly_the_committed_transactions();
}

#[test]
#[ignore = "needs FUSE"]
fn a_transaction_that_is_lost_or_too_large_fails_before_its_commit() {
    let cluster = Mounted::start(&["--mount-writer-timeout=1s", "--transaction-limit=50"]);
    let daemon = Daemon::start(&cluster, 0);
    let connection = daemon.open();
    let run = |sql| connection.execute_batch(sql);
    let insert = "INSERT INTO t VALUES (randomblob(40 * 4096))";
    run("PRAGMA cache_size = 10; CREATE TABLE t (x); BEGIN").unwrap();
    run(insert).unwrap();
    assert_eq!(code(run(insert)), ffi::SQLITE_FULL);

    run("BEGIN").and_then(|()| run(insert)).unwrap();
    cluster.nodes[0].execute_ok("INSERT INTO t VALUES (7)");
    let error = until("a write fails", || {
        run("UPDATE t SET x = randomblob(40 * 4096)").err()
    });
    assert_eq!(code::<()>(Err(error)), ffi::SQLITE_IOERR_WRITE);
    assert!(daemon.log().contains("--mount-writer-timeout"));
    assert!(connection.is_autocommit());
    run(insert).unwrap();
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[2]]));
}
