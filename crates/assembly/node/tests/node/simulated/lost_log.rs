//! A member that loses its log before its first checkpoint.

use super::mode::test_in_mode;
use super::world::{World, simulated, write};
use sqlrep_disk::{Disk, Loss, OpenMode, SimulatedDisk};
use sqlrep_service::Role;
use std::time::Duration;

/// Waits until the identity file contains a cluster ID.
async fn wait_for_cluster_id(disk: &SimulatedDisk) {
    loop {
        let file = disk.open("identity", OpenMode::Existing).unwrap();
        let mut text = vec![0; usize::try_from(file.size().unwrap()).unwrap()];
        file.read_exact_at(0, &mut text).unwrap();
        if !String::from_utf8(text)
            .unwrap()
            .contains("cluster 0000000000000000")
        {
            return;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Rule 6: a member that lost its log has also lost its vote, and entries that counted toward a
/// quorum. It must not rejoin under the same ID, and its startup error explains what to do. The
/// other members continue.
fn member_that_lost_its_log_before_any_checkpoint_fails_to_start() {
    simulated(async || {
        let mut world = World::new(51);
        let mut nodes = world.ready().await;
        write(
            &nodes[0],
            "CREATE TABLE t (id INTEGER PRIMARY KEY)".to_owned(),
        )
        .await;
        let lost = nodes
            .iter()
            .position(|node| node.status().role != Role::Leader);
        let lost = lost.unwrap();
        wait_for_cluster_id(&world.disks[lost]).await;
        assert_eq!(
            nodes[lost].status().log.durable,
            None,
            "expected no checkpoint yet"
        );
        drop(nodes.remove(lost));
        world.power_loss(lost, Loss::Nothing);
        let disk = &world.disks[lost];
        for name in disk.list("log").unwrap() {
            disk.remove(&format!("log/{name}")).unwrap();
        }
        let error = world.start_one(lost).await.err().unwrap().to_string();
        for part in ["log/ is empty", "vote are lost", "empty the directory"] {
            assert!(error.contains(part), "{error}");
        }
        write(&nodes[0], "INSERT INTO t VALUES (1)".to_owned()).await;
    });
}

test_in_mode!(
    statement, Statement:
    member_that_lost_its_log_before_any_checkpoint_fails_to_start,
);
