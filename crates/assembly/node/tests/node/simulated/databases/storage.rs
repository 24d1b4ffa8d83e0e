//! The checkpoints, snapshots and repairs of a cluster with several databases.

use super::{assert_equal, catalog, fill, insert, open, start, sum, sum_at, write};
use crate::simulated::mode::test_in_both_modes;
use crate::simulated::sessions::leader;
use crate::simulated::world::{World, simulated};
use crate::wait_until;
use sqlrep_core::ReadLevel;
use sqlrep_disk::{Disk, Loss};
use sqlrep_node::Node;
use std::time::Duration;
use tokio::time::sleep;

fn metric(node: &Node, name: &str) -> f64 {
    node.status().metrics[name]
}

async fn checkpoint(nodes: &[Node]) {
    for node in nodes {
        node.admin().checkpoint().await.unwrap();
    }
}

fn busy_databases_are_checkpointed_and_an_idle_cluster_proposes_nothing() {
    simulated(async || {
        let mut world = World::new(1);
        world.configure = |_, options| options.checkpoint.age_max = Duration::from_secs(1);
        let nodes = start(&mut world, &["default", "a", "b", "c"]).await;
        for _ in 0..100 {
            for name in ["default", "a", "b", "c"] {
                insert(&nodes[0], name, 1).await;
                sleep(Duration::from_millis(17)).await;
            }
        }
        let log = || nodes[0].status().log;
        assert!(log().durable.unwrap().index.0 > 200, "{:?}", log());
        sleep(Duration::from_secs(5)).await;
        let idle = log();
        assert_eq!(idle.durable, idle.applied);
        sleep(Duration::from_secs(100)).await;
        assert_eq!(log().applied, idle.applied);
    });
}

/// Earlier releases can't read a cut.
fn a_cluster_with_one_database_proposes_no_cut() {
    simulated(async || {
        let mut world = World::new(1);
        let nodes = world.ready().await;
        write(&nodes[0], "default", "CREATE TABLE t (x, filler)").await;
        for _ in 0..3 {
            insert(&nodes[0], "default", 1).await;
            assert!(sum(&nodes, "default").await > 0);
            let applied = nodes[0].status().log.applied;
            sleep(Duration::from_secs(3)).await;
            assert_eq!(nodes[0].status().log.applied, applied);
        }
    });
}

/// Isolates a follower until the leader has purged what `change` writes, and returns both nodes.
pub(crate) async fn lag<'a>(
    world: &World,
    nodes: &'a [Node],
    change: impl AsyncFnOnce(&Node),
) -> [&'a Node; 2] {
    let (from, to) = (&nodes[leader(nodes)], &nodes[(leader(nodes) + 1) % 3]);
    checkpoint(nodes).await;
    world.network.isolate(to.id());
    change(from).await;
    let needed = to.status().log.applied.map(|at| at.index);
    while from.status().log.purged.map(|at| at.index) <= needed {
        insert(from, "changed", 0).await;
        from.admin().checkpoint().await.unwrap();
    }
    [from, to]
}

fn a_snapshot_has_only_the_changed_databases_and_survives_a_power_loss() {
    simulated(async || {
        let mut world = World::new(2);
        world.log_retention_entries = 1;
        let mut nodes = start(&mut world, &["kept", "changed", "purged"]).await;
        fill(&nodes[0], "kept", 30).await;
        let [from, to] = lag(&world, &nodes, async |from| {
            insert(from, "changed", 5).await;
            catalog(from).fork("changed", "new").await.unwrap();
            catalog(from).create("empty").await.unwrap();
            let id = catalog(from).delete("purged").await.unwrap();
            catalog(from).purge(id).await.unwrap();
        })
        .await;
        let handle = open(to, "changed").await;
        assert_eq!(sum_at(&handle, ReadLevel::None).await, 0);
        world.network.heal();
        assert_eq!(sum_at(&handle, ReadLevel::Linearizable).await, 5);
        let sent = metric(from, "snapshot_sent_bytes_total");
        assert!(sent > 0.0 && sent < 100_000.0, "{sent}");
        let at = (leader(&nodes) + 1) % 3;
        drop((handle, nodes.remove(at)));
        world.power_loss(at, Loss::Everything);
        assert!(world.disks[at].list("db/tenants").unwrap().len() >= 6);
        nodes.push(world.start_one(at).await.unwrap());
        nodes.push(world.add_node().await);
        for (name, expected) in [("kept", 30), ("changed", 5), ("new", 5)] {
            assert_eq!(sum(&nodes, name).await, expected);
        }
        assert_eq!(catalog(&nodes[2]).list().await.unwrap().len(), 5);
        assert_eq!(world.disks[at].list("db/tenants").unwrap().len(), 6);
        assert_equal(&nodes).await;
    });
}

fn a_transfer_resumes_inside_a_database_that_has_changed_meanwhile() {
    simulated(async || {
        let mut world = World::new(3);
        world.log_retention_entries = 1;
        let nodes = start(&mut world, &["kept", "changed", "other"]).await;
        let [from, to] = lag(&world, &nodes, async |from| {
            for name in ["changed", "other", "changed", "other"] {
                fill(from, name, 70).await;
            }
        })
        .await;
        let sent = || metric(from, "snapshot_sent_bytes_total");
        world.network.set_latency(Duration::from_millis(20));
        world.network.heal();
        wait_until("a part of the snapshot is sent", || sent() > 10e6).await;
        world.network.isolate(to.id());
        for name in ["changed", "other"] {
            write(from, name, "UPDATE t SET x = 2 WHERE rowid % 2").await;
        }
        from.admin().checkpoint().await.unwrap();
        world.network.heal();
        wait_until("the transfer resumes", || {
            metric(from, "snapshot_resumes_total") == 1.0
        })
        .await;
        assert_eq!(sum(&nodes, "other").await, 210);
        assert!(sent() < 40e6, "{}", sent());
        assert_equal(&nodes).await;
    });
}

fn a_damaged_or_missing_file_is_repaired_without_sending_the_other_databases() {
    simulated(async || {
        let mut world = World::new(5);
        let mut nodes = start(&mut world, &["large", "small"]).await;
        fill(&nodes[0], "large", 30).await;
        insert(&nodes[0], "small", 7).await;
        let id = catalog(&nodes[0]).list().await.unwrap()[2].id.to_string();
        for is_missing in [false, true] {
            checkpoint(&nodes).await;
            let at = (leader(&nodes) + 1) % 3;
            Box::pin(nodes.remove(at).stop()).await;
            let mut names = world.disks[at].list("db/tenants").unwrap().into_iter();
            let name = names
                .rfind(|it| it.starts_with(&id) && it.ends_with(".db"))
                .unwrap();
            match is_missing {
                true => world.disks[at]
                    .remove(&format!("db/tenants/{name}"))
                    .unwrap(),
                false => world.disks[at].flip(&format!("db/tenants/{name}"), 8000, 1),
            }
            nodes.insert(at, world.start_one(at).await.unwrap());
            let (small, query) = (
                open(&nodes[at], "small").await,
                sqlrep_sql::Request::query(super::SUM),
            );
            small
                .query(query, super::at_level(ReadLevel::Linearizable))
                .await
                .unwrap_err();
            wait_until("the node is repaired", || {
                metric(&nodes[at], "state_repairs_total") == 1.0
            })
            .await;
            assert_eq!(sum(&nodes, "small").await, 7);
            assert!(metric(&nodes[leader(&nodes)], "snapshot_sent_bytes_total") < 100_000.0);
        }
        assert_equal(&nodes).await;
    });
}

fn a_database_whose_only_file_is_missing_can_be_deleted() {
    simulated(async || {
        let mut world = World::with_size(6, 1);
        let mut nodes = start(&mut world, &["kept", "lost"]).await;
        insert(&nodes[0], "kept", 7).await;
        let id = catalog(&nodes[0]).describe("lost").await.unwrap().id;
        checkpoint(&nodes).await;
        Box::pin(nodes.remove(0).stop()).await;
        let disk = &world.disks[0];
        for name in disk.list("db/tenants").unwrap() {
            if name.starts_with(&id.to_string()) {
                disk.remove(&format!("db/tenants/{name}")).unwrap();
            }
        }
        let nodes = world.ready().await;
        catalog(&nodes[0]).delete("lost").await.unwrap();
        catalog(&nodes[0]).purge(id).await.unwrap();
        checkpoint(&nodes).await;
        let added = [world.add_node().await];
        assert_eq!(sum(&added, "kept").await, 7);
    });
}

fn a_snapshot_has_only_the_changed_pages_however_often_it_resumes() {
    simulated(async || {
        let mut world = World::new(4);
        world.log_retention_entries = 1;
        let nodes = start(&mut world, &["changed", "grown", "shrunk"]).await;
        // The first needs more than one offer.
        for name in ["changed", "changed", "changed", "shrunk"] {
            fill(&nodes[0], name, 70).await;
        }
        assert_eq!(sum(&nodes, "shrunk").await, 70);
        let [from, to] = lag(&world, &nodes, async |from| {
            write(
                from,
                "changed",
                "UPDATE t SET x = 0 WHERE rowid IN (1, 210)",
            )
            .await;
            fill(from, "grown", 4).await;
            write(from, "shrunk", "DELETE FROM t WHERE rowid > 4").await;
            write(from, "shrunk", "VACUUM").await;
        })
        .await;
        let sent = || metric(from, "snapshot_sent_bytes_total");
        world.network.set_latency(Duration::from_millis(20));
        for _ in 0..3 {
            let before = sent();
            world.network.heal();
            wait_until("more is sent", || sent() > before).await;
            sleep(Duration::from_millis(30)).await;
            world.network.isolate(to.id());
            // Only a link that has lost a frame is reset.
            sleep(Duration::from_millis(100)).await;
        }
        world.network.heal();
        for (name, expected) in [("changed", 208), ("grown", 4), ("shrunk", 4)] {
            assert_eq!(sum(&nodes, name).await, expected);
        }
        assert!(metric(from, "snapshot_resumes_total") >= 2.0);
        assert!(sent() < 2e6, "{}", sent());
        assert_equal(&nodes).await;
    });
}

test_in_both_modes!(
    a_snapshot_has_only_the_changed_pages_however_often_it_resumes,
    a_cluster_with_one_database_proposes_no_cut,
    a_database_whose_only_file_is_missing_can_be_deleted,
    busy_databases_are_checkpointed_and_an_idle_cluster_proposes_nothing,
    a_snapshot_has_only_the_changed_databases_and_survives_a_power_loss,
    a_transfer_resumes_inside_a_database_that_has_changed_meanwhile,
    a_damaged_or_missing_file_is_repaired_without_sending_the_other_databases,
);
