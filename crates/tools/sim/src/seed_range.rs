//! Runs many seeds, each in its own process.

use crate::seeds;
use sqlrep_env::{Clock, Entropy, Lock, OsEntropy, SystemClock};
use sqlrep_sim::{CLIENT_FAULTS, FAULTS, FEATURES, SESSIONS};
use std::collections::BTreeMap;
use std::io;
use std::process::{Command, ExitCode, Output, Stdio};

/// A run of at least this many seeds must include every kind of fault and every way of ending a
/// session. Fewer new seeds can miss the rarest events by chance.
const FULL_COVERAGE_SEEDS: u64 = 300;

/// One seed in this many runs twice. A prime doesn't favor the features that a remainder selects.
const REPLAY_INTERVAL: u64 = 23;

/// New seeds are below this number, because further seeds are derived from them by multiplication.
const NEW_SEEDS: u64 = 1_000_000_000_000;

#[allow(unexpected_cfgs, reason = "`cargo xtask sim` sets `tokio_unstable`")]
const IS_DETERMINISTIC: bool = cfg!(tokio_unstable);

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
    seeds: u64,
    replayed: u64,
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

/// Runs consecutive seeds from a random one, and starts none after `minutes`.
pub(crate) fn run_new(minutes: u64) -> ExitCode {
    let (clock, first) = (SystemClock::start(), OsEntropy.next() % NEW_SEEDS);
    println!("running the seeds from {first} for {minutes} min");
    run((first..).take_while(|_| clock.now().0.as_secs() / 60 < minutes))
}

pub(crate) fn run(seeds: impl Iterator<Item = u64> + Send) -> ExitCode {
    let clock = SystemClock::start();
    let sum = Lock::new(Totals::default());
    seeds::each(seeds, |seed| {
        let output = child(seed, false);
        // The summary line has a hash of the whole trace.
        let replays = output
            .as_ref()
            .ok()
            .filter(|_| IS_DETERMINISTIC && seed.is_multiple_of(REPLAY_INTERVAL))
            .map(|first| child(seed, false).is_ok_and(|second| second.stdout == first.stdout));
        let mut sum = sum.lock();
        record_result(seed, output, &mut sum);
        sum.replayed += u64::from(replays.is_some());
        if replays == Some(false) {
            sum.failed.push(seed);
            eprintln!("seed {seed} FAILED to replay: cargo xtask sim --seed {seed} --twice");
        }
    });
    let mut sum = sum.into_inner();
    sum.failed.sort_unstable();
    println!(
        "{} seeds in {:.0} s, {} of them twice: {} calls acknowledged, {:?}",
        sum.seeds,
        clock.now().0.as_secs_f64(),
        sum.replayed,
        sum.acknowledged,
        sum.counts
    );
    evaluate(&sum)
}

fn record_result(seed: u64, output: io::Result<Output>, sum: &mut Totals) {
    sum.seeds += 1;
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

fn evaluate(sum: &Totals) -> ExitCode {
    let kinds = FAULTS.iter().chain(SESSIONS).chain(CLIENT_FAULTS);
    let kinds = kinds.chain(FEATURES.iter().copied().flatten());
    let missing: Vec<&&str> = kinds
        .filter(|kind| !sum.counts.contains_key(**kind))
        .collect();
    if !sum.failed.is_empty() {
        eprintln!("FAILED seeds: {:?}", sum.failed);
        return ExitCode::FAILURE;
    }
    if sum.seeds >= FULL_COVERAGE_SEEDS && !missing.is_empty() {
        eprintln!("no seed triggered these events: {missing:?}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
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
