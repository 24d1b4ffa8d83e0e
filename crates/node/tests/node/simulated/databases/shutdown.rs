//! The last node to stop checks the stored files of the further databases.

use super::backups::{back_up, named, path_of, sums, world_with_backup};
use super::{catalog, insert, start};
use crate::simulated::memory_store::MemoryStore;
use crate::simulated::mode::{select, test_in_both_modes};
use crate::simulated::sessions::leader;
use crate::simulated::world::{LIMIT, simulated};
use sqlrep_backup::{BackupError, Goal, Level, Plan, Store};
use sqlrep_node::{Mode, Node};
use std::time::Duration;
use tokio::time::{Instant, sleep};

type Harm = fn(&MemoryStore, &str);

fn nothing(_: &MemoryStore, _: &str) {}

fn delete_base(store: &MemoryStore, path: &str) {
    (store.contents().files).retain(|key, _| key.0 != path || key.1.min.0 > 1);
}

fn delete_changes(store: &MemoryStore, path: &str) {
    (store.contents().files).retain(|key, _| key.0 != path || key.1.level == Level::SNAPSHOTS);
}

fn delete_all(store: &MemoryStore, path: &str) {
    store.contents().files.retain(|key, _| key.0 != path);
}

fn truncate_all(store: &MemoryStore, path: &str) {
    for (key, (_, bytes)) in &mut store.contents().files {
        if key.0 == path {
            bytes.truncate(bytes.len() - 1);
        }
    }
}

fn truncate_base(store: &MemoryStore, path: &str) {
    for (key, (_, bytes)) in &mut store.contents().files {
        if key.0 == path && key.1.level == Level::SNAPSHOTS {
            bytes.truncate(bytes.len() - 1);
        }
    }
}

/// Returns the leader, after the other nodes have failed.
fn isolate_leader(mut nodes: Vec<Node>) -> Node {
    nodes.swap_remove(leader(&nodes))
}

fn the_last_node_repairs_what_a_restore_would_miss() {
    // What happens before and after the last stored write, and the size of the cluster.
    let cases: [(Harm, Harm, u64); 7] = [
        (delete_base, nothing, 1),
        (delete_base, nothing, 3),
        (delete_changes, nothing, 3),
        (nothing, delete_changes, 3),
        (nothing, delete_all, 3),
        (truncate_all, nothing, 3),
        (nothing, truncate_all, 3),
    ];
    for (case, (before, after, size)) in cases.into_iter().enumerate() {
        for target in ["stored", "unstored", "idle", "the manifest"] {
            simulated(async || {
                let (mut world, store) = world_with_backup(size);
                world.backup.as_mut().unwrap().interval = Duration::from_secs(3600);
                let nodes = start(&mut world, &["idle", "stored", "unstored"]).await;
                back_up(&nodes[0]).await;
                insert(&nodes[0], "idle", 1).await;
                back_up(&nodes[0]).await;
                let path = match target {
                    "the manifest" => "dbs/catalog".to_owned(),
                    name => path_of(&nodes[0], name).await,
                };
                before(&store, &path);
                insert(&nodes[0], "stored", 2).await;
                back_up(&nodes[0]).await;
                after(&store, &path);
                let unstored = i64::from(target == "unstored");
                if unstored > 0 {
                    insert(&nodes[0], "unstored", unstored).await;
                }
                let finished = isolate_leader(nodes).finish_backup().await;
                assert!(finished.is_ok(), "{case}, {target}: {finished:?}");
                let expected = [("idle", 1), ("stored", 2), ("unstored", unstored)];
                assert_eq!(sums(&store).await, named(expected), "{case}, {target}");
            });
        }
    }
}

#[test]
fn a_snapshot_is_repaired_although_no_entry_has_followed_it() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(1);
        let mut nodes = start(&mut world, &["a"]).await;
        insert(&nodes[0], "a", 1).await;
        catalog(&nodes[0]).fork("a", "b").await.unwrap();
        back_up(&nodes[0]).await;
        truncate_all(&store, &path_of(&nodes[0], "b").await);
        nodes[0].finish_backup().await.unwrap();
        assert_eq!(sums(&store).await, named([("a", 1), ("b", 1)]));
    });
}

#[test]
fn a_damaged_manifest_hides_no_damage_of_the_databases() {
    select(Mode::Page);
    for harm in [delete_base, truncate_base] {
        simulated(async || {
            let (mut world, store) = world_with_backup(1);
            let mut node = start(&mut world, &["a"]).await.remove(0);
            back_up(&node).await;
            insert(&node, "a", 1).await;
            back_up(&node).await;
            harm(&store, &path_of(&node, "a").await);
            truncate_all(&store, "dbs/catalog");
            node.finish_backup().await.unwrap();
            assert_eq!(sums(&store).await, named([("a", 1)]));
        });
    }
}

#[test]
fn a_repair_does_not_hide_that_the_last_changes_were_lost() {
    select(Mode::Page);
    for (name, stops) in [("a", true), ("a", false), ("default", false)] {
        simulated(async || {
            let (mut world, store) = world_with_backup(1);
            world.backup.as_mut().unwrap().levels.merge = vec![Duration::from_secs(3600)];
            world.backup.as_mut().unwrap().prove = Some(Duration::from_secs(60));
            let mut node = start(&mut world, &["default", "a"]).await.remove(0);
            back_up(&node).await;
            let path = match name {
                "default" => String::new(),
                name => path_of(&node, name).await,
            };
            let backup = store.below(&path).unwrap();
            let kept = Plan::find(&backup, Goal::Newest).await.unwrap().txid;
            insert(&node, name, 1).await;
            back_up(&node).await;
            let lost = Plan::find(&backup, Goal::Newest).await.unwrap().txid;
            (store.contents().files).retain(|key, _| key.0 != path || key.1.max <= kept);
            catalog(&node).create("later").await.unwrap();
            match stops {
                true => node.finish_backup().await.unwrap(),
                false => sleep(Duration::from_secs(300)).await,
            }
            assert!(Plan::find(&backup, Goal::Newest).await.unwrap().txid > lost);
            let planned = Plan::find(&backup, Goal::Until(lost)).await;
            let is_reported = matches!(planned, Err(BackupError::Missing { .. }));
            assert!(is_reported, "{name}, {stops}: {planned:?}");
            let note = backup.note("sqlrep-lost").await.unwrap().unwrap();
            assert_eq!(note, format!("[{}]", lost.0));
            let before = Plan::find(&backup, Goal::Txid(kept)).await;
            assert_eq!(before.unwrap().txid, kept);
        });
    }
}

#[test]
fn a_failed_repair_is_an_error_and_the_next_start_repeats_it() {
    select(Mode::Page);
    for upload_time in [Duration::ZERO, Duration::from_secs(6)] {
        simulated(async || {
            let (mut world, store) = world_with_backup(1);
            world.backup.as_mut().unwrap().prove = None;
            let mut node = start(&mut world, &["a"]).await.remove(0);
            back_up(&node).await;
            insert(&node, "a", 1).await;
            sleep(Duration::from_secs(900)).await;
            let path = path_of(&node, "a").await;
            delete_base(&store, &path);
            store.contents().failing = Some(path);
            store.contents().upload_time = upload_time;
            let error = node.finish_backup().await.unwrap_err().to_string();
            assert!(error.contains("database \"a\""), "{error}");
            Box::pin(node.stop()).await;
            store.contents().failing = None;
            let _nodes = world.ready().await;
            sleep(LIMIT).await;
            assert_eq!(sums(&store).await, named([("a", 1)]));
        });
    }
}

#[test]
fn a_node_that_is_behind_leaves_the_repair_to_others() {
    select(Mode::Page);
    // Without the manifest, the node can't tell that it is behind.
    let cases: [(&str, Harm, bool); 3] = [
        ("a", delete_base, true),
        ("the manifest", delete_base, true),
        ("the manifest", delete_all, false),
    ];
    for (target, harm, succeeds) in cases {
        simulated(async || {
            let (mut world, store) = world_with_backup(3);
            let mut nodes = start(&mut world, &["a"]).await;
            back_up(&nodes[0]).await;
            let at = (leader(&nodes) + 1) % 3;
            Box::pin(nodes.remove(at).stop()).await;
            insert(&nodes[0], "a", 1).await;
            back_up(&nodes[0]).await;
            let path = match target {
                "the manifest" => "dbs/catalog".to_owned(),
                name => path_of(&nodes[0], name).await,
            };
            drop(nodes);
            let mut stale = world.start_one(at).await.unwrap();
            sleep(Duration::from_secs(120)).await;
            harm(&store, &path);
            let before = store.contents().files.clone();
            let finished = stale.finish_backup().await;
            assert!(store.contents().files == before, "{target}: {finished:?}");
            assert_eq!(finished.is_ok(), succeeds, "{target}: {finished:?}");
        });
    }
}

#[test]
fn a_slow_destination_is_checked_for_a_limited_time_beginning_with_the_last_writes() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(1);
        let mut node = start(&mut world, &["a"]).await.remove(0);
        for number in 0..600 {
            catalog(&node).fork("a", &number.to_string()).await.unwrap();
        }
        back_up(&node).await;
        sleep(Duration::from_secs(1)).await;
        delete_base(&store, &path_of(&node, "599").await);
        insert(&node, "599", 1).await;
        back_up(&node).await;
        store.contents().list_time = Duration::from_millis(200);
        let started = Instant::now();
        node.finish_backup().await.unwrap();
        assert!(started.elapsed() < Duration::from_secs(8));
        store.contents().list_time = Duration::ZERO;
        assert!(sums(&store).await.contains(&("599".to_owned(), 1)));
    });
}

test_in_both_modes!(the_last_node_repairs_what_a_restore_would_miss);
