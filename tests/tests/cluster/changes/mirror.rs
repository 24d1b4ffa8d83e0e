//! `--mirror`: each node maintains a plain SQLite file, which Python's SQLite reads concurrently.
//! These tests need `python3`.

use crate::harness::cluster::Cluster;
use crate::harness::load::writers;
use crate::harness::mode::test_in_both_modes;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::{pause, until};
use rusqlite::Connection;
use serde_json::json;
use sqlrep_env::{Clock, SystemClock};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A script that reads the mirror until its standard input is closed, and then prints the number of
/// reads. It asserts that every state it sees is consistent.
const READER: &str = r#"
import sqlite3, sys, threading
over = threading.Event()
threading.Thread(target=lambda: (sys.stdin.read(), over.set()), daemon=True).start()
looks = 0
while not over.is_set() or looks == 0:
    if looks % 20 == 0:
        database = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=60)
    database.execute("BEGIN")
    sums = []
    for _ in range(2):
        sums.append(database.execute("SELECT sum(n), count(*) FROM accounts").fetchone())
        sound = database.execute("PRAGMA integrity_check").fetchall()
        assert sound == [("ok",)], sound
    assert sums == [(1000, 2), (1000, 2)], sums
    database.execute("COMMIT")
    looks += 1
print(looks)
"#;

/// The initial contents of the database.
const ACCOUNTS: &str = "CREATE TABLE accounts (id INTEGER PRIMARY KEY, n INTEGER); \
                        INSERT INTO accounts VALUES (1, 1000), (2, 0); CREATE TABLE notes (text)";

struct Reader(Child);

impl Reader {
    fn start(mirror: &Path) -> Self {
        let mut command = Command::new("python3");
        command.args(["-c", READER]).arg(mirror);
        let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        Self(pipes.spawn().expect("failed to start python3"))
    }

    /// Stops the reader and returns its number of reads.
    fn finish(mut self) -> u64 {
        drop(self.0.stdin.take());
        let mut output = String::new();
        let mut out = self.0.stdout.take().unwrap();
        out.read_to_string(&mut output).unwrap();
        assert!(
            self.0.wait().unwrap().success(),
            "the reader failed; see its standard error"
        );
        output.trim().parse().unwrap()
    }
}

fn mirror_of(node: &NodeProcess) -> PathBuf {
    node.directory.with_extension("mirror.db")
}

fn flags(node: &NodeProcess, mut others: Vec<String>) -> Vec<String> {
    others.push(format!("--mirror={}", mirror_of(node).display()));
    others
}

/// Zeroes the header fields that may differ: the journal mode and the change counters.
fn normalize_header(mut file: Vec<u8>) -> Vec<u8> {
    for part in [18..20, 24..28, 40..44, 92..96] {
        file[part].fill(0);
    }
    file
}

/// Waits until the mirror is byte-identical to a backup of the node.
fn wait_until_mirrored(node: &NodeProcess) {
    until(
        &format!("the mirror of node {} matches its database", node.id),
        || {
            let mut mirror = Connection::open(mirror_of(node)).unwrap();
            let mirror = mirror.serialize("main").ok()?.to_vec();
            let database = node.download("/db/backup?level=none").ok()?;
            (normalize_header(mirror) == normalize_header(database)).then_some(())
        },
    );
}

fn wait_for_accounts(node: &NodeProcess) {
    until("the mirror has the accounts", || {
        let mirror = Connection::open(mirror_of(node)).ok()?;
        let count = mirror.query_row("SELECT count(*) FROM accounts", [], |row| row.get(0));
        (count == Ok(2)).then_some(())
    });
}

/// Starts writers that transfer money and insert notes until `stop` is set. A transaction that
/// fails during a leader change has no effect.
fn load(cluster: &Cluster, stop: &Arc<AtomicBool>) -> Vec<std::thread::JoinHandle<()>> {
    let clients: Vec<_> = cluster
        .nodes
        .iter()
        .map(|node| node.client.clone())
        .collect();
    writers(clients.len(), stop, move |from, id| {
        let body = json!([
            ["UPDATE accounts SET n = n - ? WHERE id = 1", id % 7],
            ["INSERT INTO notes VALUES (hex(zeroblob(?)))", id % 900],
            ["UPDATE accounts SET n = n + ? WHERE id = 2", id % 7],
        ]);
        if clients[from]
            .post("/db/execute?transaction", &body)
            .is_err()
        {
            pause();
        }
    })
}

/// Builds a database with the same accounts, whose tables are on different pages.
fn build_other_database(temp_dir: &Path) -> Vec<u8> {
    let path = temp_dir.join("another.db");
    let database = Connection::open(&path).unwrap();
    let first = "CREATE TABLE first (a, b); INSERT INTO first VALUES (1, zeroblob(300000));";
    database
        .execute_batch(&format!("{first} {ACCOUNTS}"))
        .unwrap();
    drop(database);
    std::fs::read(path).unwrap()
}

/// Measures the delay from the acknowledgment of a write until it appears in the mirror. Returns
/// the delays in ascending order.
fn delays(node: &NodeProcess) -> Vec<Duration> {
    let (clock, mirror) = (
        SystemClock::start(),
        Connection::open(mirror_of(node)).unwrap(),
    );
    let mut delays: Vec<_> = (0..50)
        .map(|tick| {
            node.execute_ok(&format!("INSERT INTO notes VALUES ('tick {tick}')"));
            let acknowledged_at = clock.now();
            let text = format!("SELECT 1 FROM notes WHERE text = 'tick {tick}'");
            while !mirror.prepare_cached(&text).unwrap().exists([]).unwrap() {
                std::thread::yield_now();
            }
            clock.now().since(acknowledged_at)
        })
        .collect();
    delays.sort_unstable();
    delays
}

fn mirror_is_consistent_through_schema_changes_loads_and_kills() {
    let mut cluster = Cluster::new(3);
    let bootstrap_flags = cluster.bootstrap_flags();
    for node in &mut cluster.nodes {
        node.spawn(&flags(node, bootstrap_flags.clone()));
    }
    cluster.wait_until_ready();
    for sql in ACCOUNTS.split("; ") {
        cluster.nodes[0].execute_ok(sql);
    }
    let mut replica = cluster.new_node(4);
    let mut join_flags = cluster.join_flags();
    join_flags.push("--non-voter".to_owned());
    replica.spawn(&flags(&replica, join_flags));
    let nodes = || cluster.nodes.iter().chain([&replica]);
    nodes().for_each(wait_for_accounts);
    let readers: Vec<Reader> = nodes()
        .map(|node| Reader::start(&mirror_of(node)))
        .collect();

    let stop = Arc::new(AtomicBool::new(false));
    let writers = load(&cluster, &stop);
    let temp_dir = tempfile::tempdir().unwrap();
    for (round, node) in cluster.nodes.iter().enumerate() {
        node.execute_ok(&format!("CREATE TABLE t{round} (a UNIQUE, b)"));
        node.execute_ok(&format!("INSERT INTO t{round} VALUES (1, 2)"));
        node.execute_ok("DELETE FROM notes WHERE rowid % 2 = 0");
        node.execute_ok("VACUUM");
        node.execute_ok(&format!("ALTER TABLE t{round} ADD COLUMN c"));
    }
    let response = cluster.nodes[1].upload("/db/load", &build_other_database(temp_dir.path()));
    assert_eq!(response.unwrap().status, 200);
    cluster.nodes[1].execute_ok("DROP TABLE first");
    cluster.nodes[2].kill();
    cluster.nodes[0].execute_ok("CREATE TABLE meanwhile (a)");
    let again = flags(&cluster.nodes[2], bootstrap_flags);
    cluster.nodes[2].spawn(&again);
    cluster.wait_until_ready();
    cluster.nodes[2].execute_ok("INSERT INTO meanwhile VALUES (1)");

    stop.store(true, Ordering::Release);
    for writer in writers {
        writer.join().unwrap();
    }
    cluster.query_all("SELECT count(*) FROM notes");
    cluster
        .nodes
        .iter()
        .chain([&replica])
        .for_each(wait_until_mirrored);
    let read_counts: Vec<u64> = readers.into_iter().map(Reader::finish).collect();
    println!("states read: {read_counts:?}");
    let delays = delays(&cluster.nodes[0]);
    println!(
        "mirror lag after acknowledgment: median {:?}, maximum {:?}",
        delays[25], delays[49]
    );
}

#[test]
fn unwritable_mirror_is_reported_and_catches_up_later() {
    let mut cluster = Cluster::new(1);
    let temp_dir = tempfile::tempdir().unwrap();
    let path = temp_dir.path().join("later/app.db");
    let node = &mut cluster.nodes[0];
    let flag = format!("--mirror={}", path.display());
    node.spawn(std::slice::from_ref(&flag));
    let wait_for_metric = |node: &NodeProcess, line: &str| {
        until(line, || {
            let (_, text) = node.get("/metrics")?;
            text.lines().any(|one| one == line).then_some(())
        });
    };
    until("the node is ready", || node.is_ready().then_some(()));
    node.execute_ok("CREATE TABLE t (a)");
    wait_for_metric(node, "sqlrep_mirror_failing 1");
    assert!(node.stderr().contains("failed to update the mirror"));
    // An unrelated file already exists at the mirror's path.
    std::fs::create_dir(path.parent().unwrap()).unwrap();
    std::fs::write(&path, "my notes").unwrap();
    until("the node rejects the file", || {
        node.stderr().contains("is not a mirror").then_some(())
    });
    node.execute_ok("INSERT INTO t VALUES (1)");
    assert_eq!(std::fs::read(&path).unwrap(), b"my notes");
    std::fs::remove_file(&path).unwrap();
    wait_for_metric(node, "sqlrep_mirror_failing 0");
    let mirror = Connection::open(&path).unwrap();
    let found: i64 = mirror
        .query_row("SELECT a FROM t", [], |row| row.get(0))
        .unwrap();
    assert_eq!(found, 1);
}

#[test]
fn mirror_stays_as_it_is_while_a_wiped_node_catches_up() {
    const ROWS: i64 = 100;
    let mut cluster = Cluster::new(3);
    let bootstrap_flags = cluster.bootstrap_flags();
    for node in &mut cluster.nodes {
        node.spawn(&flags(node, bootstrap_flags.clone()));
    }
    cluster.wait_until_ready();
    cluster.nodes[0].execute_ok("CREATE TABLE t (a)");
    let insert = "INSERT INTO t VALUES (randomblob(30000))";
    for _ in 0..ROWS {
        cluster.nodes[0].execute_ok(insert);
    }
    let mirror = Connection::open(mirror_of(&cluster.nodes[2])).unwrap();
    let rows = || mirror.query_row("SELECT count(*) FROM t", [], |row| row.get::<_, i64>(0));
    until("the mirror has every row", || {
        (rows() == Ok(ROWS)).then_some(())
    });

    cluster.nodes[2].kill();
    std::fs::remove_dir_all(&cluster.nodes[2].directory).unwrap();
    let leader = cluster.leader();
    cluster.nodes[leader].execute_ok(insert);
    let again = flags(&cluster.nodes[2], bootstrap_flags);
    cluster.nodes[2].spawn(&again);
    until("the mirror has the new row", || {
        let rows = rows().unwrap();
        assert!(rows >= ROWS, "the mirror went back to {rows} rows");
        (rows > ROWS).then_some(())
    });
}

test_in_both_modes!(mirror_is_consistent_through_schema_changes_loads_and_kills,);
