//! A restore doesn't combine the databases of two unrelated clusters.

use super::backups::{back_up, named, sums, world_with_backup};
use super::start;
use crate::simulated::memory_store::{MemoryStore, default_backup};
use crate::simulated::mode::select;
use crate::simulated::world::{LIMIT, World, simulated, write};
use sqlrep_backup::databases::{manifest_stamp, read_cluster_manifest};
use sqlrep_backup::{Grant, Owner, Provenance, RestoreFile, Store};
use sqlrep_env::Env;
use sqlrep_node::{Mode, Node};
use std::sync::Arc;
use tokio::time::sleep;

async fn start_with(world: &mut World, name: Option<&str>) -> Node {
    let mut nodes = match name {
        Some(name) => start(world, &[name]).await,
        None => world.ready().await,
    };
    write(&nodes[0], "CREATE TABLE t (x)".to_owned()).await;
    nodes.remove(0)
}

async fn owner(store: &MemoryStore) -> Option<Owner> {
    let root = store.below("").unwrap();
    Provenance::read(&root).await.unwrap().owner
}

/// Returns the named databases that a new cluster would get.
async fn restored_names(store: &MemoryStore) -> Result<Vec<String>, String> {
    let read = read_cluster_manifest(store, owner(store).await, Env::real().clock).await;
    let manifest = read.map_err(|error| error.to_string())?.unwrap_or_default();
    Ok(manifest.live().map(|row| row.name.clone()).collect())
}

async fn backup_with(name: Option<&str>) -> Arc<MemoryStore> {
    let (mut world, store) = world_with_backup(1);
    Box::pin(start_with(&mut world, name).await.stop()).await;
    store
}

/// Returns a cluster that may take over a backup, but whose uploads still fail.
async fn successor(store: &Arc<MemoryStore>, seed: u64, name: Option<&str>) -> (Node, World) {
    store.contents().failing = Some(String::new());
    let mut world = World::with_size(seed, 1);
    world.backup = Some(default_backup(store.clone()));
    let node = start_with(&mut world, name).await;
    let grant = Grant {
        successor: node.status().cluster.0,
        predecessor: owner(store).await.unwrap(),
    };
    grant.store(&**store).await.unwrap();
    (node, world)
}

/// Returns a cluster with the database `a` that counts as restored, but whose uploads still fail.
async fn restored(store: &Arc<MemoryStore>, seed: u64) -> (Node, World) {
    store.contents().failing = Some(String::new());
    let mut world = World::with_size(seed, 1);
    world.backup = Some(default_backup(store.clone()));
    let node = start_with(&mut world, Some("a")).await;
    let root = store.below("").unwrap();
    let found = Provenance::read(&root).await.unwrap();
    let record = found.restore_of(found.stamp.unwrap().0);
    let record = record.with_manifest(manifest_stamp(&*root).await.unwrap());
    let file = RestoreFile::new(root, node.status().cluster.0);
    file.write(&record).await.unwrap();
    (node, world)
}

#[test]
fn a_cluster_that_was_restored_from_one_database_announces_its_named_ones() {
    select(Mode::Page);
    simulated(async || {
        let store = backup_with(None).await;
        let _cluster = restored(&store, 4).await;
        sleep(LIMIT).await;
        assert_eq!(restored_names(&store).await, Ok(Vec::new()));
        store.contents().failing = Some("dbs".to_owned());
        sleep(LIMIT).await;
        let error = restored_names(&store).await.unwrap_err();
        assert!(error.contains("dbs/catalog is missing"), "{error}");
        store.contents().failing = None;
        sleep(LIMIT).await;
        assert_eq!(restored_names(&store).await.unwrap(), ["a"]);
    });
}

#[test]
fn a_restore_fails_between_the_new_default_database_and_its_manifest() {
    select(Mode::Page);
    for (old, new) in [(Some("a"), Some("b")), (None, Some("b")), (Some("a"), None)] {
        simulated(async || {
            let store = backup_with(old).await;
            let restore_with = async |failing: Option<&str>| {
                store.contents().failing = failing.map(str::to_owned);
                sleep(LIMIT).await;
                restored_names(&store).await
            };
            let first = successor(&store, 4, new).await;
            assert_eq!(restore_with(Some("")).await.unwrap(), Vec::from_iter(old));
            let error = restore_with(Some("dbs")).await.unwrap_err();
            assert!(error.contains("dbs/catalog"), "{error}");
            drop(first);
            let _second = successor(&store, 5, new).await;
            for failing in ["", "dbs"] {
                assert_eq!(restore_with(Some(failing)).await.unwrap_err(), error);
            }
            assert_eq!(restore_with(None).await.unwrap(), Vec::from_iter(new));
        });
    }
}

#[test]
fn a_copy_with_parts_from_before_and_after_a_takeover_is_rejected() {
    select(Mode::Page);
    for older in ["", "dbs/catalog"] {
        simulated(async || {
            let store = backup_with(Some("a")).await;
            let before = store.contents().files.clone();
            let (node, _world) = successor(&store, 4, Some("b")).await;
            store.contents().failing = None;
            back_up(&node).await;
            drop(node);
            (store.contents().files).retain(|key, _| key.0 != older || before.contains_key(key));
            store.contents().notes.clear();
            let error = restored_names(&store).await.unwrap_err();
            assert!(error.contains("another owner"), "{error}");
        });
    }
}

#[test]
fn the_default_database_of_a_restored_cluster_goes_with_the_previous_manifest() {
    select(Mode::Page);
    simulated(async || {
        let store = backup_with(Some("a")).await;
        for seed in [4, 5] {
            let (node, _world) = restored(&store, seed).await;
            let cluster = node.status().cluster.0;
            for failing in ["", "dbs"] {
                store.contents().failing = Some(failing.to_owned());
                sleep(LIMIT).await;
                assert_eq!(restored_names(&store).await.unwrap(), ["a"]);
            }
            assert_eq!(owner(&store).await, Some(Owner::Cluster(cluster)));
        }
    });
}

#[test]
fn the_database_of_another_program_is_not_restored_with_those_of_a_cluster() {
    select(Mode::Page);
    simulated(async || {
        let store = backup_with(Some("a")).await;
        let read = read_cluster_manifest(&*store, Some(Owner::External), Env::real().clock).await;
        let error = read.unwrap_err().to_string();
        assert!(error.contains("another owner"), "{error}");
        assert_eq!(sums(&store).await, named([("a", 0)]));
    });
}

#[test]
fn a_takeover_during_the_shutdown_is_announced_too() {
    select(Mode::Page);
    simulated(async || {
        let store = backup_with(None).await;
        let (mut node, mut world) = successor(&store, 4, Some("b")).await;
        node.retire().await;
        store.contents().notes.remove("/sqlrep-databases");
        store.contents().failing = Some("dbs".to_owned());
        node.finish_backup().await.unwrap_err();
        let error = restored_names(&store).await.unwrap_err();
        assert!(error.contains("dbs/catalog is missing"), "{error}");
        Box::pin(node.stop()).await;
        store.contents().failing = None;
        back_up(&world.ready().await[0]).await;
        assert_eq!(sums(&store).await, named([("b", 0)]));
    });
}

#[test]
fn a_successor_with_one_database_replaces_a_lost_manifest() {
    select(Mode::Page);
    simulated(async || {
        let store = backup_with(Some("a")).await;
        let _cluster = successor(&store, 4, None).await;
        (store.contents().files).retain(|key, _| key.0 != "dbs/catalog");
        store.contents().failing = None;
        sleep(LIMIT).await;
        assert_eq!(sums(&store).await, []);
    });
}

#[test]
fn a_successor_with_one_database_stores_its_manifest_before_it_exits() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(1);
        Box::pin(start(&mut world, &["default"]).await.remove(0).stop()).await;
        let (mut node, _world) = successor(&store, 4, None).await;
        store.contents().failing = Some("dbs".to_owned());
        back_up(&node).await;
        node.retire().await;
        store.contents().failing = None;
        node.finish_backup().await.unwrap();
        assert_eq!(restored_names(&store).await, Ok(Vec::new()));
    });
}
