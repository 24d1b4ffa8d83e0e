//! A differential test of connections. Generated scripts run on a cluster, through every protocol
//! that emulates a SQLite connection, and on plain SQLite connections to one file. The results must
//! be equal, apart from the errors in [`explicit`].
//!
//! ```text
//!   seed ─► generate ─► script ─► schedule ─┬─► hrana, dqlite, shell ─► cluster ─┬─► compare
//!                          ▲                └─► oracle ────────────────► file ───┘      │
//!                          └────────────────── shrink, after a difference ◄─────────────┘
//! ```
//!
//! `SQLREP_TEST_SCRIPTS=100..200` selects the seeds.
//!
//! One thread runs all steps with a busy timeout near zero, so a second writer fails on both sides.
//! A transaction that doesn't begin with a write is optimistic, and reports a conflict only at
//! COMMIT. The test therefore lets it write only while no other connection does.

mod compare;
mod dqlite;
mod explicit;
mod generate;
mod hrana;
mod json;
mod oracle;
mod run;
mod schedule;
mod script;
mod shell;

use crate::harness::mode::{mode, test_in_both_modes};
use run::{Difference, Target, Totals};
use script::Script;
use std::ops::Range;

/// Number of failed seeds after which the test stops.
const FAILURES_MAX: usize = 3;

/// Maximum number of runs that are spent on shrinking one script.
const SHRINK_RUNS_MAX: usize = 120;

fn seeds() -> Range<u64> {
    match std::env::var("SQLREP_TEST_SCRIPTS") {
        Ok(text) => {
            let bounds = text.split_once("..");
            let (first, end) = bounds.expect("SQLREP_TEST_SCRIPTS must be FIRST..END");
            first.parse().unwrap()..end.parse().unwrap()
        }
        Err(_) if std::env::var_os("SQLREP_TEST_FULL").is_some() => 0..300,
        Err(_) => 0..8,
    }
}

/// Removes ever smaller runs of steps from a script, as long as some difference remains.
fn shrink(target: &Target, mut script: Script, mut difference: Difference) -> Difference {
    script.steps.clone_from(&difference.steps);
    let (mut length, mut end) = (script.steps.len().div_ceil(2), script.steps.len());
    for _ in 0..SHRINK_RUNS_MAX {
        if end == 0 {
            if length <= 1 {
                break;
            }
            (length, end) = (length.div_ceil(2), script.steps.len());
        }
        let start = end.saturating_sub(length);
        let mut shorter = script.clone();
        shorter.steps.drain(start..end);
        if let Err(found) = target.run(&shorter, &mut Totals::default()) {
            script.steps.clone_from(&found.steps);
            difference = found;
        }
        end = start.min(script.steps.len());
    }
    difference
}

fn scripts_have_the_same_results_as_on_sqlite() {
    let target = Target::start();
    let mut totals = Totals::default();
    let mut failed = Vec::new();
    for seed in seeds() {
        let script = generate::script(seed);
        if let Err(difference) = target.run(&script, &mut totals) {
            let difference = shrink(&target, script, difference);
            println!("seed {seed}, {} mode:\n{difference}", mode());
            failed.push(seed);
        }
        if failed.len() == FAILURES_MAX {
            break;
        }
    }
    println!("seeds {:?}, {} mode: {totals:#?}", seeds(), mode());
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
    if seeds().count() >= 8 {
        totals.assert_coverage();
    }
    target.cluster.assert_same_checksums();
}

test_in_both_modes!(scripts_have_the_same_results_as_on_sqlite);
