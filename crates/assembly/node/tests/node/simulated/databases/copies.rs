//! Lost files are put back from a copy, after the cluster has continued its backup without them.

use super::backups::{back_up, named, path_of, sums, world_with_backup};
use super::losses::{Event, MANIFEST, delete_after, is_gap, newest, run, time_after_backup};
use super::{catalog, insert, start};
use crate::simulated::memory_store::{MemoryStore, default_backup};
use crate::simulated::mode::select;
use crate::simulated::world::{LIMIT, World, simulated};
use sqlrep_backup::databases::{database_path, find_database};
use sqlrep_backup::{BackupError, Txid};
use sqlrep_env::Env;
use sqlrep_node::{Mode, Node};
use std::sync::Arc;
use tokio::time::sleep;

/// Copies the destination. The result puts the files back, and overwrites newer ones if told to.
fn copy(store: &MemoryStore) -> impl FnOnce(bool) {
    let contents = store.contents();
    let (mut files, mut notes) = (contents.files.clone(), contents.notes.clone());
    move |overwrites| {
        let mut contents = store.contents();
        if !overwrites {
            files.extend(contents.files.clone());
            notes.extend(contents.notes.clone());
        }
        contents.files.extend(files);
        contents.notes.extend(notes);
    }
}

async fn upload_rows(node: &Node, name: &str, rows: u32) {
    for _ in 0..rows {
        insert(node, name, 1).await;
        back_up(node).await;
    }
}

async fn give_b_the_name_a(node: &Node) {
    catalog(node).rename("a", "z").await.unwrap();
    catalog(node).rename("b", "a").await.unwrap();
}

async fn path_of_a(store: &MemoryStore, time: Option<i64>) -> Result<String, BackupError> {
    let row = find_database(store, "a", time, Env::real().clock).await?;
    Ok(database_path(row.id))
}

#[test]
fn the_manifest_of_an_emptied_destination_stays_ahead_of_the_copy() {
    select(Mode::Page);
    for event in [Event::Nothing, Event::Failover, Event::Restart] {
        for overwrites in [false, true] {
            simulated(async || {
                let (mut world, store) = world_with_backup(3);
                let nodes = start(&mut world, &["a", "b"]).await;
                let (a, b) = (path_of(&nodes[0], "a").await, path_of(&nodes[0], "b").await);
                let copied = time_after_backup(&nodes[0], &store).await;
                upload_rows(&nodes[0], "a", 10).await;
                let put_back = copy(&store);
                give_b_the_name_a(&nodes[0]).await;
                let lost = time_after_backup(&nodes[0], &store).await;
                store.contents().files.clear();
                store.contents().notes.clear();
                run(event, &mut world, nodes).await;
                put_back(overwrites);
                assert_eq!(sums(&store).await, named([("a", 0), ("z", 10)]));
                assert_eq!(path_of_a(&store, Some(copied)).await.unwrap(), a);
                assert!(is_gap(&path_of_a(&store, Some(lost)).await.unwrap_err()));
                assert_eq!(path_of_a(&store, Some(i64::MAX)).await.unwrap(), b);
            });
        }
    }
}

/// The cluster doesn't notice the loss of files without new names, so it uses their numbers again.
#[test]
fn files_with_reused_numbers_do_not_bring_back_a_name() {
    select(Mode::Page);
    for event in [Event::Nothing, Event::Shutdown, Event::Restart] {
        simulated(async || {
            let (mut world, store) = world_with_backup(1);
            world.backup.as_mut().unwrap().levels.merge.clear();
            let node = start(&mut world, &["a", "b"]).await.remove(0);
            back_up(&node).await;
            let (kept, b) = (newest(&store, MANIFEST).await, path_of(&node, "b").await);
            upload_rows(&node, "a", 10).await;
            drop(node);
            let put_back = copy(&store);
            delete_after(&store, MANIFEST, kept);
            let nodes = world.ready().await;
            give_b_the_name_a(&nodes[0]).await;
            let renamed = time_after_backup(&nodes[0], &store).await;
            put_back(false);
            path_of_a(&store, None).await.unwrap_err();
            run(event, &mut world, nodes).await;
            assert_eq!(path_of_a(&store, None).await.unwrap(), b, "{event:?}");
            path_of_a(&store, Some(renamed)).await.unwrap_err();
        });
    }
}

#[test]
fn a_manifest_with_pages_from_two_histories_is_rejected() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(1);
        world.backup.as_mut().unwrap().levels.merge.clear();
        let node = start(&mut world, &["a", "b"]).await.remove(0);
        back_up(&node).await;
        let (kept, b) = (newest(&store, MANIFEST).await, path_of(&node, "b").await);
        upload_rows(&node, "a", 1).await;
        drop(node);
        let put_back = copy(&store);
        delete_after(&store, MANIFEST, kept);
        store.contents().failing = Some(MANIFEST.to_owned());
        let nodes = world.ready().await;
        give_b_the_name_a(&nodes[0]).await;
        store.contents().failing = None;
        back_up(&nodes[0]).await;
        // This file has the page with the settings, but not the one with the names.
        let aliases = [("default_aliases".to_owned(), "other".to_owned())].into();
        let admin = nodes[0].admin();
        admin.change_settings(aliases, LIMIT).await.unwrap();
        drop(admin);
        back_up(&nodes[0]).await;
        put_back(true);
        let error = path_of_a(&store, None).await.unwrap_err();
        assert!(error.to_string().contains("belong together"), "{error}");
        run(Event::Shutdown, &mut world, nodes).await;
        assert_eq!(path_of_a(&store, None).await.unwrap(), b);
    });
}

/// Returns a cluster whose database `a` has one row, and the path of that database.
async fn stopped_successor() -> (World, Arc<MemoryStore>, String) {
    let (mut world, earlier) = world_with_backup(1);
    upload_rows(&start(&mut world, &["default"]).await[0], "default", 30).await;
    let (mut world, store) = (World::with_size(4, 1), Arc::<MemoryStore>::default());
    let path = path_of(&start(&mut world, &["a"]).await[0], "a").await;
    // As after a restore, the numbers continue those of another cluster's files.
    let inherited = earlier.contents().files.clone().into_iter();
    let inherited = inherited.filter(|(key, _)| key.0.is_empty());
    (store.contents().files).extend(inherited.map(|(key, it)| ((path.clone(), key.1), it)));
    world.backup = Some(default_backup(store.clone()));
    let node = world.ready().await.remove(0);
    upload_rows(&node, "a", 1).await;
    drop(node);
    (world, store, path)
}

#[test]
fn a_database_of_a_successor_stays_ahead_of_the_copy() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store, path) = stopped_successor().await;
        let put_back = copy(&store);
        store.contents().failing = Some(path.clone());
        delete_after(&store, &path, Txid(0));
        let node = world.ready().await.remove(0);
        insert(&node, "a", 100).await;
        sleep(LIMIT).await;
        store.contents().failing = None;
        back_up(&node).await;
        put_back(false);
        assert_eq!(sums(&store).await, named([("a", 101)]));
    });
}
