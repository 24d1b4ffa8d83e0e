//! Injects a crash, a single failure and a permanent failure into every I/O call of a scripted
//! workload.

use crate::model::{Model, Random, check_reopened, checkpoint, install, options};
use sqlrep_disk::{Disk, Fault, Loss, SimulatedDisk};
use sqlrep_store::{PinKind, Store, StoreError};
use std::collections::BTreeMap;
use std::io::Write;

type Ends = BTreeMap<u64, (crate::model::Pages, bool)>;

/// The outcome of a workload: every applied state that it created, and the index that was reported
/// as durable.
struct Outcome {
    ends: Ends,
    durable: u64,
    done: bool,
}

const LOSSES: [Loss; 4] = [
    Loss::Nothing,
    Loss::Everything,
    Loss::Random { seed: 1 },
    Loss::Random { seed: 2 },
];

/// Runs a workload of writes, three checkpoints and an install, and stops at the first error.
fn script(disk: &SimulatedDisk) -> Outcome {
    let mut outcome = Outcome {
        ends: BTreeMap::from([(0, (crate::model::Pages::default(), true))]),
        durable: 0,
        done: false,
    };
    outcome.done = run_workload(disk, &mut outcome).is_ok();
    outcome
}

fn run_workload(disk: &SimulatedDisk, outcome: &mut Outcome) -> Result<(), StoreError> {
    let mut random = Random(7);
    let mut model = Model::new(Store::open(options(disk, 1 << 20, 1 << 20))?);
    for round in 0..3 {
        for _ in 0..4 {
            model.publish(&mut random)?;
            model.finish(true);
            outcome.ends = model.ends.clone();
        }
        if let Some(end) = checkpoint(&model.store)? {
            outcome.durable = end.position.expect("the checkpoint has a position").index;
        }
        if round == 1 {
            let pages = model.committed().clone();
            model.index += 10;
            outcome.ends.insert(model.index, (pages.clone(), true));
            install(&model.store, &pages, model.index)?;
            (model.newest, outcome.durable) = (pages.clone(), model.index);
            model.ends.insert(model.index, (pages, true));
            model.version = model.store.committed().version;
            while model.store.reclaim_step()? {}
        }
    }
    Ok(())
}

fn assert_recovers(disk: &SimulatedDisk, outcome: &Outcome) {
    let store = Store::open(options(disk, 1 << 20, 1 << 20)).unwrap();
    check_reopened(&store, &outcome.ends, outcome.durable);
}

/// Prints the number of tested states, even if the test passes, and fails if there were too few.
fn report_states(states: u64, label: &str) {
    // The test harness hides `eprintln!` output of passing tests.
    let mut terminal = std::io::stderr();
    writeln!(terminal, "store, {label}: {states} states").unwrap();
    assert!(states > 500, "only {states} states were tried");
}

/// Rules 1, 2 and 3: after a crash at any call of an open, a checkpoint or an install, the store
/// recovers to a recorded applied state. The same holds for a second crash at any call of the
/// recovery.
#[test]
fn store_recovers_from_a_crash_at_any_call_including_during_recovery() {
    let mut states = 0;
    for nth in 1.. {
        let disk = SimulatedDisk::new(nth);
        disk.crash_at(nth);
        let outcome = script(&disk);
        if !disk.is_dead() {
            assert!(outcome.done, "the workload must succeed without a crash");
            break;
        }
        for loss in LOSSES {
            assert_recovers(&disk.crash(loss), &outcome);
            states += 1;
        }
        // Crash each call of the recovery too, but only for every seventh crash point to limit the
        // run time.
        for inner in (1..).take_while(|_| nth % 7 == 0) {
            let after = disk.crash(Loss::Random { seed: nth });
            after.crash_at(inner);
            drop(Store::open(options(&after, 1 << 20, 1 << 20)));
            if !after.is_dead() {
                break;
            }
            assert_recovers(&after.crash(Loss::Random { seed: inner }), &outcome);
            states += 1;
        }
    }
    report_states(states, "a crash");
}

/// If any call fails, once or permanently, a restart succeeds and loses nothing that was reported
/// as durable.
#[test]
fn failure_of_any_call_loses_no_durable_data() {
    let mut states = 0;
    for forever in [false, true] {
        for nth in 1.. {
            let disk = SimulatedDisk::new(nth);
            let fault = if forever {
                Fault::io(nth).forever()
            } else {
                Fault::io(nth)
            };
            disk.inject(fault);
            let outcome = script(&disk);
            if disk.injected() == 0 {
                assert!(outcome.done);
                break;
            }
            for loss in [Loss::Nothing, Loss::Everything] {
                assert_recovers(&disk.crash(loss), &outcome);
                states += 1;
            }
        }
    }
    report_states(states, "a failed call");
}

/// A full disk stops a checkpoint without side effects, and the next checkpoint succeeds once there
/// is space.
#[test]
fn checkpoint_succeeds_after_a_full_disk() {
    let mut stopped = 0;
    for nth in 1.. {
        let disk = SimulatedDisk::new(nth);
        let mut random = Random(7);
        let mut model = Model::new(Store::open(options(&disk, 1 << 20, 1 << 20)).unwrap());
        for _ in 0..12 {
            model.publish(&mut random).unwrap();
            model.finish(true);
        }
        disk.inject(Fault::full(nth));
        let first = checkpoint(&model.store);
        if disk.injected() == 0 {
            break;
        }
        stopped += u32::from(first.is_err());
        model.pin(PinKind::Sql);
        model.check_pins();
        model.check_newest();
        while checkpoint(&model.store).unwrap().is_some() {}
        assert_eq!(model.store.durable(), model.store.committed());
        model.check_pins();
        assert_recovers(
            &disk.crash(Loss::Everything),
            &Outcome {
                ends: model.ends.clone(),
                durable: model.index,
                done: true,
            },
        );
    }
    assert!(stopped > 5, "only {stopped} checkpoints were stopped");
}

/// Returns a store whose first checkpoint met a full disk at its `nth` call, and which has applied
/// more entries since. Returns `None` if the checkpoint makes fewer calls.
fn after_a_full_disk(nth: u64) -> Option<(SimulatedDisk, Model)> {
    let (disk, mut random) = (SimulatedDisk::new(nth), Random(7));
    let mut model = Model::new(Store::open(options(&disk, 1 << 20, 1 << 20)).unwrap());
    let mut apply = |model: &mut Model| {
        for _ in 0..12 {
            model.publish(&mut random).unwrap();
            model.finish(true);
        }
    };
    apply(&mut model);
    disk.inject(Fault::full(nth));
    if checkpoint(&model.store).is_ok() && disk.injected() == 0 {
        return None;
    }
    apply(&mut model);
    Some((disk, model))
}

/// Rule 2: a checkpoint that failed may have left a complete journal, which relies on the pages
/// that it appended. The next checkpoint appends others in their place.
#[test]
fn a_crash_in_the_checkpoint_after_a_failed_one_loses_nothing() {
    let mut states = 0;
    for nth in (1..).take_while(|nth| after_a_full_disk(*nth).is_some()) {
        for inner in 1.. {
            let (disk, model) = after_a_full_disk(nth).unwrap();
            let durable = model.store.durable().position.map_or(0, |at| at.index);
            disk.crash_at(inner);
            if checkpoint(&model.store).is_ok() && !disk.is_dead() {
                break;
            }
            for loss in [Loss::Nothing, Loss::Random { seed: inner }] {
                let store = Store::open(options(&disk.crash(loss), 1 << 20, 1 << 20)).unwrap();
                check_reopened(&store, &model.ends, durable);
                states += 1;
            }
        }
    }
    report_states(states, "a crash after a full disk");
}

/// Rules 6 and 7: a corrupt byte in any file never leads to wrong data. Either the second copy is
/// used or the corruption is reported.
#[test]
fn flipped_byte_in_any_file_is_tolerated_or_reported() {
    let disk = SimulatedDisk::new(3);
    let outcome = script(&disk);
    let mut flips = 0;
    for path in disk
        .list_all()
        .into_iter()
        .filter(|path| path.starts_with("db/"))
    {
        let size = disk.read_file(&path).unwrap().len();
        for offset in (0..size).step_by((size / 97).max(1)) {
            let after = disk.crash(Loss::Nothing);
            after.flip(&path, offset as u64, 0x10);
            flips += 1;
            let served = Store::open(options(&after, 1 << 20, 1 << 20)).map(|store| {
                let damaged = store.verify_pages().unwrap();
                if damaged.is_empty() {
                    check_reopened(&store, &outcome.ends, outcome.durable);
                } else {
                    assert!(path.ends_with("main.db"), "{path} at {offset}");
                }
            });
            if let Err(error) = served {
                assert!(
                    error.to_string().contains(path.rsplit('/').next().unwrap()),
                    "{path}: {error}"
                );
            }
        }
    }
    println!("{flips} flips");
    assert!(flips > 200);
}

/// Rule 2: a journal of another generation is deleted unread.
#[test]
fn a_journal_of_another_generation_is_never_read() {
    let disk = SimulatedDisk::new(5);
    let mut random = Random(5);
    let mut model = Model::new(Store::open(options(&disk, 1 << 20, 1 << 20)).unwrap());
    model.publish(&mut random).unwrap();
    model.finish(true);
    let mut journal = None;
    let mut checkpoint = model.store.begin_checkpoint(None).unwrap();
    while journal.is_none() || disk.read_file("db/1/main.journal").is_some() {
        journal = disk.read_file("db/1/main.journal").or(journal);
        if let sqlrep_store::Progress::Done(_) = checkpoint.step().unwrap() {
            break;
        }
    }
    drop(checkpoint);
    let pages = model.committed().clone();
    install(&model.store, &pages, 20).unwrap();
    model.ends.insert(20, (pages, true));
    disk.write_file(
        "db/2/main.journal",
        &journal.expect("the checkpoint wrote a journal"),
    );
    let after = disk.crash(Loss::Nothing);
    let store = Store::open(options(&after, 1 << 20, 1 << 20)).unwrap();
    check_reopened(&store, &model.ends, 20);
    assert_eq!(after.read_file("db/2/main.journal"), None);
}

#[test]
fn replaced_database_is_deleted_in_steps_once_it_has_no_readers() {
    let disk = SimulatedDisk::new(5);
    let mut model = Model::new(Store::open(options(&disk, 1 << 20, 1 << 20)).unwrap());
    let pages = |count| crate::model::Pages {
        count,
        images: (1..=count).map(|number| (number, 7)).collect(),
    };
    let store = model.store.clone();
    install(&store, &pages((17 << 20) / crate::model::SIZE), 10).unwrap();
    let pin = store.pin(PinKind::Backup);
    install(&store, &pages(2), 20).unwrap();
    model.ends.insert(20, (pages(2), true));
    let old_mib = || disk.read_file("db/2/main.db").map(|file| file.len() >> 20);
    while store.reclaim_step().unwrap() {}
    assert_eq!(old_mib(), Some(17));
    drop(pin);
    for left in [Some(1), None] {
        assert!(store.reclaim_step().unwrap());
        assert_eq!(old_mib(), left);
    }
    assert!(!store.reclaim_step().unwrap());
    assert_eq!(disk.list("db").unwrap(), ["3", "current"]);
    assert_eq!(disk.list("tmp").unwrap(), ["spill"]);
    // The removal isn't synced, so the directory reappears with a truncated base file.
    let after = Store::open(options(&disk.crash(Loss::Everything), 1 << 20, 1 << 20)).unwrap();
    check_reopened(&after, &model.ends, 20);
}
