//! A rolling upgrade of a cluster with several databases and an encrypted backup.

use super::backups::{insert_durably, restored_sum};
use super::{create, succeed, sum};
use crate::compatibility::released::unpack;
use crate::compatibility::upgrade::{make_leader, spawn, spawn_released, writing_leaders};
use crate::harness::cluster::Cluster;
use crate::harness::mode::test_in_both_modes;

fn databases_and_their_backup_continue_during_an_upgrade() {
    let (directory, _) = unpack("cc58f3e-page-databases");
    let key = format!(
        "--backup-key={}",
        directory.path().join("test.key").display()
    );
    let backup = directory.path().join("new-backup");
    let destination = format!("--backup={}", backup.display());
    let flags = ["--databases", &destination, &key, "--backup-interval=20ms"];
    let mut cluster = Cluster::with_flags(3, &flags);
    spawn_released(&mut cluster, 0..3);
    create(&cluster.nodes[0], "deleted", 100);
    succeed(&cluster.nodes[0], &["db", "delete", "deleted"]);
    // The values in the database named N add up to N.
    let mut newest = 0;
    create(&cluster.nodes[0], "0", 0);
    for (at, is_new) in [(0, true), (0, false), (0, true), (1, true), (2, true)] {
        cluster.nodes[at].stop();
        match is_new {
            true => spawn(&mut cluster, at),
            false => spawn_released(&mut cluster, at..at + 1),
        }
        let leaders = writing_leaders(at + usize::from(is_new));
        let pairs = [(0, 2), (2, 0)].into_iter();
        for (leader, follower) in pairs.filter(|(leader, _)| leaders.contains(leader)) {
            make_leader(&mut cluster, leader);
            let node = &cluster.nodes[follower];
            succeed(node, &["db", "fork", &newest.to_string(), "copy"]);
            newest += 1;
            succeed(node, &["db", "rename", "copy", &newest.to_string()]);
            insert_durably(node, &newest.to_string(), 1);
        }
        for name in 0..=newest {
            assert_eq!(sum(&cluster.nodes[at], &name.to_string()), name);
            assert_eq!(
                restored_sum(&backup, &[&key, &format!("--database={name}")]),
                name
            );
        }
    }
    succeed(&cluster.nodes[1], &["db", "undelete", "deleted"]);
    assert_eq!(sum(&cluster.nodes[2], "deleted"), 100);
    cluster.assert_same_checksums();
}

test_in_both_modes!(
    #[ignore = "needs the binary of the last release; run by `cargo xtask upgrade`"]
    databases_and_their_backup_continue_during_an_upgrade,
);
