//! A restore reports the loss of a backup's newest files, also after later files were stored.

use super::backups::{back_up, named, path_of, sums, world_with_backup};
use super::{catalog, fill, insert, open, start, write};
use crate::simulated::memory_store::MemoryStore;
use crate::simulated::mode::select;
use crate::simulated::sessions::leader;
use crate::simulated::world::{LIMIT, World, simulated};
use sqlrep_backup::databases::{ManifestWriter, database_path, find_database, read_manifest};
use sqlrep_backup::{BackupError, FileId, Goal, Level, Plan, Store, Txid};
use sqlrep_env::Env;
use sqlrep_node::{Mode, Node};
use sqlrep_service::{RewindOptions, RewindTarget};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub(super) const MANIFEST: &str = "dbs/catalog";

pub(super) async fn newest(store: &MemoryStore, path: &str) -> Txid {
    let backup = store.below(path).unwrap();
    Plan::find(&backup, Goal::Newest).await.unwrap().txid
}

pub(super) fn delete_after(store: &MemoryStore, path: &str, kept: Txid) {
    (store.contents().files).retain(|key, _| key.0 != path || key.1.max <= kept);
}

/// Returns a time just after the last upload, once the followers know of that upload.
pub(super) async fn time_after_backup(node: &Node, store: &MemoryStore) -> i64 {
    back_up(node).await;
    sleep(Duration::from_millis(1500)).await;
    store
        .contents()
        .files
        .values()
        .map(|file| file.0)
        .max()
        .unwrap()
        + 1
}

/// What follows a loss.
#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Nothing,
    Failover,
    Shutdown,
    Restart,
}

pub(super) async fn run(event: Event, world: &mut World, mut nodes: Vec<Node>) {
    match event {
        Event::Nothing => {}
        Event::Failover => drop(nodes.remove(leader(&nodes))),
        Event::Restart => {
            drop(nodes);
            nodes = world.ready().await;
            back_up(&nodes[0]).await;
        }
        Event::Shutdown => {
            let mut last = nodes.swap_remove(leader(&nodes));
            drop(nodes);
            return last.finish_backup().await.unwrap();
        }
    }
    sleep(Duration::from_secs(150)).await;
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
            let ends = str::from_utf8(&note).unwrap().trim_matches(['[', ']']);
            let ends = Vec::from_iter(ends.split(',').map(|end| Txid(end.parse().unwrap())));
            assert_eq!(ends[0], kept.next());
            let replaced = lost..=newest(&store, &path).await;
            assert!(replaced.contains(ends.last().unwrap()), "{ends:?}");
            let before = Plan::find(&backup, Goal::Txid(kept)).await;
            assert_eq!(before.unwrap().txid, kept);
        });
    }
}

#[test]
fn no_later_upload_hides_a_loss() {
    select(Mode::Page);
    let mut hidden = Vec::new();
    for (name, with_manifest) in [("default", false), ("a", false), ("a", true)] {
        for event in [Event::Nothing, Event::Failover, Event::Shutdown] {
            simulated(async || {
                let (mut world, store) = world_with_backup(3);
                world.backup.as_mut().unwrap().levels.merge.clear();
                world.backup.as_mut().unwrap().prove = Some(Duration::from_secs(60));
                let nodes = start(&mut world, &["default", "a"]).await;
                back_up(&nodes[0]).await;
                let path = match name {
                    "default" => String::new(),
                    name => path_of(&nodes[0], name).await,
                };
                let (kept, listed) = (newest(&store, &path).await, newest(&store, MANIFEST).await);
                insert(&nodes[0], name, 1).await;
                let time = time_after_backup(&nodes[0], &store).await;
                delete_after(&store, &path, kept);
                if with_manifest {
                    delete_after(&store, MANIFEST, listed);
                }
                run(event, &mut world, nodes).await;
                assert!(newest(&store, &path).await > kept, "{name}, {event:?}");
                let planned = Plan::find(&store.below(&path).unwrap(), Goal::Before(time)).await;
                let planned = planned.map(|plan| plan.txid);
                // A repair of an unchanged database may restore the lost state with its time.
                if planned
                    .as_ref()
                    .map_or_else(|it| !is_gap(it), |txid| *txid == kept)
                {
                    hidden.push((name, with_manifest, event, planned));
                }
            });
        }
    }
    assert!(hidden.is_empty(), "{hidden:?}");
}

#[test]
fn a_loss_after_a_compacted_file_is_noticed_even_after_a_restart() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(1);
        let node = start(&mut world, &["default"]).await.remove(0);
        back_up(&node).await;
        insert(&node, "default", 1).await;
        sleep(Duration::from_secs(100)).await;
        let kept = newest(&store, "").await;
        insert(&node, "default", 1).await;
        let time = time_after_backup(&node, &store).await;
        drop(node);
        delete_after(&store, "", kept);
        (store.contents().files).retain(|key, _| key.1.level != Level::CHANGES);
        assert_eq!(newest(&store, "").await, kept);
        back_up(&world.ready().await[0]).await;
        let planned = Plan::find(&store.below("").unwrap(), Goal::Before(time)).await;
        assert!(planned.as_ref().is_err_and(is_gap), "{planned:?}");
    });
}

pub(super) fn is_gap(error: &BackupError) -> bool {
    matches!(error, BackupError::Missing { .. })
}

#[test]
fn a_name_is_not_resolved_by_the_manifest_from_before_a_loss() {
    select(Mode::Page);
    for change in ["the name", "a deletion", "the first write", "a later write"] {
        for event in [
            Event::Nothing,
            Event::Failover,
            Event::Shutdown,
            Event::Restart,
        ] {
            simulated(async || {
                let (mut world, store) = world_with_backup(3);
                world.backup.as_mut().unwrap().levels.merge.clear();
                let nodes = start(&mut world, &["b"]).await;
                catalog(&nodes[0]).create("a").await.unwrap();
                back_up(&nodes[0]).await;
                let kept = newest(&store, MANIFEST).await;
                match change {
                    "the name" => {
                        catalog(&nodes[0]).rename("a", "c").await.unwrap();
                        catalog(&nodes[0]).rename("b", "a").await.unwrap();
                    }
                    "a deletion" => {
                        catalog(&nodes[0]).delete("a").await.unwrap();
                    }
                    "the first write" => write(&nodes[0], "a", "CREATE TABLE t (x)").await,
                    _ => insert(&nodes[0], "b", 1).await,
                }
                let time = time_after_backup(&nodes[0], &store).await;
                delete_after(&store, MANIFEST, kept);
                let find = async |time| find_database(&*store, "a", time, Env::real().clock).await;
                for time in [None, Some(time)] {
                    let found = find(time).await;
                    assert_eq!(
                        found.is_ok(),
                        change == "a later write",
                        "{change}: {found:?}"
                    );
                }
                run(event, &mut world, nodes).await;
                let (then, now) = (find(Some(time)).await, find(Some(i64::MAX)).await.unwrap());
                match change {
                    "a later write" => assert_eq!(then.unwrap().id, now.id),
                    _ => assert!(
                        then.as_ref().is_err_and(is_gap),
                        "{change}, {event:?}: {then:?}"
                    ),
                }
            });
        }
    }
}

/// Returns a stopped cluster whose last change was the first write to `a`, and the manifest's last
/// transaction before that.
async fn stopped_after_first_write() -> (World, Arc<MemoryStore>, Txid) {
    let (mut world, store) = world_with_backup(1);
    world.backup.as_mut().unwrap().levels.merge.clear();
    let node = start(&mut world, &[]).await.remove(0);
    catalog(&node).create("a").await.unwrap();
    back_up(&node).await;
    let before = newest(&store, MANIFEST).await;
    write(&node, "a", "CREATE TABLE t AS SELECT 1 AS x").await;
    back_up(&node).await;
    (world, store, before)
}

#[test]
fn an_unfinished_repair_of_the_manifest_does_not_restore_a_database_as_empty() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store, kept) = stopped_after_first_write().await;
        let row = find_database(&*store, "a", None, Env::real().clock).await;
        let path = database_path(row.unwrap().id);
        store.contents().failing = Some(path.clone());
        delete_after(&store, MANIFEST, kept);
        delete_after(&store, &path, Txid(0));
        let node = world.ready().await.remove(0);
        sleep(LIMIT).await;
        let found = find_database(&*store, "a", None, Env::real().clock).await;
        let error = found.unwrap_err().to_string();
        assert!(error.contains("list of databases is incomplete"), "{error}");
        store.contents().failing = None;
        back_up(&node).await;
        assert_eq!(sums(&store).await, named([("a", 1)]));
    });
}

#[test]
fn lost_files_that_reappear_do_not_replace_the_repaired_manifest() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store, kept) = stopped_after_first_write().await;
        let node = world.ready().await.remove(0);
        for _ in 0..5 {
            insert(&node, "a", 1).await;
            back_up(&node).await;
        }
        drop(node);
        let files = store.contents().files.clone();
        delete_after(&store, MANIFEST, kept);
        let node = world.ready().await.remove(0);
        catalog(&node).rename("a", "b").await.unwrap();
        back_up(&node).await;
        store.contents().files.extend(files);
        assert_eq!(sums(&store).await, named([("b", 6)]));
        catalog(&node).rename("b", "c").await.unwrap();
        sleep(LIMIT).await;
        assert_eq!(sums(&store).await, named([("c", 6)]));
    });
}

#[test]
fn a_gap_remains_if_only_the_first_lost_file_reappears() {
    select(Mode::Page);
    let mut hidden = Vec::new();
    for name in ["default", "a", MANIFEST] {
        let cases = [Event::Nothing, Event::Failover].map(|event| [(event, false), (event, true)]);
        for (event, is_total) in cases.concat() {
            simulated(async || {
                let (mut world, store) = world_with_backup(3);
                world.backup.as_mut().unwrap().levels.merge.clear();
                world.backup.as_mut().unwrap().prove = Some(Duration::from_secs(60));
                let nodes = start(&mut world, &["default", "a"]).await;
                let path = match name {
                    "default" => String::new(),
                    "a" => path_of(&nodes[0], name).await,
                    path => path.to_owned(),
                };
                let change = async |created| {
                    insert(&nodes[0], "default", 1).await;
                    insert(&nodes[0], "a", 1).await;
                    if name == MANIFEST {
                        catalog(&nodes[0]).create(created).await.unwrap();
                    }
                    time_after_backup(&nodes[0], &store).await
                };
                change("kept").await;
                let kept = newest(&store, &path).await;
                change("found").await;
                let (found, files) = (newest(&store, &path).await, store.contents().files.clone());
                let time = change("lost").await;
                delete_after(&store, &path, if is_total { Txid(0) } else { kept });
                run(event, &mut world, nodes).await;
                assert!(newest(&store, &path).await > found, "{name}, {event:?}");
                store.contents().files.extend(files);
                let is_outdated = match name {
                    MANIFEST => (read_manifest(&*store, Some(time), Env::real().clock).await)
                        .map(|manifest| manifest.unwrap().find("lost").is_none()),
                    _ => (Plan::find(&store.below(&path).unwrap(), Goal::Before(time)).await)
                        .map(|plan| plan.txid <= found),
                };
                if is_outdated.unwrap_or_else(|error| !is_gap(&error)) {
                    hidden.push((name, event, is_total));
                }
            });
        }
    }
    assert!(hidden.is_empty(), "{hidden:?}");
}

#[test]
fn a_periodic_snapshot_of_the_manifest_does_not_hide_a_loss() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store, kept) = stopped_after_first_write().await;
        let node = world.ready().await.remove(0);
        let time = time_after_backup(&node, &store).await;
        insert(&node, "a", 1).await;
        back_up(&node).await;
        drop(node);
        let writer = ManifestWriter::open(&*store, Env::real().clock).await;
        delete_after(&store, MANIFEST, kept);
        writer.unwrap().snapshot().await.unwrap();
        let found = find_database(&*store, "a", Some(time), Env::real().clock).await;
        assert!(found.as_ref().is_err_and(is_gap), "{found:?}");
    });
}

fn dry_run(before_ms: i64) -> RewindOptions {
    RewindOptions {
        target: RewindTarget::Before(before_ms),
        dry_run: true,
        force: false,
        wait_max: LIMIT,
    }
}

#[test]
fn a_rewind_does_not_select_the_state_before_lost_files() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(1);
        let node = start(&mut world, &["a"]).await.remove(0);
        back_up(&node).await;
        let path = path_of(&node, "a").await;
        let kept = newest(&store, &path).await;
        insert(&node, "a", 1).await;
        let options = dry_run(time_after_backup(&node, &store).await);
        delete_after(&store, &path, kept);
        let error = open(&node, "a").await.rewind(options).await.unwrap_err();
        assert!(error.to_string().contains("are missing"), "{error}");
    });
}

#[test]
fn a_lagging_manifest_does_not_select_the_empty_state() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(1);
        let node = start(&mut world, &[]).await.remove(0);
        catalog(&node).create("a").await.unwrap();
        let empty = time_after_backup(&node, &store).await;
        store.contents().failing = Some(MANIFEST.to_owned());
        write(&node, "a", "CREATE TABLE t (x)").await;
        sleep(LIMIT).await;
        let written = store.contents().files.values().map(|it| it.0 + 1).max();
        store.contents().failing = None;
        insert(&node, "a", 1).await;
        back_up(&node).await;
        for (time, has_data) in [(empty, false), (written.unwrap(), true)] {
            let row = find_database(&*store, "a", Some(time), Env::real().clock).await;
            let plan = row.unwrap().plan(&*store, Goal::Before(time)).await;
            assert_eq!(plan.unwrap().is_some(), has_data);
        }
        let note = format!("{}/sqlrep-lost", path_of(&node, "a").await);
        store.contents().notes.insert(note, Some("?".into()));
        let rewind = async |time| open(&node, "a").await.rewind(dry_run(time)).await;
        assert_eq!(rewind(empty).await.unwrap().txid, 0);
        let error = rewind(written.unwrap()).await.unwrap_err();
        assert!(error.to_string().contains("sqlrep-lost"), "{error}");
    });
}

#[test]
fn the_deletion_of_a_damaged_file_leaves_a_gap() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(1);
        world.backup.as_mut().unwrap().levels.merge.clear();
        world.backup.as_mut().unwrap().prove = Some(Duration::from_secs(1));
        let node = start(&mut world, &["default"]).await.remove(0);
        back_up(&node).await;
        // A file of this size is read again only by the verification, which has it deleted.
        fill(&node, "default", 12).await;
        let time = time_after_backup(&node, &store).await;
        sleep(Duration::from_secs(60)).await;
        let damaged = newest(&store, "").await;
        let is_damaged = |key: &(String, FileId)| key.0.is_empty() && key.1.max == damaged;
        for (_, (_, bytes)) in store
            .contents()
            .files
            .iter_mut()
            .filter(|it| is_damaged(it.0))
        {
            let mut changed = bytes.to_vec();
            changed[bytes.len() / 2] ^= 1;
            *bytes = changed.into();
        }
        sleep(Duration::from_secs(60)).await;
        assert!(!store.contents().files.keys().any(is_damaged));
        let planned = Plan::find(&store.below("").unwrap(), Goal::Before(time)).await;
        assert!(planned.as_ref().is_err_and(is_gap), "{planned:?}");
    });
}

#[test]
fn one_loss_leads_to_the_repair_of_all_idle_databases() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(1);
        world.backup.as_mut().unwrap().levels.merge.truncate(1);
        let node = start(&mut world, &["a", "b", "c"]).await.remove(0);
        sleep(Duration::from_secs(400)).await;
        (store.contents().files).retain(|key, _| ["", MANIFEST].contains(&&*key.0));
        insert(&node, "a", 1).await;
        sleep(Duration::from_secs(60)).await;
        assert_eq!(sums(&store).await, named([("a", 1), ("b", 0), ("c", 0)]));
        assert!(node.status().metrics["backup_lost_databases_total"] >= 2.0);
    });
}

/// A leader that is cut off can't tell a loss from its successor's deletion of a purged database.
#[test]
fn only_a_confirmed_leader_records_a_loss() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = world_with_backup(3);
        // The next compaction notices the missing files.
        world.backup.as_mut().unwrap().levels.merge = vec![Duration::from_secs(5)];
        let nodes = start(&mut world, &["a"]).await;
        let node = &nodes[leader(&nodes)];
        for _ in 0..2 {
            insert(node, "a", 1).await;
            back_up(node).await;
        }
        let (path, expected) = (path_of(node, "a").await, sums(&store).await);
        let backup = store.below(&path).unwrap();
        for node in &nodes {
            world.network.isolate(node.id());
        }
        (store.contents().files).retain(|key, _| key.0 != path);
        sleep(Duration::from_secs(120)).await;
        assert_eq!(backup.note("sqlrep-lost").await.unwrap(), None);

        world.network.heal();
        sleep(Duration::from_secs(180)).await;
        assert!(backup.note("sqlrep-lost").await.unwrap().is_some());
        assert_eq!(sums(&store).await, expected);
    });
}
