//! Injects a crash, a single failure and a permanent failure into every disk call of a scripted
//! workload, and crashes the recovery too. No acknowledged entry may be lost, and no truncated
//! entry may reappear.

use crate::common::{Model, Run, Step, TestLog, open, script};
use sqlrep_core::LogStore;
use sqlrep_disk::{Fault, Loss, SimulatedDisk};
use std::io::Write;

const LOSSES: [Loss; 5] = [
    Loss::Nothing,
    Loss::Everything,
    Loss::Random { seed: 1 },
    Loss::Random { seed: 2 },
    Loss::Random { seed: 3 },
];

/// Runs the script on `disk` until it fails or ends. Returns the states that recovery may find, and
/// whether the script completed.
fn run_script(disk: &SimulatedDisk) -> (Vec<Model>, bool) {
    let Ok(opened) = open(disk) else {
        return (vec![Model::default()], false);
    };
    let mut run = Run::start(opened, Model::default(), 0);
    for step in script() {
        run.step(&step);
    }
    run.opened.executor.run();
    let outcome = (run.possible().to_vec(), !run.failed());
    run.opened.kill(disk);
    outcome
}

/// Checks that the log is in one of the `possible` states, and returns that state.
fn check(opened: &TestLog, possible: &[Model], context: &str) -> Model {
    let found = opened.model().unwrap();
    assert!(
        possible.contains(&found),
        "{context}: found\n{:?} {:?} {:?}\nof {} states, the first\n{:?} {:?}",
        found.purged,
        found.vote,
        found
            .entries
            .iter()
            .map(|entry| entry.id)
            .collect::<Vec<_>>(),
        possible.len(),
        possible[0].purged,
        possible[0].last(),
    );
    let state = opened.log.state();
    assert_eq!(state.last, found.last(), "{context}");
    assert_eq!(opened.log.durable(), found.last(), "{context}");
    let marked = state.committed.map(|id| id.index);
    assert!(marked <= state.last.map(|id| id.index), "{context}");
    found
}

/// Recovers from a crash with each kind of loss, also crashing the recovery at several calls, and
/// then appends and crashes once more. Returns the number of states tested.
fn recover(disk: &SimulatedDisk, possible: &[Model], context: &str) -> u64 {
    let mut states = 0;
    for (number, loss) in LOSSES.into_iter().enumerate() {
        for again in [0, 1, 3, 5, 7, 9, 11, 14] {
            let context = format!("{context}, {loss:?}, recovery crashed at {again}");
            let mut after = disk.crash(loss);
            if again > 0 {
                after.crash_at(again);
                let first = open(&after).map(drop);
                after = after.crash(LOSSES[(number + 1) % LOSSES.len()]);
                drop(first);
            }
            let opened = open(&after).unwrap_or_else(|error| panic!("{context}: {error}"));
            let found = check(&opened, possible, &context);
            append_and_crash(&after, opened, found, &context);
            states += 1;
        }
    }
    states
}

/// Rule 14: appends less data than the removed torn tail may have had, loses power, and checks that
/// only that data is recovered.
fn append_and_crash(disk: &SimulatedDisk, opened: TestLog, found: Model, context: &str) {
    let seen = vec![found.clone()];
    opened.kill(disk);
    // The state recovered on open must be durable, even if the previous process failed to sync it.
    let after = disk.crash(Loss::Everything);
    let opened = open(&after).unwrap();
    check(
        &opened,
        &seen,
        &format!("{context}, after a second power loss"),
    );
    let mut run = Run::start(opened, found, 1_000_000);
    run.step(&Step::Elect);
    run.opened.executor.run();
    assert!(!run.failed());
    let possible = run.possible().to_vec();
    run.opened.kill(&after);
    let last = after.crash(Loss::Everything);
    check(
        &open(&last).unwrap(),
        &possible,
        &format!("{context}, appended"),
    );
}

/// Runs the script with the fault at each call in turn, until the fault is no longer reached.
/// Prints the number of states tested, even if the test passes.
fn try_all(label: &str, order: impl Fn(&SimulatedDisk, u64)) {
    let mut states = 0;
    for call in 1.. {
        let disk = SimulatedDisk::new(call);
        order(&disk, call);
        let (possible, whole) = run_script(&disk);
        if whole && disk.calls() < call {
            assert!(
                call > 100,
                "the script should make more than 100 calls: {call}"
            );
            let calls = disk.calls();
            // The test harness hides `eprintln!` output of passing tests.
            let mut terminal = std::io::stderr();
            writeln!(terminal, "log, {label}: {states} states over {calls} calls").unwrap();
            return;
        }
        assert!(disk.injected() > 0, "no fault was injected at call {call}");
        states += recover(&disk, &possible, &format!("call {call}"));
    }
}

/// Rules 8, 13 and 14: power loss at every call.
#[test]
fn crash_at_any_call_loses_nothing_acknowledged_and_revives_nothing_truncated() {
    try_all("a power loss", |disk, call| disk.crash_at(call));
}

/// Rule 13: a single failed call stops the log, and the next process recovers everything that was
/// acknowledged.
#[test]
fn a_call_that_fails_once_loses_nothing_acknowledged() {
    try_all("a failed call", |disk, call| disk.inject(Fault::io(call)));
}

#[test]
fn calls_that_fail_from_some_point_on_lose_nothing_acknowledged() {
    try_all("a failing disk", |disk, call| {
        disk.inject(Fault::io(call).forever());
    });
}

#[test]
fn script_rotates_and_deletes_segments() {
    let disk = SimulatedDisk::new(1);
    let (possible, whole) = run_script(&disk);
    assert!(whole && possible.len() == 1);
    let files = disk.list_all();
    let segments = files.iter().filter(|name| name.ends_with(".seg")).count();
    assert!(segments >= 2, "{files:?}");
    assert!(
        !files.contains(&"log/0000000000000001.seg".to_owned()),
        "{files:?}"
    );
}
