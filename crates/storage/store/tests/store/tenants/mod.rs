//! Several databases in one data directory, with one position.

mod model;

use crate::model::{SIZE, options, page};
use model::{History, Workload, assert_contents, position};
use sqlrep_disk::{Disk, Fault, Loss, SimulatedDisk};
use sqlrep_env::DatabaseId;
use sqlrep_store::{
    Change, Finish, Metadata, Options, PageCount, PinKind, Store, StoreError, inspect,
};
use std::sync::Arc;

fn roomy(disk: &SimulatedDisk) -> Options {
    options(disk, 1 << 20, 1 << 20)
}

fn run(disk: &SimulatedDisk, seed: u64, steps: u32) -> (History, Result<(), StoreError>) {
    let mut history = History::default();
    let result = Workload::open(disk, seed, &mut history)
        .and_then(|mut workload| (0..steps).try_for_each(|_| workload.step()));
    (history, result)
}

/// A restart must find all databases at the same anchor, and no file that none of them needs.
fn assert_recovers(disk: &SimulatedDisk, history: &History) {
    let root = Store::open(roomy(disk)).unwrap();
    let index = root.committed().position.map_or(0, |at| at.index);
    assert!(index >= history.durable, "{index} < {}", history.durable);
    let all = &history.anchors[&index];
    assert_contents(&root, all).unwrap();
    let files = disk.list("db/tenants").unwrap_or_default();
    assert!(files.len() <= 2 * all.range(1..).count(), "{files:?}");
    let errors = inspect(&roomy(disk)).errors;
    assert!(errors.is_empty(), "{errors:?}");
}

#[test]
fn databases_and_their_pins_match_the_model_and_release_their_memory() {
    for seed in 0..60 {
        let (disk, mut history) = (SimulatedDisk::new(seed), History::default());
        let mut workload = Workload::open(&disk, seed, &mut history).unwrap();
        for step in 0..300 {
            workload.step().unwrap();
            if step % 7 == 0 {
                workload.check().unwrap();
            }
            assert!(workload.root.version_bytes() <= workload.root.version_bytes_max());
        }
        workload.release_pins();
        // An open database keeps the images of the pages that it has truncated.
        workload.load(0).unwrap();
        while workload.checkpoint_step().unwrap() || workload.root.reclaim_step().unwrap() {}
        let stats = workload.root.stats();
        assert_eq!((stats.version_bytes, stats.spill_bytes), (0, 0), "{seed}");
        let files = disk.list("db/tenants").unwrap();
        assert!(
            files.len() <= 2 * workload.all.range(1..).count(),
            "{files:?}"
        );
        drop(workload);
        assert_recovers(&disk.crash(Loss::Everything), &history);
    }
}

#[test]
fn a_crash_at_any_call_leaves_all_databases_at_one_anchor() {
    let mut states = 0;
    for seed in 0..6 {
        for nth in 1.. {
            let disk = SimulatedDisk::new(nth);
            disk.crash_at(nth);
            let (history, result) = run(&disk, seed, 60);
            if !disk.is_dead() {
                result.unwrap();
                break;
            }
            for loss in [Loss::Nothing, Loss::Everything, Loss::Random { seed: nth }] {
                assert_recovers(&disk.crash(loss), &history);
                states += 1;
            }
            for inner in (1..).take_while(|_| nth % 41 == 0) {
                let after = disk.crash(Loss::Random { seed: nth });
                after.crash_at(inner);
                drop(Store::open(roomy(&after)));
                if !after.is_dead() {
                    break;
                }
                assert_recovers(&after.crash(Loss::Random { seed: inner }), &history);
            }
        }
    }
    assert!(states > 3000, "only {states} states were tried");
}

#[test]
fn a_failure_of_any_call_loses_no_durable_data() {
    for seed in 6..9 {
        for nth in 1.. {
            let disk = SimulatedDisk::new(nth);
            disk.inject(Fault::io(nth));
            let (history, _) = run(&disk, seed, 60);
            if disk.injected() == 0 {
                break;
            }
            assert_recovers(&disk.crash(Loss::Random { seed: nth }), &history);
        }
    }
}

/// Writes the same two pages to each of `ids`, one entry each.
pub(crate) fn write(root: &Arc<Store>, ids: impl IntoIterator<Item = u64>) {
    for id in ids {
        let tenant = root.database(DatabaseId(id)).unwrap();
        let pages = [1, 2].map(|number| (page(number), vec![7; SIZE as usize].into()));
        let (pages, count) = (pages.into(), PageCount(2));
        let version = tenant.publish(Change { pages, count }).unwrap();
        let index = root.committed().position.map_or(1, |at| at.index + 1);
        for (store, version) in [(&*tenant, version), (root, root.committed().version)] {
            let finish = Finish {
                position: position(index),
                version,
                side: Metadata::default(),
                anchor: true,
            };
            store.finish(finish).unwrap();
        }
    }
}

fn checkpointed(ids: impl IntoIterator<Item = u64>) -> (SimulatedDisk, Arc<Store>) {
    let disk = SimulatedDisk::new(1);
    let root = Store::open(roomy(&disk)).unwrap();
    write(&root, ids);
    crate::model::checkpoint(&root).unwrap();
    (disk, root)
}

/// Rule 49: a restart would apply that entry a second time.
#[test]
fn a_checkpoint_contains_no_entry_that_was_finished_early() {
    let finish = |store: &Store, index, version| {
        let finish = Finish {
            position: position(index),
            version,
            side: Metadata::default(),
            anchor: true,
        };
        store.finish(finish).unwrap();
    };
    for (last, durable, pages_kept) in [(2, 1, 2), (3, 3, 1)] {
        let (disk, root) = checkpointed([1]);
        let tenant = root.database(DatabaseId(1)).unwrap();
        let (pages, count) = (Default::default(), PageCount(1));
        finish(&tenant, 3, tenant.publish(Change { pages, count }).unwrap());
        (2..=last).for_each(|index| finish(&root, index, root.committed().version));
        crate::model::checkpoint(&root).unwrap();
        let restarted = Store::open(roomy(&disk.crash(Loss::Everything))).unwrap();
        assert_eq!(restarted.committed().position, Some(position(durable)));
        assert_eq!(
            restarted
                .database(DatabaseId(1))
                .unwrap()
                .committed()
                .pages
                .0,
            pages_kept
        );
    }
}

#[test]
fn a_checkpoint_on_a_full_disk_fails_before_it_commits_and_succeeds_later() {
    for free_bytes in (0..60).map(|step| step * 300) {
        for is_retried in [false, true] {
            let (disk, root) = checkpointed(1..=2);
            write(&root, 2..=6);
            disk.set_free_bytes(Some(free_bytes));
            let is_done = crate::model::checkpoint(&root).is_ok();
            disk.set_free_bytes(None);
            if is_retried {
                crate::model::checkpoint(&root).unwrap();
            }
            let restarted = Store::open(roomy(&disk.crash(Loss::Everything))).unwrap();
            let (pin, tenants) = restarted.pin_all(PinKind::Backup);
            let (index, last) = if is_done || is_retried {
                (7, 6)
            } else {
                (2, 2)
            };
            assert_eq!(pin.end().position, Some(position(index)));
            (1..=last).for_each(|id| tenants.verify(DatabaseId(id)).unwrap());
        }
    }
}

#[test]
fn a_missing_or_damaged_file_is_never_an_empty_database() {
    let is_damage = |result: Result<Arc<Store>, StoreError>| result.is_err_and(|it| it.is_damage());
    for extension in ["db", "sums"] {
        let disk = checkpointed(1..=2).0.crash(Loss::Nothing);
        let path = format!("db/tenants/0000000000000001.1.{extension}");
        disk.flip(&path, 3, 1);
        let (_, tenants) = Store::open(roomy(&disk)).unwrap().pin_all(PinKind::Backup);
        assert!(tenants.verify(DatabaseId(1)).unwrap_err().is_damage());
        assert_eq!(inspect(&roomy(&disk)).errors.len(), 1);
        disk.remove(&path).unwrap();
        let root = Store::open(roomy(&disk)).unwrap();
        assert!(is_damage(root.database(DatabaseId(1))));
        assert_eq!(root.database(DatabaseId(2)).unwrap().committed().pages.0, 2);
    }
    for lost in ["db/1/main.tenants.2", "db/current"] {
        let disk = checkpointed(1..=2).0.crash(Loss::Nothing);
        disk.remove(lost).unwrap();
        assert!(Store::open(roomy(&disk)).is_err());
        assert_eq!(disk.list("db/tenants").unwrap().len(), 4);
    }
}

#[test]
fn equal_tenants_do_not_cancel_each_other_in_the_total_checksum() {
    let (disk, root) = checkpointed(1..=2);
    let totals = [1, 2].map(|index| root.total_checksum_at(index).unwrap());
    assert!(totals[0] != 0 && totals[1] != 0 && totals[0] != totals[1]);
    let restarted = Store::open(roomy(&disk.crash(Loss::Everything))).unwrap();
    assert_eq!(restarted.total_checksum_at(2), Some(totals[1]));
}

#[test]
fn a_start_opens_no_tenant_and_an_idle_tenant_is_not_written_again() {
    let files = |count: u64| {
        let disk = checkpointed(1..=count).0.crash(Loss::Nothing);
        for name in disk.list("db/tenants").unwrap() {
            disk.remove(&format!("db/tenants/{name}")).unwrap();
        }
        let root = Store::open(roomy(&disk)).unwrap();
        write(&root, [count + 1]);
        crate::model::checkpoint(&root).unwrap();
        disk.list("db/tenants").unwrap().len()
    };
    assert_eq!([files(1), files(300)], [2, 2]);
}
