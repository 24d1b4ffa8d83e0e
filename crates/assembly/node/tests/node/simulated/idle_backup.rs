//! The requests that the continuous backup of an idle cluster sends, and its status.

use super::memory_store::{MemoryStore, default_backup};
use super::mode::select;
use super::sessions::leader;
use super::world::{LIMIT, World, simulated, write};
use sqlrep_backup::{Level, Store};
use sqlrep_node::Mode;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

#[test]
fn a_failover_is_not_reported_as_a_failing_backup() {
    select(Mode::Page);
    simulated(async || {
        let mut world = World::new(2);
        world.backup = Some(default_backup(Arc::default()));
        let mut nodes = world.ready().await;
        write(&nodes[0], "CREATE TABLE t (x)".to_owned()).await;
        sleep(Duration::from_secs(5)).await;
        drop(nodes.remove(leader(&nodes)));
        for _ in 0..200 {
            sleep(Duration::from_millis(50)).await;
            for node in &nodes {
                assert_eq!(node.status().backup.unwrap().failing, None);
            }
        }
    });
}

#[test]
fn an_idle_cluster_sends_at_most_ten_billable_requests_a_minute_and_still_repairs() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = (World::with_size(1, 1), Arc::new(MemoryStore::default()));
        world.backup = Some(default_backup(store.clone()));
        let node = world.ready().await.remove(0);
        for sql in ["CREATE TABLE t (x)", "INSERT INTO t VALUES (1)"] {
            write(&node, sql.to_owned()).await;
            let index = node.admin().applied_index().unwrap();
            node.admin().backed_up(index, LIMIT).await.unwrap();
        }
        sleep(Duration::from_secs(60)).await;
        for period in 0..3 {
            store.contents().billed = 0;
            sleep(Duration::from_secs(300)).await;
            let billed = store.contents().billed;
            println!("period {period}: {billed} requests in 5 minutes");
            assert!(billed <= 50, "period {period}: {billed}");
        }
        store.contents().files.clear();
        sleep(Duration::from_secs(30)).await;
        assert_eq!(store.list(Level::SNAPSHOTS).await.unwrap().len(), 1);
        Box::pin(node.stop()).await;
    });
}
