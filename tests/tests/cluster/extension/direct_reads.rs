//! Clients that read the node's database file (decision 0012).
#![cfg(target_os = "linux")]

mod history;

use super::application::Application::{self, Bundled};
use super::application::{Connection, Library};
use super::mounted::Mounted;
use super::{directory, named};
use crate::harness::cluster::Cluster;
use crate::harness::command::run;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use crate::replication::divergence::corrupt_row;
pub(super) use history::{SHORT_LOG, assert_reads_match_a_plain_file};
use rusqlite::ffi::SQLITE_IOERR;
use sqlrep_pages_wire::Marker;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A table with one row per page, which is several times as large as the tiny cache.
const LARGE: &str = "CREATE TABLE large AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 \
                     FROM n LIMIT 1000) SELECT i, zeroblob(3000) FROM n";
const SUM: &str = "SELECT sum(i) FROM large";

/// Writes another marker for a mount, whose clients have a cache of 1 MiB.
pub(super) fn with_tiny_cache(path: &Path, wait: Option<Duration>) -> PathBuf {
    // A new node adds its cluster in the background, and wouldn't update the copy.
    let mut marker = until("the marker names its cluster", || {
        let marker = Marker::parse(&fs::read(path).unwrap()).unwrap();
        (!marker.cluster.is_empty()).then_some(marker)
    });
    marker.path = path.with_extension("tiny");
    marker.cache_mib = 1;
    marker.wait = wait.unwrap_or(marker.wait);
    fs::write(&marker.path, marker.to_text().unwrap()).unwrap();
    marker.path
}

/// Returns the descriptors that a process has for the files of a node, each with its file.
pub(super) fn descriptors(process: u32, node: &NodeProcess) -> Vec<(PathBuf, PathBuf)> {
    let entries = fs::read_dir(format!("/proc/{process}/fd")).unwrap();
    let with_file = |descriptor: PathBuf| Some((descriptor.clone(), descriptor.read_link().ok()?));
    let open = entries.filter_map(|entry| with_file(entry.ok()?.path()));
    open.filter(|(_, file)| file.starts_with(&node.directory))
        .collect()
}

fn direct_reads(connection: &Connection<'_>) -> u64 {
    let status = connection.status();
    let mut lines = status.lines();
    let count = lines.find_map(|line| line.strip_prefix("pages_read_directly: "));
    count.unwrap().parse().unwrap()
}

fn checkpoint(node: &NodeProcess) {
    let applied = node.metric("raft_applied_index");
    until("the checkpoint is complete", || {
        node.send("/snapshot", "").unwrap();
        (node.metric("raft_durable_index") >= applied).then_some(())
    });
}

/// Starts one node with the table [`LARGE`] in its file, after the pages of `first`.
fn start_one(first: &str, mount_flag: &str) -> (Cluster, PathBuf) {
    let mut cluster = Cluster::with_flags(1, &["--mode=page"]);
    let marker = cluster.nodes[0].directory.with_extension("db");
    let mut flags = cluster.bootstrap_flags();
    flags.push(format!("{mount_flag}={}", marker.display()));
    cluster.nodes[0].spawn(&flags);
    cluster.wait_until_ready();
    cluster.nodes[0].execute_ok(first);
    cluster.nodes[0].execute_ok(LARGE);
    checkpoint(&cluster.nodes[0]);
    (cluster, marker)
}

/// Rule 53: direct reads.
#[test]
fn reads_match_a_plain_file_during_checkpoints_and_replacements() {
    let mut cluster = Mounted::start(&SHORT_LOG);
    let (_, node) = cluster.leader_and_follower();
    let path = with_tiny_cache(&cluster.marker(node), None);
    let connections = [(); 2].map(|()| Bundled.open(&path));
    assert_reads_match_a_plain_file(&cluster, node, &connections);
    let counts = connections.each_ref().map(direct_reads);
    assert!(counts.iter().all(|count| *count > 1000), "{counts:?}");
}

#[test]
fn an_idle_client_keeps_no_space_of_a_replaced_database() {
    let (cluster, marker) = start_one("CREATE TABLE t (x)", "--mount");
    let node = &cluster.nodes[0];
    let connection = Bundled.open(marker);
    assert_eq!(connection.run(SUM), "500500");
    assert!(direct_reads(&connection) > 900);
    let [(descriptor, _)] = &descriptors(std::process::id(), node)[..] else {
        panic!("expected one descriptor");
    };
    let file = node.download("/db/backup").unwrap();
    assert_eq!(node.upload("/db/load", &file).unwrap().status, 200);
    until("the old file is empty", || {
        (descriptor.metadata().unwrap().len() == 0).then_some(())
    });
    connection.run("UPDATE large SET i = i + 1");
    assert_eq!(connection.run(SUM), "501500");
}

/// The child gives the number of every inherited descriptor to a file of its own, as a daemon may.
#[test]
fn a_forked_child_neither_reads_nor_closes_the_inherited_descriptor() {
    const PROGRAM: &str = "import os, sqlite3, sys
db = sqlite3.connect(sys.argv[1])
read = lambda: db.execute(sys.argv[2]).fetchone()[0]
read()
if os.fork():
    sys.exit(os.wait()[1] != 0)
os.closerange(3, 50)
own = [os.open('/dev/zero', os.O_RDONLY) for _ in range(3, 50)]
print(read(), read())
assert all(os.readlink(f'/proc/self/fd/{it}') == '/dev/zero' for it in own)
assert any(os.path.realpath(it).endswith('main.db') for it in os.scandir('/proc/self/fd'))";
    let (_cluster, marker) = start_one("CREATE TABLE t (x)", "--mount");
    let library = Library::new();
    let mut python = library.preloaded("python3");
    python
        .args(["-c", PROGRAM])
        .arg(with_tiny_cache(&marker, None))
        .arg(SUM);
    let ran = run(python, "");
    assert!(
        ran.code == Some(0) && ran.out.starts_with("500500 500500"),
        "{ran:?}"
    );
}

/// Rule 16: a quarantined node serves no reads.
#[test]
fn a_damaged_page_is_never_read_and_the_quarantine_ends_open_transactions() {
    let damaged =
        "CREATE TABLE t AS SELECT printf('the same %.3000c', 'x') v FROM (VALUES (1), (2))";
    let (cluster, marker) = start_one(damaged, "--mount");
    let path = with_tiny_cache(&marker, Some(Duration::from_secs(2)));
    let [first, open] = [(); 2].map(|()| Bundled.open(&path));
    open.run(&format!("PRAGMA cache_size = 10; BEGIN; {SUM}"));
    assert!(direct_reads(&open) > 500);
    corrupt_row(&cluster.nodes[0]);
    let read = first.try_run("SELECT count(*) FROM t WHERE v GLOB 'the same*'");
    assert_eq!(read.unwrap_err() & 0xff, SQLITE_IOERR);
    let error = until("the transaction fails", || open.try_run(SUM).err());
    assert_eq!(error & 0xff, SQLITE_IOERR);
}

#[test]
fn a_read_only_mount_passes_no_file_to_the_nodes_own_user() {
    let (cluster, marker) = start_one("CREATE TABLE t (x)", "--mount-read-only");
    let connection = Bundled.open(marker);
    assert_eq!(connection.run(SUM), "500500");
    assert_eq!(descriptors(std::process::id(), &cluster.nodes[0]), []);
}

#[test]
fn a_client_gets_only_the_file_of_its_own_database() {
    let cluster = named::start();
    let node = &cluster.nodes[0];
    let open = |name| Bundled.open(named::marker(&cluster, 0, name));
    let application = Application::python();
    for name in named::NAMES {
        application
            .open(named::marker(&cluster, 0, name))
            .run(LARGE);
    }
    checkpoint(node);
    let mut files = BTreeSet::new();
    for (count, name) in (1..).zip(named::NAMES) {
        let connection = open(name);
        assert_eq!(connection.run(SUM), "500500");
        assert!(direct_reads(&connection) > 900, "{name}");
        files.extend(
            descriptors(std::process::id(), node)
                .into_iter()
                .map(|it| it.1),
        );
        assert_eq!(files.len(), count, "{files:?}");
    }
}

#[test]
fn a_file_in_a_mounted_directory_is_read_directly() {
    let cluster = directory::start(1);
    let path = directory::directory(&cluster, 0).join("a.db");
    Application::python().open(&path).run(LARGE);
    checkpoint(&cluster.nodes[0]);
    let application = Application::python();
    let connection = application.open(&path);
    assert_eq!(connection.run(SUM), "500500");
    assert!(direct_reads(&connection) > 900);
}
