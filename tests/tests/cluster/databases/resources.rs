//! The memory of a node that has many databases, and the time that it takes to stop.

use super::{create, succeed, sum, write};
use crate::harness::cluster::Cluster;
use crate::harness::mode::test_in_both_modes;
use crate::harness::process::NodeProcess;
use sqlrep_env::memory::most_resident_of;

fn fork(node: &NodeProcess, number: usize) {
    let response = node
        .send(&format!("/v1/namespaces/source/fork/t{number}"), "{}")
        .unwrap();
    assert_eq!(response.status, 200, "{}", response.text);
}

fn the_caches_of_many_writers_stay_within_the_memory_limit() {
    let mut cluster = Cluster::with_flags(1, &["--databases", "--memory=128MiB"]);
    cluster.start_all();
    let node = &cluster.nodes[0];
    create(node, "source", 1);
    write(
        node,
        "source",
        &"INSERT INTO t SELECT 0, randomblob(3000) FROM t;".repeat(9),
    );
    let idle = most_resident_of(node.pid()).unwrap();
    (0..80).for_each(|number| fork(node, number));
    succeed(
        node,
        &["shell", "--each=t*", "-cUPDATE t SET x = 2 WHERE x = 1"],
    );
    assert_eq!(sum(node, "t79"), 2);
    let added = (most_resident_of(node.pid()).unwrap() - idle) >> 20;
    assert!(added < 100, "{added} MiB");
}

#[test]
#[ignore = "takes two minutes; run by `cargo xtask e2e`"]
fn a_stop_leaves_a_long_checkpoint_to_the_next_start() {
    const COUNT: usize = 200;
    let mut cluster = Cluster::with_flags(1, &["--databases", "--sync-floor=200ms"]);
    cluster.start_all();
    let node = &cluster.nodes[0];
    create(node, "source", 1);
    std::thread::scope(|scope| {
        for first in 0..20 {
            scope.spawn(move || {
                (first..COUNT)
                    .step_by(20)
                    .for_each(|number| fork(node, number))
            });
        }
    });
    succeed(
        node,
        &["shell", "--each=t*", "--jobs=50", "-cUPDATE t SET x = 2"],
    );
    cluster.nodes[0].stop();
    assert!(cluster.nodes[0].stderr().contains("takes too long"));
    cluster.start_all();
    assert!((0..COUNT).all(|number| sum(&cluster.nodes[0], &format!("t{number}")) == 2));
}

test_in_both_modes!(the_caches_of_many_writers_stay_within_the_memory_limit);
