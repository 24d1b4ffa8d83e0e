//! Full disks in a cluster: on one follower, on the leader, and on all three nodes. Reads continue,
//! rejected writes fail with `DiskFull` and have no effect, and the cluster recovers automatically
//! once space is available.

use super::divergence::wait_until_converged;
use super::mode::test_in_both_modes;
use super::world::{LIMIT, World, rows, simulated};
use sqlrep_core::{ReadLevel, WriteError};
use sqlrep_node::Node;
use sqlrep_service::Role;
use sqlrep_sql::{Parameter, Request, Statement, Value};
use std::time::Duration;

/// Size of a large write, a quarter of a log segment. All large writes replace the same row, so
/// that the log grows but the database doesn't.
const LARGE_BYTES: usize = 256 << 10;

/// Number of large writes that is enough to fill the preallocated log segments.
const WRITES_MAX: u8 = 40;

/// Returns a blob that starts with `number` and is incompressible, so that it takes its full size
/// in the log in both modes.
fn blob(number: u8) -> Vec<u8> {
    let mut word = u64::from(number);
    let noise = std::iter::repeat_with(|| {
        word = word.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        word.to_le_bytes()[7]
    });
    std::iter::once(number)
        .chain(noise)
        .take(LARGE_BYTES)
        .collect()
}

async fn write_large(node: &Node, number: u8) -> Result<(), WriteError> {
    let statement = Statement {
        sql: "REPLACE INTO t VALUES (1, ?)".to_owned(),
        parameters: vec![Parameter::Positional(Value::Blob(blob(number)))],
    };
    let request = Request {
        statements: vec![statement],
        ..Request::default()
    };
    Box::pin(node.execute(request)).await.map(drop)
}

/// Returns the first byte of the row in hex, as read on `node`.
async fn first_byte(node: &Node, level: ReadLevel) -> Value {
    let sql = "SELECT hex(substr(x, 1, 1)) FROM t";
    rows(node, sql, level).await.unwrap().remove(0).remove(0)
}

fn number(number: u8) -> Value {
    Value::Text(format!("{number:02X}"))
}

/// Starts three nodes and creates a table.
async fn start_cluster(world: &mut World) -> Vec<Node> {
    let nodes = world.ready().await;
    let create = Request::execute("CREATE TABLE t (id INTEGER PRIMARY KEY, x)");
    Box::pin(nodes[0].execute(create)).await.unwrap();
    nodes
}

fn leader(nodes: &[Node]) -> usize {
    let leads = |node: &Node| node.status().role == Role::Leader;
    nodes.iter().position(leads).unwrap()
}

/// Writes through each node in turn until a write is rejected. Returns the number of the last
/// successful write, and the error.
async fn write_until_rejected(nodes: &[Node]) -> (u8, WriteError) {
    for (node, number) in nodes.iter().cycle().zip(1..WRITES_MAX) {
        if let Err(error) = write_large(node, number).await {
            return (number - 1, error);
        }
    }
    panic!("none of {WRITES_MAX} large writes was rejected");
}

/// Waits until every node accepts writes again, and checks that the nodes converge.
async fn assert_recovers(nodes: &[Node]) {
    let recovered = async {
        for node in nodes {
            while write_large(node, 0xAA).await.is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    };
    tokio::time::timeout(LIMIT, recovered).await.unwrap();
    wait_until_converged(nodes).await;
    for node in nodes {
        let value = first_byte(node, ReadLevel::Linearizable).await;
        assert_eq!(value, number(0xAA));
    }
}

/// Asserts that every node rejects writes with `DiskFull`, and returns the last acknowledged write
/// at each read level.
async fn assert_read_only(nodes: &[Node], last: u8) {
    for node in nodes {
        assert_eq!(write_large(node, 0xEE).await, Err(WriteError::DiskFull));
        for level in [ReadLevel::None, ReadLevel::Weak, ReadLevel::Linearizable] {
            assert_eq!(first_byte(node, level).await, number(last), "{level:?}");
        }
    }
}

fn full_follower_serves_stale_reads_and_catches_up() {
    simulated(async || {
        let mut world = World::new(41);
        let nodes = start_cluster(&mut world).await;
        let full = (leader(&nodes) + 1) % 3;
        wait_until_converged(&nodes).await;
        world.disks[full].set_free_bytes(Some(0));
        for write in 1..WRITES_MAX {
            // Writes through the full node succeed too, because the other two nodes form a
            // majority.
            write_large(&nodes[usize::from(write) % 3], write)
                .await
                .unwrap();
        }
        let applied = |at: usize| nodes[at].status().log.applied;
        assert!(applied(full) < applied(leader(&nodes)));
        // A local read returns the stale state that the full node has applied.
        let old = first_byte(&nodes[full], ReadLevel::None).await;
        assert_ne!(old, number(WRITES_MAX - 1));
        world.disks[full].set_free_bytes(None);
        assert_recovers(&nodes).await;
    });
}

fn full_leader_steps_down_reports_it_and_recovers() {
    simulated(async || {
        let mut world = World::new(42);
        let nodes = start_cluster(&mut world).await;
        let full = leader(&nodes);
        world.disks[full].set_free_bytes(Some(0));
        for write in 1..WRITES_MAX {
            write_large(&nodes[usize::from(write) % 3], write)
                .await
                .unwrap();
        }
        assert_ne!(leader(&nodes), full);
        let reports_full = |at: usize| nodes[at].status().metrics["disk_full"] > 0.0;
        for at in 0..nodes.len() {
            assert_eq!(reports_full(at), at == full, "node {at}");
        }
        world.disks[full].set_free_bytes(None);
        assert_recovers(&nodes).await;
        assert!(!reports_full(full));
    });
}

fn full_cluster_rejects_writes_serves_reads_and_recovers() {
    simulated(async || {
        let mut world = World::new(43);
        let nodes = start_cluster(&mut world).await;
        let fill = |free_bytes| {
            let disks = world.disks.iter();
            disks.for_each(|disk| disk.set_free_bytes(free_bytes));
        };
        fill(Some(0));
        let (last, error) = write_until_rejected(&nodes).await;
        assert_eq!(error, WriteError::DiskFull);
        assert_read_only(&nodes, last).await;
        let term_and_role = |node: &Node| (node.status().term, node.status().role);
        let before: Vec<_> = nodes.iter().map(term_and_role).collect();
        tokio::time::sleep(LIMIT).await;
        let after: Vec<_> = nodes.iter().map(term_and_role).collect();
        assert_eq!(
            before, after,
            "leadership must not change while all disks are full"
        );
        fill(None);
        assert_recovers(&nodes).await;
    });
}

test_in_both_modes!(
    full_follower_serves_stale_reads_and_catches_up,
    full_leader_steps_down_reports_it_and_recovers,
    full_cluster_rejects_writes_serves_reads_and_recovers,
);
