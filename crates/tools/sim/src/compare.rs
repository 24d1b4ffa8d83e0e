//! Runs the differential test for a range of seeds.

use crate::seeds;
use sqlrep_env::{Clock, Lock, SystemClock};
use sqlrep_sim::DifferentialReport;
use std::process::ExitCode;

const SHOWN: usize = 3;

/// Number of seeds between two progress lines.
const PROGRESS: u64 = 1_000;

#[derive(Default)]
struct Totals {
    seeds: u64,
    statements: u64,
    errors: u64,
    failed: Vec<u64>,
}

/// Compares the statements of `count` seeds, starting at `first`.
pub(crate) fn run(first: u64, count: u64) -> ExitCode {
    let clock = SystemClock::start();
    let sum = Lock::new(Totals::default());
    seeds::each(first..first + count, |seed| {
        let report = sqlrep_sim::differential(seed);
        if count == 1 {
            print_requests(&report);
        }
        add(seed, &report, &sum);
        print_progress(&clock, &sum);
    });
    let sum = sum.into_inner();
    println!(
        "{count} seeds in {:.0} s: {} statements, of which {} failed in SQLite as well",
        clock.now().0.as_secs_f64(),
        sum.statements,
        sum.errors
    );
    if sum.failed.is_empty() {
        return ExitCode::SUCCESS;
    }
    eprintln!("FAILED seeds: {:?}", sum.failed);
    eprintln!("replay: cargo xtask differential --seed {}", sum.failed[0]);
    ExitCode::FAILURE
}

/// Prints all requests as a SQL script, so that they can be replayed manually.
fn print_requests(report: &DifferentialReport) {
    for exchange in &report.past {
        println!("-- transaction: {}", exchange.transaction);
        exchange.sql.iter().for_each(|one| println!("{one};"));
        println!("-- {}", exchange.answers);
    }
}

fn print_progress(clock: &SystemClock, sum: &Lock<Totals>) {
    let sum = sum.lock();
    if sum.seeds.is_multiple_of(PROGRESS) {
        let (seeds, failed) = (sum.seeds, sum.failed.len());
        let seconds = clock.now().0.as_secs_f64();
        eprintln!("{seeds} seeds after {seconds:.0} s, {failed} with differences");
    }
}

fn add(seed: u64, report: &DifferentialReport, sum: &Lock<Totals>) {
    let mut sum = sum.lock();
    sum.seeds += 1;
    sum.statements += report.statements;
    sum.errors += report.errors;
    if let Some(difference) = &report.difference {
        sum.failed.push(seed);
        if sum.failed.len() <= SHOWN {
            eprintln!("seed {seed}: {difference}");
        }
    }
}
