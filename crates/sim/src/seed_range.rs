//! Runs many seeds, each in its own process.

use crate::seeds;
use sqlrep_env::{Clock, SystemClock};
use sqlrep_sim::{CLIENT_FAULTS, FAULTS, FEATURES, SESSIONS};
use std::collections::BTreeMap;
use std::io;
use std::process::{Command, ExitCode, Output, Stdio};
use std::sync::{Mutex, PoisonError};

/// A run of at least this many seeds must include every kind of fault and every way of ending a
/// session.
const FULL_COVERAGE_SEEDS: u64 = 50;

fn child(seed: u64, trace: bool) -> io::Result<Output> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--seed", &seed.to_string()]);
    if trace {
        command.arg("--trace");
    }
    command.stdin(Stdio::null()).output()
}

/// The totals over all seeds.
#[derive(Default)]
struct Totals {
    failed: Vec<u64>,
    acknowledged: u64,
    counts: BTreeMap<String, u64>,
}

impl Totals {
    /// Adds the counts from the summary line that a seed printed.
    fn add(&mut self, line: &str) {
        let Some((head, counts)) = line.split_once("; ") else {
            return;
        };
        let word = head
            .split(' ')
            .nth(2)
            .and_then(|word| word.parse::<u64>().ok());
        self.acknowledged += word.unwrap_or(0);
        for count in counts.split(", ") {
            if let Some((name, count)) = count.rsplit_once(' ')
                && let Ok(count) = count.parse::<u64>()
            {
                *self.counts.entry(name.to_owned()).or_default() += count;
            }
        }
    }
}

pub(crate) fn run(first: u64, count: u64) -> ExitCode {
    let clock = SystemClock::start();
    let sum = Mutex::new(Totals::default());
    seeds::each(first, count, |seed| {
        record_result(seed, child(seed, false), &sum)
    });
    let mut sum = sum.into_inner().unwrap_or_else(PoisonError::into_inner);
    sum.failed.sort_unstable();
    println!(
        "{count} seeds in {:.0} s: {} calls acknowledged, {:?}",
        clock.now().0.as_secs_f64(),
        sum.acknowledged,
        sum.counts
    );
    evaluate(count, &sum)
}

fn record_result(seed: u64, output: io::Result<Output>, sum: &Mutex<Totals>) {
    let mut sum = sum.lock().unwrap_or_else(PoisonError::into_inner);
    match output {
        Ok(output) => {
            let stdout = String::from_utf8_lossy(&output.stdout);
            let last = stdout.lines().next_back().unwrap_or_default();
            sum.add(last);
            if !output.status.success() {
                sum.failed.push(seed);
                eprintln!("{}", String::from_utf8_lossy(&output.stderr));
                eprintln!("seed {seed} FAILED ({}); {last}", output.status);
                eprintln!("replay: cargo xtask sim --seed {seed}");
            }
        }
        Err(error) => {
            sum.failed.push(seed);
            eprintln!("failed to run seed {seed}: {error}");
        }
    }
}

fn evaluate(count: u64, sum: &Totals) -> ExitCode {
    let kinds = FAULTS.iter().chain(SESSIONS).chain(CLIENT_FAULTS);
    let kinds = kinds.chain(FEATURES.iter().copied().flatten());
    let missing: Vec<&&str> = kinds
        .filter(|kind| !sum.counts.contains_key(**kind))
        .collect();
    if count >= FULL_COVERAGE_SEEDS && !missing.is_empty() {
        eprintln!("no seed triggered these events: {missing:?}");
        return ExitCode::FAILURE;
    }
    if sum.failed.is_empty() {
        return ExitCode::SUCCESS;
    }
    eprintln!("FAILED seeds: {:?}", sum.failed);
    ExitCode::FAILURE
}

/// Runs a seed twice and verifies that the traces are identical.
pub(crate) fn twice(seed: u64) -> ExitCode {
    let (one, other) = match (child(seed, true), child(seed, true)) {
        (Ok(one), Ok(other)) => (one, other),
        (Err(error), _) | (_, Err(error)) => {
            eprintln!("failed to run seed {seed}: {error}");
            return ExitCode::FAILURE;
        }
    };
    let (first, second) = (
        String::from_utf8_lossy(&one.stdout),
        String::from_utf8_lossy(&other.stdout),
    );
    let pairs = first.lines().zip(second.lines()).enumerate();
    for (number, (left, right)) in pairs {
        if left != right {
            eprintln!("seed {seed}: the traces differ at line {number}:\n  {left}\n  {right}");
            return ExitCode::FAILURE;
        }
    }
    if first.len() != second.len() || !one.status.success() {
        eprintln!("{}", String::from_utf8_lossy(&one.stderr));
        return ExitCode::FAILURE;
    }
    println!(
        "seed {seed} ran twice with identical traces of {} lines",
        first.lines().count()
    );
    ExitCode::SUCCESS
}
