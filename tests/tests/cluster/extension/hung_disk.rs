//! Rule 52: a disk that hangs blocks neither the takeover nor all of a node's client threads.

use super::application::Library;
use super::leases::{LEASE, READ};
use super::mounted::Mounted;
use crate::harness::cluster::Cluster;
use crate::harness::trap::{Trap, trap_file};
use crate::harness::waiting::{until, until_within};
use sqlrep_launcher::Process;
use std::time::Duration;

/// Several times the time for which a leader with a stalled disk may stay.
const TAKEOVER_MAX: Duration = Duration::from_secs(45);

const READER: &str = "
import sqlite3, sys
while True:
    try: sqlite3.connect(sys.argv[1]).execute(sys.argv[2]).fetchall()
    except sqlite3.Error: pass
";

#[test]
fn a_hung_leader_responds_and_is_replaced_while_applications_connect() {
    let mut cluster = Cluster::with_flags(3, &["--mode=page", LEASE]);
    for node in &mut cluster.nodes {
        let trap = Trap::Hang.environment(node);
        node.environment.extend(trap);
    }
    let mut cluster = Mounted::mount(cluster);
    cluster.nodes[0].execute_ok("CREATE TABLE counter AS SELECT 0 AS n");
    let (leader, follower) = cluster.leader_and_follower();
    let (hung, healthy) = (&cluster.nodes[leader], &cluster.nodes[follower]);

    std::fs::write(trap_file(hung), "").unwrap();
    let library = Library::new();
    let start_reader = |_| {
        let mut command = library.preloaded("python3");
        command.args(["-c", READER]).arg(cluster.marker(leader));
        Process::spawn(command.arg(READ)).unwrap()
    };
    let client_threads = std::thread::available_parallelism().unwrap().get() + 1;
    let readers = Vec::from_iter((0..=client_threads).map(start_reader));
    let impatient = hung.with_timeout(TAKEOVER_MAX);
    until("the applications have connected", || {
        let connections = impatient.metric("mount_connections");
        (connections >= readers.len() as u64).then_some(())
    });

    until_within(TAKEOVER_MAX, "another node leads", || {
        let update = serde_json::json!(["UPDATE counter SET n = n + 1"]);
        healthy.post("/db/execute?timeout=2s", &update).ok()?;
        let mut others = cluster.nodes.iter().filter(|node| node.id != hung.id);
        others.find(|node| node.status()["store"]["raft"]["state"] == "Leader")
    });
    healthy.execute_ok("UPDATE counter SET n = -1");
    assert_eq!(impatient.get("/readyz").unwrap().0, 503);

    drop(readers);
    std::fs::remove_file(trap_file(hung)).unwrap();
    cluster.wait_until_ready();
    assert_eq!(cluster.query_all(READ), serde_json::json!([[-1]]));
}
