//! The last node to stop checks the stored files of the named databases.

use super::backups::{back_up, named, path_of, sums, world_with_backup};
use super::{catalog, insert, start};
use crate::simulated::memory_store::MemoryStore;
use crate::simulated::mode::{select, test_in_both_modes};
use crate::simulated::sessions::leader;
use crate::simulated::world::{LIMIT, World, simulated};
use sqlrep_backup::databases::ManifestWriter;
use sqlrep_backup::{FileId, Level};
use sqlrep_env::Env;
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

fn truncate(store: &MemoryStore, path: &str, keep: impl Fn(FileId, usize) -> usize) {
    for (key, (_, bytes)) in &mut store.contents().files {
        if key.0 == path {
            bytes.truncate(keep(key.1, bytes.len()));
        }
    }
}

fn truncate_all(store: &MemoryStore, path: &str) {
    truncate(store, path, |_, bytes| bytes - 1);
}

fn truncate_base(store: &MemoryStore, path: &str) {
    truncate(store, path, |file, bytes| {
        bytes - usize::from(file.level == Level::SNAPSHOTS)
    });
}

fn empty_base(store: &MemoryStore, path: &str) {
    truncate(
        store,
        path,
        |file, bytes| if file.min.0 == 1 { 0 } else { bytes },
    );
}

fn empty_changes(store: &MemoryStore, path: &str) {
    truncate(
        store,
        path,
        |file, bytes| if file.min.0 > 1 { 0 } else { bytes },
    );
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
                let has_manifest =
                    (store.contents().files.keys()).any(|key| key.0 == "dbs/catalog");
                let mut last = isolate_leader(nodes);
                let finished = last.finish_backup().await;
                assert_eq!(
                    finished.is_ok(),
                    has_manifest,
                    "{case}, {target}: {finished:?}"
                );
                if !has_manifest {
                    // Only a majority can tell that no later leader has listed more databases.
                    Box::pin(last.stop()).await;
                    back_up(&world.ready().await[0]).await;
                }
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

/// Returns a node that has missed a write to `a` and its fork `b`, and the path of `a`.
async fn outdated_node(world: &mut World, was_leader: bool) -> (Node, String) {
    let mut nodes = start(world, &["a"]).await;
    back_up(&nodes[0]).await;
    insert(&nodes[0], "a", 1).await;
    back_up(&nodes[0]).await;
    let path = path_of(&nodes[0], "a").await;
    let at = (leader(&nodes) + usize::from(!was_leader)) % 3;
    let mut outdated = Some(nodes.remove(at));
    world.network.isolate(outdated.as_ref().unwrap().id());
    if !was_leader {
        Box::pin(outdated.take().unwrap().stop()).await;
    }
    sleep(Duration::from_secs(10)).await;
    insert(&nodes[0], "a", 1).await;
    catalog(&nodes[0]).fork("a", "b").await.unwrap();
    back_up(&nodes[0]).await;
    sleep(Duration::from_secs(11)).await;
    drop(nodes);
    let outdated = match outdated {
        Some(node) => node,
        None => world.start_one(at).await.unwrap(),
    };
    sleep(Duration::from_secs(120)).await;
    (outdated, path)
}

fn check_that_an_outdated_node_changes_nothing(was_leader: bool) {
    select(Mode::Page);
    let harms = [
        nothing,
        delete_base,
        delete_changes,
        delete_all,
        truncate_all,
        empty_base,
        empty_changes,
    ];
    for (case, harm) in harms.into_iter().enumerate() {
        for (of_manifest, of_database) in [(true, false), (false, true), (true, true)] {
            simulated(async || {
                let (mut world, store) = world_with_backup(3);
                world.backup.as_mut().unwrap().levels.merge.clear();
                let (mut node, path) = outdated_node(&mut world, was_leader).await;
                if of_manifest {
                    harm(&store, "dbs/catalog");
                }
                if of_database {
                    harm(&store, &path);
                }
                let before = store.contents().files.clone();
                let finished = node.finish_backup().await;
                let what = format!("{case}, {of_manifest}, {of_database}: {finished:?}");
                assert!(store.contents().files == before, "{what}");
                assert_eq!(finished.is_ok(), case == 0 && !was_leader, "{what}");
            });
        }
    }
}

#[test]
fn an_outdated_follower_reports_damage_and_leaves_the_repair_to_others() {
    check_that_an_outdated_node_changes_nothing(false);
}

#[test]
fn an_outdated_leader_reports_damage_and_leaves_the_repair_to_others() {
    check_that_an_outdated_node_changes_nothing(true);
}

#[test]
fn an_outdated_node_does_not_supersede_compacted_files() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(3);
        world.backup.as_mut().unwrap().levels.merge = vec![Duration::from_secs(2)];
        let (mut node, path) = outdated_node(&mut world, true).await;
        // Compacted files don't say which log entry they reach.
        (store.contents().files).retain(|key, _| key.0 != path || key.1.level != Level::CHANGES);
        delete_changes(&store, "dbs/catalog");
        store.contents().notes.remove("/sqlrep-databases").unwrap();
        let files = || {
            Vec::from_iter(
                store
                    .contents()
                    .files
                    .keys()
                    .filter(|key| key.0 == path)
                    .cloned(),
            )
        };
        let before = files();
        let finished = node.finish_backup().await;
        assert_eq!(files(), before);
        finished.unwrap_err();
    });
}

#[test]
fn an_outdated_node_does_not_store_a_name_that_was_taken_back() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(3);
        world.backup.as_mut().unwrap().interval = Duration::from_secs(3600);
        let mut nodes = start(&mut world, &["a"]).await;
        back_up(&nodes[0]).await;
        let mut outdated = nodes.remove((leader(&nodes) + 1) % 3);
        catalog(&nodes[0]).rename("a", "b").await.unwrap();
        sleep(Duration::from_secs(1)).await;
        world.network.isolate(outdated.id());
        catalog(&nodes[0]).rename("b", "a").await.unwrap();
        back_up(&nodes[0]).await;
        drop(nodes);
        outdated.finish_backup().await.unwrap();
        assert_eq!(sums(&store).await, named([("a", 0)]));
    });
}

#[test]
fn a_node_does_not_set_back_a_row_that_is_newer_than_the_names() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(3);
        let (mut node, path) = outdated_node(&mut world, true).await;
        // An upload can include entries that were applied after the names had been collected.
        let open = async || {
            ManifestWriter::open(&*store, Env::real().clock)
                .await
                .unwrap()
        };
        let mut writer = open().await;
        let listed = writer.manifest().find("a").unwrap().upload.unwrap();
        writer.set_setting("catalog_index", "1".to_owned());
        writer
            .store((listed.stamp.cluster, 1), listed.unix_ms)
            .await
            .unwrap();
        delete_changes(&store, &path);
        let finished = node.finish_backup().await;
        assert_eq!(
            open().await.manifest().find("a").unwrap().upload,
            Some(listed)
        );
        finished.unwrap_err();
    });
}

#[test]
fn a_damaged_older_file_of_the_default_database_is_an_error() {
    select(Mode::Page);
    for harm in [empty_base, truncate_base] {
        simulated(async || {
            let (mut world, store) = world_with_backup(3);
            let nodes = start(&mut world, &["default"]).await;
            back_up(&nodes[0]).await;
            insert(&nodes[0], "default", 1).await;
            back_up(&nodes[0]).await;
            let mut last = isolate_leader(nodes);
            harm(&store, "");
            let error = last.finish_backup().await.unwrap_err().to_string();
            assert!(error.contains("level 9"), "{error}");
        });
    }
}

#[test]
fn the_last_uploads_of_many_databases_can_use_the_whole_time_limit() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(3);
        world.backup.as_mut().unwrap().interval = Duration::from_secs(3600);
        let nodes = start(&mut world, &["a"]).await;
        back_up(&nodes[0]).await;
        store.contents().upload_time = Duration::from_secs(2);
        for number in 0..100 {
            catalog(&nodes[0])
                .fork("a", &number.to_string())
                .await
                .unwrap();
        }
        isolate_leader(nodes).finish_backup().await.unwrap();
        assert_eq!(sums(&store).await.len(), 101);
    });
}

#[test]
fn a_follower_leaves_the_backup_only_to_a_leader_that_is_running() {
    select(Mode::Page);
    for running in 0..=2 {
        simulated(async || {
            let (mut world, store) = world_with_backup(5);
            world.backup.as_mut().unwrap().interval = Duration::from_secs(3600);
            let mut nodes = start(&mut world, &["a"]).await;
            back_up(&nodes[0]).await;
            insert(&nodes[0], "a", 1).await;
            sleep(Duration::from_secs(1)).await;
            let at = leader(&nodes);
            nodes.swap(0, at);
            let mut follower = nodes.pop().unwrap();
            nodes.truncate(running);
            follower.finish_backup().await.unwrap();
            assert_eq!(follower.last_node().is_some(), running == 0);
            assert_eq!(sums(&store).await, named([("a", i64::from(running == 0))]));
        });
    }
}

#[test]
fn the_only_voter_replaces_a_lost_manifest() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(1);
        let mut node = start(&mut world, &["a"]).await.remove(0);
        insert(&node, "a", 1).await;
        back_up(&node).await;
        delete_all(&store, "dbs/catalog");
        node.finish_backup().await.unwrap();
        assert_eq!(sums(&store).await, named([("a", 1)]));
    });
}

#[test]
fn an_empty_base_is_repaired_after_the_next_write() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(1);
        world.backup.as_mut().unwrap().prove = None;
        let node = start(&mut world, &["a"]).await.remove(0);
        back_up(&node).await;
        empty_base(&store, &path_of(&node, "a").await);
        insert(&node, "a", 1).await;
        sleep(Duration::from_secs(120)).await;
        assert_eq!(sums(&store).await, named([("a", 1)]));
    });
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
