//! Full disks in a cluster: on one follower, on the leader, and on all three nodes. Reads continue,
//! rejected writes fail with `DiskFull` and have no effect, and the cluster recovers automatically
//! once space is available.

use super::divergence::equal;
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

async fn large(node: &Node, number: u8) -> Result<(), WriteError> {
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
async fn found(node: &Node, level: ReadLevel) -> Value {
    let sql = "SELECT hex(substr(x, 1, 1)) FROM t";
    rows(node, sql, level).await.unwrap().remove(0).remove(0)
}

fn number(number: u8) -> Value {
    Value::Text(format!("{number:02X}"))
}

/// Starts three nodes and creates a table.
async fn three(world: &mut World) -> Vec<Node> {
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
async fn until_refused(nodes: &[Node]) -> (u8, WriteError) {
    for (node, number) in nodes.iter().cycle().zip(1..WRITES_MAX) {
        if let Err(error) = large(node, number).await {
            return (number - 1, error);
        }
    }
    panic!("none of {WRITES_MAX} large writes was rejected");
}

/// Waits until every node accepts writes again, and checks that the nodes converge.
async fn heals(nodes: &[Node]) {
    let healed = async {
        for node in nodes {
            while large(node, 0xAA).await.is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    };
    tokio::time::timeout(LIMIT, healed).await.unwrap();
    equal(nodes).await;
    for node in nodes {
        let value = found(node, ReadLevel::Linearizable).await;
        assert_eq!(value, number(0xAA));
    }
}

/// Asserts that every node rejects writes with `DiskFull`, and returns the last acknowledged write
/// at each read level.
async fn refuse_and_read(nodes: &[Node], last: u8) {
    for node in nodes {
        assert_eq!(large(node, 0xEE).await, Err(WriteError::DiskFull));
        for level in [ReadLevel::None, ReadLevel::Weak, ReadLevel::Linearizable] {
            assert_eq!(found(node, level).await, number(last), "{level:?}");
        }
    }
}

fn a_full_follower_takes_nothing_in_reads_go_on_and_it_catches_up() {
    simulated(async || {
        let mut world = World::begin(41);
        let nodes = three(&mut world).await;
        let full = (leader(&nodes) + 1) % 3;
        equal(&nodes).await;
        world.disks[full].set_free_bytes(Some(0));
        for write in 1..WRITES_MAX {
            // Writes through the full node succeed too, because the other two nodes form a
            // majority.
            large(&nodes[usize::from(write) % 3], write).await.unwrap();
        }
        let applied = |at: usize| nodes[at].status().log.applied;
        assert!(applied(full) < applied(leader(&nodes)));
        // A local read returns the stale state that the full node has applied.
        let old = found(&nodes[full], ReadLevel::None).await;
        assert_ne!(old, number(WRITES_MAX - 1));
        world.disks[full].set_free_bytes(None);
        heals(&nodes).await;
    });
}

fn a_full_leader_makes_way_for_one_with_space_says_so_and_heals() {
    simulated(async || {
        let mut world = World::begin(42);
        let nodes = three(&mut world).await;
        let full = leader(&nodes);
        world.disks[full].set_free_bytes(Some(0));
        for write in 1..WRITES_MAX {
            large(&nodes[usize::from(write) % 3], write).await.unwrap();
        }
        assert_ne!(leader(&nodes), full);
        let told = |at: usize| nodes[at].status().metrics["disk_full"] > 0.0;
        for at in 0..nodes.len() {
            assert_eq!(told(at), at == full, "node {at}");
        }
        world.disks[full].set_free_bytes(None);
        heals(&nodes).await;
        assert!(!told(full));
    });
}

fn three_full_nodes_refuse_by_name_read_and_heal() {
    simulated(async || {
        let mut world = World::begin(43);
        let nodes = three(&mut world).await;
        let fill = |free_bytes| {
            let disks = world.disks.iter();
            disks.for_each(|disk| disk.set_free_bytes(free_bytes));
        };
        fill(Some(0));
        let (last, error) = until_refused(&nodes).await;
        assert_eq!(error, WriteError::DiskFull);
        refuse_and_read(&nodes, last).await;
        let led = |node: &Node| (node.status().term, node.status().role);
        let before: Vec<_> = nodes.iter().map(led).collect();
        tokio::time::sleep(LIMIT).await;
        let after: Vec<_> = nodes.iter().map(led).collect();
        assert_eq!(before, after, "leadership must not change while all disks are full");
        fill(None);
        heals(&nodes).await;
    });
}

test_in_both_modes!(
    a_full_follower_takes_nothing_in_reads_go_on_and_it_catches_up,
    a_full_leader_makes_way_for_one_with_space_says_so_and_heals,
    three_full_nodes_refuse_by_name_read_and_heal,
);
