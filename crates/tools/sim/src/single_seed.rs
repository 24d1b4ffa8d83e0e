//! Runs one seed in this process.

use sqlrep_sim::Report;
use std::process::ExitCode;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;
use tracing_subscriber::EnvFilter;

/// Number of trace lines that are printed on failure.
const SHOWN: usize = 60;

/// Real time after which a seed counts as hung. A seed needs seconds, but may have a low priority.
const TIME_MAX: Duration = Duration::from_secs(3600);

/// Runs a seed, and prints any violations and a summary line.
pub(crate) fn run(seed: u64, trace: bool) -> ExitCode {
    log();
    stop_at_panics();
    let give_up = || {
        eprintln!("seed {seed}: no result after {TIME_MAX:?}; a task may loop or block its thread");
        std::process::exit(1);
    };
    let report = with_alarm(TIME_MAX, give_up, || sqlrep_sim::run(seed));
    let failed = !report.problems.is_empty();
    if trace {
        report.trace.iter().for_each(|line| println!("{line}"));
    } else if failed {
        let skipped = report.trace.len().saturating_sub(SHOWN);
        report.trace[skipped..]
            .iter()
            .for_each(|line| eprintln!("{line}"));
    }
    for problem in &report.problems {
        eprintln!("seed {seed}: {problem}");
    }
    println!("{}", summary(seed, &report));
    ExitCode::from(u8::from(failed))
}

/// Runs `work`, and calls `alarm` on another thread if that takes longer than `limit`.
fn with_alarm<T>(limit: Duration, alarm: impl FnOnce() + Send, work: impl FnOnce() -> T) -> T {
    std::thread::scope(|scope| {
        let (_is_running, ended) = sync_channel::<()>(0);
        scope.spawn(move || {
            if ended.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
                alarm();
            }
        });
        work()
    })
}

/// Formats the summary line: `seed 7: 812 acknowledged, 21.4 s, trace 0123456789abcdef; kill 3, …`.
fn summary(seed: u64, report: &Report) -> String {
    let digest = xxhash_rust::xxh3::xxh3_64(report.trace.join("\n").as_bytes());
    let counts: Vec<String> = report
        .counts
        .iter()
        .map(|(name, count)| format!("{name} {count}"))
        .collect();
    format!(
        "seed {seed}: {} acknowledged, {:.1} s, trace {digest:016x}; {}",
        report.acknowledged,
        report.lasted.as_secs_f64(),
        counts.join(", ")
    )
}

fn log() {
    if std::env::var_os(EnvFilter::DEFAULT_ENV).is_some() {
        tracing_subscriber::fmt()
            .with_env_filter(EnvFilter::from_default_env())
            .with_writer(std::io::stderr)
            .with_ansi(false)
            .without_time()
            .init();
    }
}

/// Makes any unexpected panic exit the process; by default it would end only one task. Panics that
/// clients trigger on purpose are ignored, because nodes must survive them.
fn stop_at_panics() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if panic.payload_as_str() == Some(sqlrep_sim::EXPECTED_PANIC) {
            return;
        }
        usual(panic);
        std::process::exit(101);
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_work_that_hangs_raises_the_alarm() {
        assert_eq!(with_alarm(TIME_MAX, || panic!("a false alarm"), || 7), 7);
        let (raise, raised) = sync_channel(0);
        let alarm = move || raise.send("hung").unwrap();
        assert_eq!(
            with_alarm(Duration::ZERO, alarm, || raised.recv()),
            Ok("hung")
        );
    }
}
