//! A node whose database diverges is detected, quarantined, repaired from the leader and returned
//! to service.
//!
//! The tests run three complete nodes with simulated disks, network and time. They damage a data
//! directory while its node is stopped, so the node needs no fault-injection hooks.
use super::mode::test_in_both_modes;
use super::world::{World, rows, simulated, write};
use sqlrep_core::{NodeId, ReadLevel, WriteError};
use sqlrep_disk::{Disk, OpenMode, SimulatedDisk};
use sqlrep_node::Node;
use sqlrep_service::Role;
use sqlrep_sql::{Request, Value};
use sqlrep_store::{Checksum, InstallEnd, Options, PageNumber, PinKind, Store, page_hash};
use std::sync::Arc;
use std::time::Duration;

const ROWS: i64 = 300;

/// Reinstalls the database on `disk` with one letter changed, keeping all its hashes, checksums and
/// positions consistent.
pub(crate) fn alter_database(disk: &SimulatedDisk) {
    let store = Store::open(Options::new(Arc::new(disk.clone()))).unwrap();
    let pin = store.pin(PinKind::Backup);
    let end = pin.end().clone();
    let size = store.page_size();
    let mut images = Vec::new();
    for page in 1..=end.pages.0 {
        let mut image = vec![0; size.bytes() as usize];
        pin.read(PageNumber::new(page).unwrap(), 0, &mut image)
            .unwrap();
        images.push(image);
    }
    let found = images.iter_mut().find_map(|image| {
        let at = image.windows(8).position(|window| window == b"the same")?;
        Some(&mut image[at])
    });
    *found.unwrap() = b'T';
    let mut checksum = Checksum(0);
    for (page, image) in (1..).zip(&images) {
        checksum.0 ^= page_hash(PageNumber::new(page).unwrap(), image);
    }
    assert_ne!(checksum, end.checksum);
    let mut installer = store
        .begin_install(InstallEnd {
            position: end.position.unwrap(),
            pages: end.pages,
            checksum,
            side: end.side.clone(),
        })
        .unwrap();
    for (page, image) in (1..).zip(&images) {
        installer
            .write(PageNumber::new(page).unwrap(), image)
            .unwrap();
    }
    installer.complete().unwrap();
    drop(pin);
    store.install(installer).unwrap();
}

/// Flips a bit in the middle of the live base file.
pub(crate) fn corrupt_page(disk: &SimulatedDisk) {
    corrupt_at(disk, |size| size / 2);
}

fn corrupt_at(disk: &SimulatedDisk, at: impl Fn(u64) -> u64) {
    let generation = Store::open(Options::new(Arc::new(disk.clone())))
        .unwrap()
        .generation();
    let file = disk
        .open(&format!("db/{generation}/main.db"), OpenMode::Existing)
        .unwrap();
    let at = at(file.size().unwrap());
    let mut byte = [0];
    file.read_exact_at(at, &mut byte).unwrap();
    file.write_at(at, &[byte[0] ^ 4]).unwrap();
    file.sync().unwrap();
}

/// Returns whether the live generation is marked as distrusted. The previous generation may still
/// exist.
fn is_distrusted(disk: &SimulatedDisk) -> bool {
    let generations = disk.list("db").unwrap();
    let newest = generations
        .iter()
        .filter_map(|name| name.parse::<u64>().ok())
        .max();
    let files = disk.list(&format!("db/{}", newest.unwrap())).unwrap();
    files.contains(&"distrusted".to_owned())
}

fn repairs(node: &Node) -> String {
    let status = node.status();
    status.metrics["state_repairs_total"].to_string()
}

/// Waits until all nodes are in service and have the same state.
pub(crate) async fn wait_until_converged(nodes: &[Node]) {
    for _ in 0..6000 {
        let state = |node: &Node| {
            let status = node.status();
            (
                status.log.applied,
                status.sqlite.checksum,
                status.out_of_service,
            )
        };
        let first = state(&nodes[0]);
        if first.2.is_none() && nodes.iter().all(|node| state(node) == first) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let statuses = nodes.iter().map(|node| format!("{:?}\n", node.status()));
    panic!(
        "the nodes did not converge within 60 s: {}",
        statuses.collect::<String>()
    );
}

/// Waits until the damaged node has been repaired and all nodes have converged.
async fn wait_until_repaired(nodes: &[Node], damaged: usize) {
    while repairs(&nodes[damaged]) != "1" {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    wait_until_converged(nodes).await;
}

pub(crate) async fn assert_rows_intact(nodes: &[Node], count: i64) {
    for node in nodes {
        for level in [ReadLevel::None, ReadLevel::Linearizable] {
            let sql = "SELECT count(*), sum(text LIKE '%T%' COLLATE BINARY AND text GLOB 'T*') FROM t WHERE id > 0";
            let found = rows(node, sql, level).await.unwrap();
            assert_eq!(found, [[Value::Integer(count), Value::Integer(0)]]);
        }
    }
}

/// Forces elections until the node at index `wanted` is the leader.
async fn elect(world: &World, nodes: &[Node], wanted: usize) {
    for _ in 0..100 {
        let leads = |node: &Node| node.status().role == Role::Leader;
        while !nodes.iter().any(leads) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        if leads(&nodes[wanted]) {
            return;
        }
        let leader = nodes.iter().position(leads).unwrap();
        world.network.isolate(nodes[leader].id());
        let others = || nodes.iter().enumerate().filter(|(at, _)| *at != leader);
        while !others().any(|(_, node)| leads(node)) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        world.network.heal();
        while leads(&nodes[leader]) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    panic!("node {wanted} was never elected");
}

/// Rules 16 and 31: the checksums in the log detect a database that has diverged even though its
/// hashes are consistent, on a follower and on the leader. The other two nodes agree, so the
/// diverged node is repaired.
fn diverged_node_is_detected_and_repaired() {
    for (damaged, leader) in [(0, 0), (1, 1), (0, 1), (1, 2), (2, 0)] {
        simulated(async || {
            let mut world = World::new(11);
            world.populate(ROWS).await;
            alter_database(&world.disks[damaged]);
            let nodes = world.ready().await;
            elect(&world, &nodes, leader).await;
            // Write twice, because the checksum after an entry is sent with the next entry.
            for id in [-1, -2] {
                let sql = format!("INSERT INTO t VALUES ({id}, 'new')");
                let written = Box::pin(nodes[leader].execute(Request::execute(sql))).await;
                // A leader that detects its own divergence reports the outcome of its write as
                // unknown.
                let is_unknown = matches!(written, Err(WriteError::Unknown { .. }));
                assert!(
                    written.is_ok() || (is_unknown && leader == damaged),
                    "{written:?}"
                );
            }
            wait_until_repaired(&nodes, damaged).await;
            assert_rows_intact(&nodes, ROWS).await;
        });
    }
}

/// Rules 11 and 16: a repair transfers only the pages that differ.
fn repair_transfers_only_the_pages_that_differ() {
    let damages: [fn(&SimulatedDisk); 2] = [alter_database, corrupt_page];
    for damage in damages {
        simulated(async || {
            let mut world = World::new(15);
            world.populate(ROWS).await;
            let nodes = world.ready().await;
            let more = "WITH n(i) AS (SELECT 1000 UNION ALL SELECT i + 1 FROM n WHERE i < 5000)
                        INSERT INTO t SELECT i, 'more of it ' || i || hex(zeroblob(100)) FROM n";
            write(&nodes[0], more.to_owned()).await;
            wait_until_converged(&nodes).await;
            for node in nodes {
                Box::pin(node.stop()).await;
            }
            let damaged = 1;
            damage(&world.disks[damaged]);
            let nodes = world.ready().await;
            write(&nodes[0], "INSERT INTO t VALUES (-1, 'new')".to_owned()).await;
            let all = "SELECT count(*), count(text) FROM t";
            let _read = rows(&nodes[damaged], all, ReadLevel::None).await;
            wait_until_repaired(&nodes, damaged).await;
            let sum = |name: &str| -> f64 {
                let metric = |node: &Node| node.status().metrics[name];
                nodes.iter().map(metric).sum()
            };
            let pages = nodes[0].status().metrics["store_pages"];
            assert!(pages > 200.0, "{pages} pages");
            let skipped = sum("snapshot_skipped_pages_total");
            let bytes = sum("snapshot_sent_bytes_total");
            assert!(skipped >= pages - 8.0, "{skipped} of {pages} pages");
            assert!(bytes < 9.0 * 4096.0, "{bytes} bytes for {pages} pages");
        });
    }
}

/// Rules 7, 16 and 31: a read that hits a page corrupted on disk fails, and the node is repaired.
fn node_with_a_corrupt_page_is_repaired() {
    for damaged in 0..3 {
        simulated(async || {
            let mut world = World::new(12);
            world.populate(ROWS).await;
            corrupt_page(&world.disks[damaged]);
            let nodes = world.ready().await;
            let all = "SELECT count(*), count(text) FROM t";
            assert_eq!(rows(&nodes[damaged], all, ReadLevel::None).await, None);
            wait_until_repaired(&nodes, damaged).await;
            assert_rows_intact(&nodes, ROWS).await;
        });
    }
}

/// SQLite can't open a database whose first page is corrupt. The node must still start, so that it
/// can be repaired.
fn node_with_a_corrupt_first_page_starts_and_is_repaired() {
    simulated(async || {
        let mut world = World::new(14);
        world.populate(ROWS).await;
        let damaged = 2;
        corrupt_at(&world.disks[damaged], |_| 100);
        let nodes = world.start().await;
        assert_eq!(
            rows(&nodes[damaged], "SELECT 1", ReadLevel::None).await,
            None
        );
        wait_until_repaired(&nodes, damaged).await;
        assert_rows_intact(&nodes, ROWS).await;
        assert!(!is_distrusted(&world.disks[damaged]));
    });
}

/// A quarantined node that stops before its repair is still quarantined after a restart.
fn quarantine_persists_across_a_restart() {
    simulated(async || {
        let mut world = World::new(13);
        world.populate(ROWS).await;
        let damaged = 1;
        corrupt_page(&world.disks[damaged]);
        let nodes = world.ready().await;
        for id in 1..=3u64 {
            world.network.isolate(NodeId::new(id).unwrap());
        }
        let all = "SELECT count(*), count(text) FROM t";
        assert_eq!(rows(&nodes[damaged], all, ReadLevel::None).await, None);
        while nodes[damaged].status().out_of_service.is_none() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        for node in nodes {
            Box::pin(node.stop()).await;
        }
        assert!(is_distrusted(&world.disks[damaged]));
        world.network.heal();
        let nodes = world.start().await;
        assert_eq!(
            rows(&nodes[damaged], "SELECT 1", ReadLevel::None).await,
            None
        );
        wait_until_repaired(&nodes, damaged).await;
        assert_rows_intact(&nodes, ROWS).await;
        assert!(!is_distrusted(&world.disks[damaged]));
    });
}

/// An entry that the node executed again could make it diverge again, until the next write.
fn a_repair_includes_the_last_write() {
    simulated(async || {
        let mut world = World::new(9);
        world.populate(ROWS).await;
        alter_database(&world.disks[2]);
        let mut nodes = Vec::new();
        for at in 0..2 {
            nodes.push(world.start_one(at).await.unwrap());
        }
        // Only the first of these is a reset point.
        for id in ROWS + 1..ROWS + 5 {
            write(&nodes[0], format!("INSERT INTO t VALUES ({id}, '')")).await;
        }
        let written = nodes
            .iter()
            .map(|it| it.status().log.applied)
            .max()
            .unwrap();
        nodes.push(world.start_one(2).await.unwrap());
        wait_until_repaired(&nodes, 2).await;
        assert!(nodes[2].status().log.durable >= written);
        assert_rows_intact(&nodes, ROWS + 4).await;
    });
}

test_in_both_modes!(
    diverged_node_is_detected_and_repaired,
    repair_transfers_only_the_pages_that_differ,
    node_with_a_corrupt_page_is_repaired,
    node_with_a_corrupt_first_page_starts_and_is_repaired,
    quarantine_persists_across_a_restart,
    a_repair_includes_the_last_write,
);
