//! Rule 48: with `--mount-reads=lease`, an application never misses a write, even if its node is
//! frozen or cut off.

use super::application::Application::{self, Bundled};
use super::mounted::{Mounted, metric};
use crate::harness::cluster::Cluster;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::{pause, until};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

pub(super) const LEASE: &str = "--mount-reads=lease";
pub(super) const READ: &str = "SELECT n FROM counter";

/// The name of the shared cache in `/proc`.
const CACHE: &str = "/memfd:sqlrep-pages (deleted)";

/// Reads until `node` has a lease, and then calls `cut` to separate it from the cluster. Checks
/// that a read sees a write through `other` that has completed, although `heal` is called only
/// later.
pub(super) fn assert_read_misses_no_write(
    [node, other]: [&NodeProcess; 2],
    read: impl Fn() -> Option<u64>,
    [cut, heal]: [&(dyn Fn() + Sync); 2],
) {
    let before = until("a read uses the lease", || {
        let misses = metric(node, "mount_lease_misses_total");
        let value = read()?;
        (metric(node, "mount_lease_misses_total") == misses).then_some(value)
    });
    cut();
    let update = serde_json::json!([format!("UPDATE counter SET n = {before} + 1")]);
    until("the write completes", || {
        let (status, _) = other.post("/db/execute", &update).ok()?;
        (status == 200).then_some(())
    });
    std::thread::scope(|scope| {
        // A correct read waits for this, and a stale one returns first.
        scope.spawn(|| {
            (0..5).for_each(|_| pause());
            heal();
        });
        assert_eq!(until("a read succeeds", &read), before + 1);
    });
}

#[test]
fn application_of_a_frozen_node_misses_no_write() {
    let mut cluster = Mounted::start(&[LEASE]);
    cluster.nodes[0].execute_ok("CREATE TABLE counter AS SELECT 0 AS n");
    for offset in [1, 0] {
        let frozen = (cluster.leader() + offset) % 3;
        let connection = Bundled.open(cluster.marker(frozen));
        let (node, other) = (&cluster.nodes[frozen], &cluster.nodes[(frozen + 1) % 3]);
        let read = || connection.try_run(READ).ok()?.parse().ok();
        assert_read_misses_no_write([node, other], read, [&|| node.pause(), &|| node.resume()]);
    }
}

/// Forwards connections to `target`, and delays their bytes while `is_cut` is set.
pub(super) fn start_relay(target: String, is_cut: Arc<AtomicBool>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let copy = |mut from: TcpStream, mut to: TcpStream, is_cut: Arc<AtomicBool>| {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(bytes @ 1..) = from.read(&mut buffer) {
            while is_cut.load(SeqCst) {
                pause();
            }
            if to.write_all(&buffer[..bytes]).is_err() {
                break;
            }
        }
        to.shutdown(Shutdown::Both).ok();
    };
    let thread = |work: Box<dyn FnOnce() + Send>| {
        #[allow(clippy::disallowed_methods, reason = "the relay isn't part of a node")]
        drop(std::thread::spawn(work));
    };
    thread(Box::new(move || {
        for near in listener.incoming().flatten() {
            let Ok(far) = TcpStream::connect(&target) else {
                continue;
            };
            for (from, to) in [(&near, &far), (&far, &near)] {
                let (from, to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                let is_cut = is_cut.clone();
                to.set_nodelay(true).unwrap();
                thread(Box::new(move || copy(from, to, is_cut)));
            }
        }
    }));
    address
}

/// The node can still request leases, but receives no entries.
#[test]
fn application_of_a_partitioned_read_replica_misses_no_write() {
    let mut cluster = Cluster::with_flags(1, &["--mode=page", LEASE]);
    cluster.start_all();
    cluster.nodes[0].execute_ok("CREATE TABLE counter AS SELECT 0 AS n");
    let (mut replica, is_cut) = (cluster.new_node(2), Arc::<AtomicBool>::default());
    let (marker, mut flags) = (replica.directory.with_extension("db"), cluster.join_flags());
    let relay = start_relay(replica.raft.clone(), is_cut.clone());
    flags.extend([
        "--non-voter".to_owned(),
        format!("--raft-adv-addr={relay}"),
        format!("--mount={}", marker.display()),
    ]);
    replica.spawn(&flags);
    cluster.nodes.push(replica);
    cluster.wait_until_ready();
    let connection = Bundled.open(marker);
    let read = || connection.try_run(READ).ok()?.parse().ok();
    let (cut, heal) = (
        || is_cut.store(true, SeqCst),
        || is_cut.store(false, SeqCst),
    );
    let nodes = [&cluster.nodes[1], &cluster.nodes[0]];
    assert_read_misses_no_write(nodes, read, [&cut, &heal]);
}

#[test]
#[cfg(target_os = "linux")]
fn process_finds_the_pages_that_another_process_has_read_until_they_change() {
    let cluster = Mounted::start(&[LEASE]);
    cluster.nodes[0].execute_ok(
        "CREATE TABLE t AS WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n WHERE x \
         < 1000) SELECT x, zeroblob(3000) FROM n",
    );
    let rows = Vec::from_iter((1..=50).map(|row| (row * 20).to_string()));
    let sum = format!("SELECT sum(x) FROM t WHERE rowid IN ({})", rows.join(","));
    // A process keeps only the pages that it has requested from the node.
    let requested_pages = |expected: &str| {
        let application = Application::python();
        let connection = application.open(cluster.marker(1));
        assert_eq!(connection.run(&sum), expected);
        let status = connection.status();
        let count = status
            .lines()
            .find_map(|it| it.strip_prefix("cached_pages: "));
        count.unwrap().parse::<u32>().unwrap()
    };
    assert!(requested_pages("25500") > 50);
    assert!(requested_pages("25500") < 15);
    cluster.nodes[2].execute_ok("UPDATE t SET x = x + 1 WHERE rowid IN (500, 600)");
    assert!(requested_pages("25502") < 20);
}

#[test]
#[cfg(target_os = "linux")]
fn idle_connection_does_not_keep_the_shared_cache_of_a_dead_node() {
    let mut cluster = Mounted::start(&[LEASE]);
    cluster.nodes[0].execute_ok("CREATE TABLE counter AS SELECT 0 AS n");
    let files = std::fs::read_dir(format!("/proc/{}/fd", cluster.nodes[1].pid())).unwrap();
    let is_cache = |path: &PathBuf| path.read_link().is_ok_and(|it| it.starts_with(CACHE));
    let cache = files.map(|file| file.unwrap().path()).find(is_cache);
    let inode = format!(" {} ", cache.unwrap().metadata().unwrap().ino());
    let is_mapped = || {
        let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
        (maps.lines()).any(|line| line.contains(&inode) && line.ends_with(CACHE))
    };
    let [idle, busy] = [(); 2].map(|()| Bundled.open(cluster.marker(1)));
    assert!(is_mapped());
    cluster.nodes[1].kill();
    cluster.spawn(1);
    until("a read succeeds", || busy.try_run(READ).ok());
    assert!(!is_mapped());
    assert_eq!(idle.run(READ), "0");
}

#[test]
fn shared_cache_respects_the_file_size_limit() {
    let mut cluster = Cluster::new(1);
    let node = &mut cluster.nodes[0];
    let marker = node.directory.with_extension("db");
    let mount = format!("--mount={}", marker.display());
    let flags = ["--mode=page", "--log-segment-size=4MiB", LEASE, &mount];
    let original = node.command(&flags.map(str::to_owned));
    let mut limited = Command::new("sh");
    limited.args(["-c", "ulimit -f 100000 && exec \"$@\"", "sh"]);
    (limited.arg(original.get_program())).args(original.get_args());
    node.spawn_as(limited);
    cluster.wait_until_ready();
    cluster.nodes[0].execute_ok("CREATE TABLE counter AS SELECT 0 AS n");
    assert_eq!(Bundled.open(marker).run(READ), "0");
}

#[test]
fn leadership_moves_to_the_node_with_the_highest_priority() {
    let mut cluster = Mounted::start(&[LEASE, "--leader-priority=-1"]);
    let (_, preferred) = cluster.leader_and_follower();
    cluster.nodes[preferred].stop();
    cluster.nodes[preferred].spawn(&["--mode=page".to_owned()]);
    until("the leadership moves", || {
        (cluster.leader() == preferred).then_some(())
    });
}
