//! Snapshot transfers to a lagging follower, including a transfer that a network failure
//! interrupts.

use super::divergence::wait_until_converged;
use super::mode::test_in_both_modes;
use super::world::{World, rows, simulated, write};
use crate::wait_until;
use sqlrep_core::ReadLevel;
use sqlrep_node::Node;
use sqlrep_service::Role;
use sqlrep_sql::Value;
use std::time::Duration;

const ROWS: i64 = 360;

/// Size of one window of chunks, which may be in flight when the network fails and is then resent.
const WINDOW_BYTES: f64 = 32.0 * 262_144.0;

fn metric(node: &Node, name: &str) -> f64 {
    node.status().metrics[name]
}

/// Rule 11: the network fails after half of the database has been transferred. When it recovers,
/// only the other half is sent, even though the leader has kept writing and checkpointing.
fn snapshot_transfer_resumes_after_a_network_failure() {
    simulated(async || {
        let mut world = World::new(41);
        world.log_retention_entries = 1;
        let nodes = world.ready().await;
        let leads = |node: &Node| node.status().role == Role::Leader;
        let leads = nodes.iter().position(leads).unwrap();
        let (from, to) = (&nodes[leads], &nodes[(leads + 1) % 3]);
        let follower_id = to.id();
        write(
            from,
            "CREATE TABLE t (id INTEGER PRIMARY KEY, x)".to_owned(),
        )
        .await;
        world.network.isolate(follower_id);
        for id in 1..=ROWS {
            let sql = format!("INSERT INTO t VALUES ({id}, hex(randomblob(50000)))");
            write(from, sql).await;
        }
        let needed = to.status().log.applied.map(|at| at.index);
        wait_until("the log is purged", || {
            from.status().log.purged.map(|at| at.index) > needed
        })
        .await;
        let bytes = metric(from, "store_pages") * 4096.0;
        let sent = || metric(from, "snapshot_sent_bytes_total");
        assert_eq!(sent(), 0.0);
        world.network.set_latency(Duration::from_millis(20));
        world.network.heal();
        wait_until("half of the snapshot is sent", || sent() > bytes / 2.0).await;
        world.network.isolate(follower_id);
        for id in 1..=5 {
            write(from, format!("UPDATE t SET x = 'new' WHERE id = {id}")).await;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        assert!(sent() < bytes, "{} of {bytes}", sent());
        world.network.heal();
        wait_until_converged(&nodes).await;
        assert_eq!(metric(from, "snapshot_resumes_total"), 1.0);
        assert!(
            sent() < bytes * 1.02 + WINDOW_BYTES,
            "sent {} bytes for a database of {bytes}",
            sent()
        );
        let count = rows(to, "SELECT count(*) FROM t", ReadLevel::None).await;
        assert_eq!(count.unwrap(), [[Value::Integer(ROWS)]]);
    });
}

/// Rule 11: a follower that was disconnected but still has most of the database receives only the
/// changed pages.
fn lagging_follower_receives_only_changed_pages() {
    simulated(async || {
        let mut world = World::new(42);
        world.log_retention_entries = 1;
        let nodes = world.ready().await;
        let leads = |node: &Node| node.status().role == Role::Leader;
        let leads = nodes.iter().position(leads).unwrap();
        let (from, to) = (&nodes[leads], &nodes[(leads + 1) % 3]);
        let initial_rows = 40;
        let table = "CREATE TABLE t (id INTEGER PRIMARY KEY, x)";
        write(from, table.to_owned()).await;
        for id in 1..=initial_rows {
            let sql = format!("INSERT INTO t VALUES ({id}, hex(randomblob(50000)))");
            write(from, sql).await;
        }
        wait_until_converged(&nodes).await;
        world.network.isolate(to.id());
        let needed = to.status().log.applied.map(|at| at.index);
        let purged = || from.status().log.purged.map(|at| at.index);
        // Keep updating the same rows until a checkpoint lets the leader purge its log.
        for round in 0.. {
            let new = "SET x = 'new' || hex(randomblob(50000))";
            let id = (1 + round % 4) * 10;
            write(from, format!("UPDATE t {new} WHERE id = {id}")).await;
            if round >= 3 && purged() > needed {
                break;
            }
        }
        world.network.heal();
        wait_until_converged(&nodes).await;
        let pages = metric(from, "store_pages");
        let bytes = metric(from, "snapshot_sent_bytes_total");
        let changed = 4.0 * 100_000.0;
        assert!(bytes > changed && bytes < 1.2 * changed, "{bytes} bytes");
        let skipped = metric(from, "snapshot_skipped_pages_total");
        assert!(skipped > 0.85 * pages, "{skipped} of {pages} pages");
        let count = rows(to, "SELECT count(*) FROM t", ReadLevel::None).await;
        assert_eq!(count.unwrap(), [[Value::Integer(initial_rows)]]);
    });
}

test_in_both_modes!(
    snapshot_transfer_resumes_after_a_network_failure,
    lagging_follower_receives_only_changed_pages,
);
