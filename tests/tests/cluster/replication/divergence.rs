//! Divergence and corruption as an operator sees them: the affected node is detected, taken out of
//! service, repaired and returned to service.

use crate::harness::cluster::Cluster;
use crate::harness::command::sqlrep;
use crate::harness::mode::{mode, test_in_both_modes};
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use serde_json::json;
use sqlrep_disk::RealDisk;
use sqlrep_store::{Checksum, InstallEnd, Options, PageNumber, PinKind, Store, page_hash};
use std::path::Path;
use std::sync::Arc;

fn open_store(directory: &Path) -> Arc<Store> {
    let disk = Arc::new(RealDisk::open(directory).unwrap());
    Store::open(Options::new(disk)).unwrap()
}

/// Writes rows and stops all nodes. In statement mode, it kills them until the node `at` has two of
/// the writes to replay, because the leader's clock can make any write a reset point.
fn stop_after_writes(cluster: &mut Cluster, at: usize) {
    cluster.assert_same_checksums();
    assert!(cluster.nodes[at].stop().success());
    until("the last writes follow the last reset point", || {
        cluster.start_all();
        for _ in 0..3 {
            cluster.nodes[0].execute_ok("INSERT INTO t (text) VALUES ('the same everywhere')");
        }
        cluster.assert_same_checksums();
        let status = cluster.nodes[at].status();
        let applied = status["store"]["db_applied_index"].as_u64().unwrap();
        for node in &mut cluster.nodes {
            match mode() {
                "statement" => node.kill(),
                _ => assert!(node.stop().success()),
            }
        }
        let stored = open_store(&cluster.nodes[at].directory).durable().position;
        (mode() != "statement" || stored.unwrap().index + 2 <= applied).then_some(())
    });
}

/// Reinstalls the database with one letter changed, and with valid hashes, checksum and position.
fn install_diverged_database(directory: &Path) {
    let store = open_store(directory);
    let pin = store.pin(PinKind::Backup);
    let end = pin.end().clone();
    let number = |page| PageNumber::new(page).unwrap();
    let mut images: Vec<Vec<u8>> = Vec::new();
    for page in 1..=end.pages.0 {
        let mut image = vec![0; store.page_size().bytes() as usize];
        pin.read(number(page), 0, &mut image).unwrap();
        images.push(image);
    }
    let letter = images.iter_mut().find_map(|image| {
        let at = image.windows(8).position(|window| window == b"the same")?;
        Some(&mut image[at])
    });
    *letter.unwrap() = b'T';
    let mut checksum = Checksum(0);
    for (page, image) in (1..).zip(&images) {
        checksum.0 ^= page_hash(number(page), image);
    }
    let position = end.position.unwrap();
    let altered = InstallEnd {
        position,
        pages: end.pages,
        checksum,
        side: end.side.clone(),
    };
    let mut installer = store.begin_install(altered).unwrap();
    for (page, image) in (1..).zip(&images) {
        installer.write(number(page), image).unwrap();
    }
    installer.complete().unwrap();
    drop(pin);
    store.install(installer).unwrap();
}

fn metric(node: &NodeProcess, name: &str) -> f64 {
    let (_, text) = node.get("/metrics").unwrap();
    let line = text.lines().find_map(|line| {
        line.strip_prefix(&format!("sqlrep_{name} "))
            .map(str::to_owned)
    });
    line.unwrap().parse().unwrap()
}

/// Rule 31: the check reports that the replicas differ. The diverged node detects its own
/// divergence, is repaired, and then matches the others.
fn check_detects_divergence_and_the_diverged_node_is_repaired() {
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE t (id INTEGER PRIMARY KEY, text)");
    for id in 0..70 {
        cluster.nodes[0].execute_ok(&format!(
            "INSERT INTO t VALUES ({id}, 'the same everywhere')"
        ));
    }
    let faulty = 2;
    stop_after_writes(&mut cluster, faulty);
    install_diverged_database(&cluster.nodes[faulty].directory);
    // Two nodes that differ can't determine which has diverged until the third node responds.
    let bootstrap_flags = cluster.bootstrap_flags();
    for at in [0, faulty] {
        cluster.nodes[at].spawn(&bootstrap_flags);
    }
    let address = format!("--addr=http://{}", cluster.nodes[0].http);
    let run = until("the check exits with code 6", || {
        let run = sqlrep(&["check", "--cluster", &address], "");
        assert_ne!(run.code, Some(0), "{run:?}");
        (run.code == Some(6)).then_some(run)
    });
    assert!(run.out.contains("replicas differ"), "{run:?}");
    until("the node suspects that it has diverged", || {
        let status = cluster.nodes[faulty].status();
        let reported = &status["sqlrep"]["suspected"];
        reported
            .as_str()
            .is_some_and(|why| why.contains("this node's checksum at entry"))
            .then_some(())
    });
    assert!(metric(&cluster.nodes[faulty], "suspected") >= 1.0);
    // In statement mode, the crash leaves entries after the last reset point, and replaying them
    // compares checksums. In page mode, it leaves no such entries.
    let compared = || metric(&cluster.nodes[faulty], "checksum_mismatches_total") >= 1.0;
    match mode() {
        "statement" => until("the replay detects a checksum mismatch", || {
            compared().then_some(())
        }),
        _ => assert!(!compared()),
    }
    cluster.nodes[1].spawn(&bootstrap_flags);
    until("the node is out of service", || {
        let status = cluster.nodes[faulty].status();
        let repaired = metric(&cluster.nodes[faulty], "state_repairs_total") >= 1.0;
        let reported = status["sqlrep"]["out_of_service"].is_string();
        (reported || repaired).then_some(())
    });
    until("the node is repaired", || {
        (metric(&cluster.nodes[faulty], "state_repairs_total") >= 1.0).then_some(())
    });
    cluster.wait_until_ready();
    assert!(metric(&cluster.nodes[faulty], "divergence_checks_total") >= 1.0);
    let log = cluster.nodes[faulty].stderr();
    for line in [
        "this node's state may have diverged; comparing it with the other nodes",
        "compared checksums with the voters",
        "this node's state has diverged; out of service until it is repaired",
        "replaced this node's state with the leader's",
    ] {
        assert!(log.contains(line), "no {line:?} in {log}");
    }
    let status = cluster.nodes[faulty].status();
    assert!(status["sqlrep"]["out_of_service"].is_null(), "{status}");
    cluster.query_all("SELECT * FROM t ORDER BY id");
    cluster.assert_same_checksums();
    let run = sqlrep(&["check", "--cluster", &address], "");
    assert_eq!(run.code, Some(0), "{run:?}");
}

/// Flips one bit of a row in the base file of a stopped node.
pub(crate) fn corrupt_row(node: &NodeProcess) {
    const PAGE_BYTES: usize = 4096;
    let generation = node.generations().pop().unwrap();
    let file = node.directory.join(format!("db/{generation}/main.db"));
    let mut bytes = std::fs::read(&file).unwrap();
    // Skip the schema page and the root page of the table.
    let rows = &mut bytes[2 * PAGE_BYTES..];
    let at = rows.windows(8).position(|window| window == b"the same");
    rows[at.unwrap()] ^= 1;
    std::fs::write(&file, bytes).unwrap();
}

/// Rule 16: a node that finds a corrupt page is out of service while no other node can repair it,
/// and reports this in its responses, status and metrics. It recovers automatically once the other
/// nodes are running.
fn corrupt_node_is_out_of_service_until_it_is_repaired() {
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE t (id INTEGER PRIMARY KEY, text)");
    let filler = "x".repeat(200);
    for id in 0..70 {
        cluster.nodes[0].execute_ok(&format!(
            "INSERT INTO t VALUES ({id}, 'the same everywhere {filler}')"
        ));
    }
    cluster.assert_same_checksums();
    for node in &mut cluster.nodes {
        assert!(node.stop().success());
    }
    let (faulty, bootstrap_flags) = (1, cluster.bootstrap_flags());
    corrupt_row(&cluster.nodes[faulty]);
    cluster.nodes[faulty].spawn(&bootstrap_flags);
    let node = &cluster.nodes[faulty];
    let select = "SELECT count(*), sum(length(text)) FROM t";
    let rejected = until("the node detects the corrupt page", || {
        let read = node.post("/db/query?level=none", &json!([select]));
        let (status, response) = read.ok()?;
        assert!(response["results"][0]["values"].is_null(), "{response}");
        (status == 503).then_some(response.to_string())
    });
    assert!(rejected.contains("being repaired"), "{rejected}");
    let (status, _) = node
        .post("/db/query?level=none", &json!(["SELECT 1"]))
        .unwrap();
    assert_eq!(status, 503);
    let (status, log) = node.get("/readyz").unwrap();
    assert_eq!(status, 503, "{log}");
    let reported = node.status()["sqlrep"]["out_of_service"].clone();
    assert!(
        reported.as_str().is_some_and(|why| why.contains("page")),
        "{reported}"
    );
    assert_eq!(metric(node, "out_of_service"), 1.0);
    assert_eq!(metric(node, "state_repairs_total"), 0.0);
    cluster.start_all();
    let node = &cluster.nodes[faulty];
    assert_eq!(metric(node, "state_repairs_total"), 1.0);
    assert_eq!(metric(node, "out_of_service"), 0.0);
    assert!(node.status()["sqlrep"]["out_of_service"].is_null());
    for line in [
        "out of service until it is repaired",
        "replaced this node's state with the leader's",
    ] {
        assert!(
            node.stderr().contains(line),
            "no {line:?} in {}",
            node.stderr()
        );
    }
    let rows = cluster.query_all(select);
    assert_eq!(rows, json!([[70, 70 * 220]]));
    cluster.assert_same_checksums();
}

test_in_both_modes!(
    check_detects_divergence_and_the_diverged_node_is_repaired,
    corrupt_node_is_out_of_service_until_it_is_repaired,
);
