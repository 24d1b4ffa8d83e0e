//! The continuous backup of named databases.

use super::{catalog, fill, insert, start};
use crate::simulated::memory_store::{MemoryStore, default_backup};
use crate::simulated::mode::{select, test_in_both_modes};
use crate::simulated::sessions::leader;
use crate::simulated::world::{LIMIT, World, simulated};
use sqlrep_backup::databases::{Manifest, database_path, find_database, read_manifest};
use sqlrep_backup::{Goal, Level, Plan, Store, read_back};
use sqlrep_disk::SimulatedDisk;
use sqlrep_env::Env;
use sqlrep_node::{Mode, Node};
use sqlrep_vfs::rusqlite::{Connection, MAIN_DB};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

/// Returns the values of `x` in the state that `plan` restores.
async fn values(store: Arc<dyn Store>, plan: Plan) -> Vec<i64> {
    let pages = Arc::new(Mutex::new(BTreeMap::new()));
    let shared = pages.clone();
    let visit = move |page, image: &[u8]| drop(shared.lock().unwrap().insert(page, image.to_vec()));
    read_back(store, plan, Env::real().clock, visit)
        .await
        .unwrap();
    let file = Vec::from_iter(pages.lock().unwrap().values().cloned()).concat();
    let mut sqlite = Connection::open_in_memory().unwrap();
    sqlite
        .deserialize_read_exact(MAIN_DB, &file[..], file.len(), true)
        .unwrap();
    let check: String = sqlite
        .query_row("PRAGMA integrity_check", [], |row| row.get(0))
        .unwrap();
    assert_eq!(check, "ok");
    let Ok(mut select) = sqlite.prepare("SELECT x FROM t") else {
        return Vec::new();
    };
    select
        .query_map([], |row| row.get(0))
        .unwrap()
        .map(Result::unwrap)
        .collect()
}

async fn manifest(store: &MemoryStore) -> Manifest {
    read_manifest(store, None, Env::real().clock)
        .await
        .unwrap()
        .unwrap()
}

/// Returns each database that the backup lists, with its ID, whether it is live, and its values.
pub(super) async fn restore_all(store: &Arc<MemoryStore>) -> Vec<(String, u64, bool, Vec<i64>)> {
    let root: Arc<dyn Store> = store.clone();
    let plan = Plan::find(&root, Goal::Newest).await.unwrap();
    let mut all = vec![("default".to_owned(), 0, true, values(root, plan).await)];
    for row in manifest(store).await.databases.into_values() {
        let values = match row.plan(&**store, Goal::Newest).await.unwrap() {
            Some((store, plan)) => values(store, plan).await,
            None => Vec::new(),
        };
        all.push((row.name.clone(), row.id.0, row.is_live(), values));
    }
    all
}

/// Returns the sum of `x` in each live named database, in the order of their names.
pub(super) async fn sums(store: &Arc<MemoryStore>) -> Vec<(String, i64)> {
    let live = restore_all(store)
        .await
        .into_iter()
        .skip(1)
        .filter(|it| it.2);
    let sums: BTreeMap<_, _> = live
        .map(|(name, .., values)| (name, values.iter().sum()))
        .collect();
    sums.into_iter().collect()
}

pub(super) fn named<const N: usize>(sums: [(&str, i64); N]) -> Vec<(String, i64)> {
    sums.map(|(name, sum)| (name.to_owned(), sum)).into()
}

pub(super) async fn back_up(node: &Node) {
    // The list waits until this node has applied all acknowledged writes.
    catalog(node).list().await.unwrap();
    let admin = node.admin();
    admin
        .backed_up(admin.applied_index().unwrap(), LIMIT)
        .await
        .unwrap();
}

pub(super) fn world_with_backup(size: u64) -> (World, Arc<MemoryStore>) {
    let (mut world, store) = (World::with_size(3, size), Arc::new(MemoryStore::default()));
    world.backup = Some(default_backup(store.clone()));
    (world, store)
}

pub(super) async fn path_of(node: &Node, name: &str) -> String {
    database_path(catalog(node).describe(name).await.unwrap().id)
}

fn count(store: &MemoryStore, path: &str, level: Level) -> usize {
    let contents = store.contents();
    contents
        .files
        .keys()
        .filter(|key| key.0 == path && key.1.level == level)
        .count()
}

#[test]
fn a_write_each_minute_costs_at_most_five_requests_and_stays_a_restore_point() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(1);
        let nodes = start(&mut world, &["a"]).await;
        let path = path_of(&nodes[0], "a").await;
        let mut costs = Vec::new();
        for _ in 0..6 {
            for _ in 0..20 {
                sleep(Duration::from_secs(60)).await;
                insert(&nodes[0], "a", 1).await;
            }
            costs.extend(store.contents().billed_at.remove(&path));
        }
        // In between, the test's short pages overstate the cost of a backup with few files.
        assert!(costs[0] <= 100 && costs[5] <= 100, "{costs:?}");
        sleep(Duration::from_secs(700)).await;
        assert_eq!(
            [0, 1].map(|level| count(&store, &path, Level(level))),
            [1, 120]
        );
        assert_eq!(sums(&store).await, named([("a", 120)]));
    });
}

fn every_leader_continues_the_backups_with_only_the_changes() {
    simulated(async || {
        let (mut world, store) = world_with_backup(3);
        let mut nodes = start(&mut world, &["a", "b"]).await;
        catalog(&nodes[0]).create("empty").await.unwrap();
        fill(&nodes[0], "a", 60).await;
        catalog(&nodes[1]).fork("a", "large fork").await.unwrap();
        back_up(&nodes[2]).await;
        let paths = [path_of(&nodes[0], "a").await, path_of(&nodes[0], "b").await];
        for round in 1..=3 {
            insert(&nodes[0], "a", 100).await;
            // The leader fails with changes that are stored, half stored, or not stored at all.
            store.contents().failing = ["none", "dbs/catalog", "dbs"]
                .map(str::to_owned)
                .into_iter()
                .nth(round - 1);
            sleep(Duration::from_secs(3)).await;
            insert(&nodes[0], "b", 1).await;
            let at = leader(&nodes);
            drop(nodes.remove(at));
            store.contents().failing = None;
            nodes.insert(at, world.start_one(at).await.unwrap());
            back_up(&nodes[(at + 1) % 3]).await;
            let round = round as i64;
            let expected = [
                ("a", 60 + 100 * round),
                ("b", round),
                ("empty", 0),
                ("large fork", 60),
            ];
            assert_eq!(sums(&store).await, named(expected));
        }
        assert_eq!(
            paths.map(|path| count(&store, &path, Level::SNAPSHOTS)),
            [1, 1]
        );
    });
}

#[test]
fn a_failing_database_holds_back_the_index_but_not_the_other_databases() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(1);
        let nodes = start(&mut world, &["a", "b"]).await;
        back_up(&nodes[0]).await;
        let path = path_of(&nodes[0], "a").await;
        store.contents().failing = Some(path);
        insert(&nodes[0], "a", 1).await;
        let index = nodes[0].admin().applied_index().unwrap();
        insert(&nodes[0], "b", 2).await;
        let error = nodes[0]
            .admin()
            .backed_up(index, LIMIT)
            .await
            .unwrap_err()
            .to_string();
        assert!(error.contains("database \"a\""), "{error}");
        assert_eq!(sums(&store).await, named([("a", 0), ("b", 2)]));
        store.contents().failing = None;
        back_up(&nodes[0]).await;
        assert_eq!(sums(&store).await, named([("a", 1), ("b", 2)]));
        assert_eq!(nodes[0].status().backup.unwrap().failing, None);
    });
}

#[test]
fn a_fork_is_not_listed_before_its_pages_are_stored() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(1);
        let nodes = start(&mut world, &["a"]).await;
        insert(&nodes[0], "a", 1).await;
        back_up(&nodes[0]).await;
        let id = catalog(&nodes[0]).fork("a", "fork").await.unwrap();
        store.contents().failing = Some(database_path(id));
        catalog(&nodes[0]).rename("a", "renamed").await.unwrap();
        sleep(LIMIT).await;
        assert_eq!(sums(&store).await, named([("renamed", 1)]));
    });
}

#[test]
fn a_new_manifest_says_that_it_is_partial_until_it_lists_every_database() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(1);
        let mut node = start(&mut world, &["a", "b"]).await.remove(0);
        back_up(&node).await;
        store.contents().failing = Some(path_of(&node, "a").await);
        insert(&node, "a", 1).await;
        (store.contents().files).retain(|key, _| key.0 != "dbs/catalog");
        let find = async |name, time| find_database(&*store, name, time, Env::real().clock).await;
        for _ in 0..2 {
            sleep(Duration::from_secs(120)).await;
            for time in [None, Some(i64::MAX)] {
                let error = find("a", time).await.unwrap_err().to_string();
                assert!(error.contains("list of databases is incomplete"), "{error}");
                find("b", time).await.unwrap();
            }
            assert_eq!(manifest(&store).await.settings["partial"], "true");
            drop(node);
            node = world.ready().await.remove(0);
        }
        store.contents().failing = None;
        back_up(&node).await;
        assert_eq!(manifest(&store).await.settings["partial"], "false");
        assert_eq!(sums(&store).await, named([("a", 1), ("b", 0)]));
    });
}

#[test]
fn the_first_snapshot_does_not_pass_for_the_whole_cluster() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(1);
        let backup = world.backup.take();
        drop(start(&mut world, &["a"]).await);
        world.backup = backup;
        store.contents().failing = Some("dbs".to_owned());
        let nodes = world.ready().await;
        sleep(LIMIT).await;
        assert_eq!(count(&store, "", Level::SNAPSHOTS), 1);
        let error = read_manifest(&*store, None, Env::real().clock)
            .await
            .unwrap_err();
        assert!(
            error.to_string().contains("dbs/catalog is missing"),
            "{error}"
        );
        store.contents().failing = None;
        back_up(&nodes[0]).await;
        assert_eq!(sums(&store).await, named([("a", 0)]));
    });
}

#[test]
fn a_backup_that_has_lost_its_default_database_is_not_empty_and_keeps_its_owner() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(1);
        let mut node = start(&mut world, &["a"]).await.remove(0);
        insert(&node, "a", 1).await;
        node.finish_backup().await.unwrap();
        Box::pin(node.stop()).await;
        store.contents().files.retain(|key, _| !key.0.is_empty());
        let before = store.contents().files.clone();
        let mut other = World::with_size(4, 1);
        other.backup.clone_from(&world.backup);
        let unrelated = start(&mut other, &["default"]).await;
        sleep(LIMIT).await;
        assert!(store.contents().files == before);
        drop(unrelated);
        let planned = Plan::find(&store.below("").unwrap(), Goal::Newest).await;
        let error = planned.unwrap_err().to_string();
        assert!(error.contains("default database are missing"), "{error}");
        back_up(&world.ready().await[0]).await;
        assert_eq!(sums(&store).await, named([("a", 1)]));
    });
}

#[test]
fn the_last_node_to_stop_stores_the_last_changes() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(3);
        world.backup.as_mut().unwrap().interval = Duration::from_secs(3600);
        let mut nodes = start(&mut world, &["a"]).await;
        back_up(&nodes[0]).await;
        insert(&nodes[0], "a", 1).await;
        catalog(&nodes[0]).fork("a", "b").await.unwrap();
        sleep(Duration::from_secs(1)).await;
        assert_eq!(sums(&store).await, named([("a", 0)]));
        let mut last = nodes.swap_remove(leader(&nodes));
        drop(nodes);
        sleep(LIMIT).await;
        last.finish_backup().await.unwrap();
        assert_eq!(sums(&store).await, named([("a", 1), ("b", 1)]));
    });
}

#[test]
fn lost_files_are_noticed_by_a_restore_and_replaced_by_the_cluster() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(1);
        world.backup.as_mut().unwrap().prove = Some(Duration::from_secs(120));
        let nodes = start(&mut world, &["a", "b"]).await;
        back_up(&nodes[0]).await;
        insert(&nodes[0], "a", 1).await;
        sleep(Duration::from_secs(900)).await;
        let path = path_of(&nodes[0], "a").await;
        (store.contents().files).retain(|key, _| key.0 != path || key.1.level == Level::SNAPSHOTS);
        for (before_ms, goal) in [
            (None, Goal::Newest),
            (Some(i64::MAX), Goal::Before(i64::MAX)),
        ] {
            let row = find_database(&*store, "a", before_ms, Env::real().clock).await;
            let planned = row.unwrap().plan(&*store, goal).await;
            assert!(
                matches!(planned, Err(sqlrep_backup::BackupError::Missing { .. })),
                "{goal:?}"
            );
        }
        for lost in ["none", &path, "dbs/catalog", ""] {
            store
                .contents()
                .files
                .retain(|key, _| !key.0.starts_with(lost));
            sleep(Duration::from_secs(300)).await;
            assert_eq!(sums(&store).await, named([("a", 1), ("b", 0)]), "{lost}");
        }
    });
}

#[test]
fn the_automatic_purge_waits_for_the_backup() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(1);
        let nodes = start(&mut world, &["a"]).await;
        back_up(&nodes[0]).await;
        store.contents().failing = Some(path_of(&nodes[0], "a").await);
        insert(&nodes[0], "a", 7).await;
        catalog(&nodes[0]).delete("a").await.unwrap();
        Box::pin(nodes.into_iter().next().unwrap().stop()).await;
        sleep(Duration::from_secs(25 * 3600)).await;
        let node = world.ready().await.remove(0);
        sleep(Duration::from_secs(200)).await;
        store.contents().failing = None;
        sleep(Duration::from_secs(200)).await;
        assert_eq!(catalog(&node).list().await.unwrap().len(), 1);
        assert_eq!(restore_all(&store).await[1].3, [7]);
    });
}

#[test]
fn idle_databases_cause_no_requests_and_a_purged_one_expires() {
    select(Mode::Page);
    let idle_requests = |databases: usize| {
        simulated(async || {
            let (mut world, store) = world_with_backup(1);
            let (backup, minutes) = (world.backup.as_mut().unwrap(), |n: u64| {
                Duration::from_secs(60 * n)
            });
            (backup.levels.snapshot, backup.levels.keep, backup.prove) =
                (minutes(10), minutes(10), None);
            backup.levels.merge.truncate(2);
            let nodes = start(&mut world, &["a", "gone"]).await;
            for number in 0..databases {
                catalog(&nodes[0])
                    .fork("a", &number.to_string())
                    .await
                    .unwrap();
            }
            for _ in 0..3 {
                back_up(&nodes[0]).await;
                for number in 0..databases {
                    insert(&nodes[0], &number.to_string(), 1).await;
                }
            }
            let (gone, first) = (
                path_of(&nodes[0], "gone").await,
                path_of(&nodes[0], "0").await,
            );
            let id = catalog(&nodes[0]).delete("gone").await.unwrap();
            catalog(&nodes[0]).purge(id).await.unwrap();
            sleep(minutes(9)).await;
            assert_eq!(count(&store, &gone, Level::SNAPSHOTS), 1);
            sleep(minutes(50)).await;
            assert!(!store.contents().files.keys().any(|key| key.0 == gone));
            assert!(!manifest(&store).await.databases.contains_key(&id));
            assert_eq!(
                [Level::CHANGES, Level::SNAPSHOTS].map(|it| count(&store, &first, it)),
                [1, 1]
            );
            assert_eq!(
                sums(&store).await.iter().map(|it| it.1).sum::<i64>(),
                3 * databases as i64
            );
            store.contents().billed = 0;
            sleep(minutes(10)).await;
            store.contents().billed
        })
    };
    let (few, many) = (idle_requests(1), idle_requests(40));
    println!("billable requests in ten idle minutes: {few} with 2 databases, {many} with 41");
    assert!(many <= few + 2 && few <= 200, "{few} {many}");
}

#[test]
fn a_cluster_without_data_has_no_lag() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, _store) = world_with_backup(3);
        let nodes = world.ready().await;
        sleep(Duration::from_secs(120)).await;
        for node in &nodes {
            assert_eq!(node.status().backup.unwrap().behind_ms, 0);
        }
    });
}

#[test]
fn a_node_that_waits_for_its_first_snapshot_reports_no_failure() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, _store) = world_with_backup(1);
        world.log_retention_entries = 1;
        let first = start(&mut world, &["default"]).await.remove(0);
        for _ in 0..20 {
            insert(&first, "default", 1).await;
            first.admin().checkpoint().await.unwrap();
        }
        back_up(&first).await;
        world.cost = |_| Duration::from_secs(1);
        world.disks.push(SimulatedDisk::new(99));
        let joining = world.start_one(1).await.unwrap();
        let mut seconds_without_members = 0;
        while joining.status().members.is_empty() {
            assert_eq!(joining.status().backup.unwrap().failing, None);
            sleep(Duration::from_secs(1)).await;
            seconds_without_members += 1;
        }
        assert!(seconds_without_members > 5, "{seconds_without_members}");
    });
}

#[test]
fn steady_writes_do_not_add_up_to_a_lag() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(1);
        let node = start(&mut world, &["default"]).await.remove(0);
        back_up(&node).await;
        store.contents().upload_time = Duration::from_millis(500);
        for _ in 0..100 {
            insert(&node, "default", 1).await;
            sleep(Duration::from_millis(200)).await;
        }
        let lag = node.status().backup.unwrap().behind_ms;
        assert!((1..4000).contains(&lag), "{lag}");
    });
}

test_in_both_modes!(every_leader_continues_the_backups_with_only_the_changes);
