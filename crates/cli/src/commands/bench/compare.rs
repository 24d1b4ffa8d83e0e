//! `sqlrep bench compare`: shows the progress of the comparison, prints its verdicts, and stops it
//! on a signal.

use super::arguments::CompareArguments;
use super::failure::Failure;
use super::printer::{Printer, describe_host, is_optimized};
use crate::commands::node::Mode;
use crate::output::terminal;
use sqlrep_bench::BenchError;
use sqlrep_bench::compare::{Advice, CompareBench, Event, compare, json, page, summarize};
use sqlrep_env::Env;
use sqlrep_server::Signals;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// Returns the default of `--dir`, which avoids the directory of the user's database.
pub(super) fn choose_directory(arguments: &CompareArguments) -> PathBuf {
    let current = PathBuf::from(".");
    // An invalid path is reported when it is opened.
    let database = arguments.database.as_deref().map(Path::canonicalize);
    match (database, current.canonicalize()) {
        (Some(Ok(database)), Ok(here)) if database.parent() == Some(&here) => {
            let other = std::env::temp_dir();
            terminal::note(&format!(
                "measuring the disk of {}; --dir selects another disk\n",
                other.display()
            ));
            other
        }
        _ => current,
    }
}

/// Runs the comparison. If it ends early, the finished workloads are still reported.
pub(super) fn run(
    arguments: &CompareArguments,
    directory: &Path,
    printer: &mut Printer,
) -> Result<(), Failure> {
    let bench = CompareBench {
        program: std::env::current_exe().map_err(BenchError::Runtime)?,
        directory: directory.to_owned(),
        env: Env::real(),
        same: arguments.same.map(Mode::to_node_mode),
        rounds: arguments.rounds,
        slice: Duration::from_millis(arguments.slice_ms),
        clients: arguments.clients,
        link_mbit: arguments.link_mbit,
        workloads: arguments.work.clone(),
        database: arguments.database.clone(),
        scripts: arguments.script.clone(),
    };
    let mut outcomes = Vec::new();
    let result = run_until_signal(&bench, &mut |event| match event {
        Event::Step(step) => terminal::note(&format!("{step}\n")),
        Event::Round(round) if io::stderr().is_terminal() => {
            terminal::transient_note(&format!("round {round} of {}", bench.rounds));
        }
        Event::Round(_) => {}
        Event::Finished(outcome) => outcomes.push(*outcome),
    });
    terminal::clear_transient_note();
    if outcomes.is_empty() {
        return result;
    }
    let early_end = result.as_ref().err().map(Failure::to_string);
    let early_end = early_end.as_deref();
    let advice = Advice::of(&outcomes, early_end.is_none());
    match &mut printer.json {
        Some(all) => all.extend(json(&outcomes, &advice, is_optimized())),
        None => printer.printed = terminal::out(&summarize(&outcomes, &advice, early_end)),
    }
    let written = arguments.html.file.clone().map_or(Ok(()), |file| {
        std::fs::write(
            &file,
            page(&bench, &outcomes, &advice, &describe_host(), early_end),
        )
        .map_err(|source| Failure::Report { file, source })
    });
    result.and(written)
}

/// Returns whether the process runs under `nohup`, whose effect a signal handler would undo.
fn is_hangup_ignored() -> bool {
    let ignored = std::fs::read_to_string("/proc/self/status")
        .ok()
        .and_then(|status| {
            let mask = status
                .lines()
                .find_map(|line| line.strip_prefix("SigIgn:"))?;
            u128::from_str_radix(mask.trim(), 16).ok()
        });
    match ignored {
        // SIGHUP is the first signal.
        Some(mask) => mask & 1 == 1,
        // Only Linux shows the mask, but `nohup` never leaves the output on a terminal.
        None => !io::stdout().is_terminal(),
    }
}

fn run_until_signal(bench: &CompareBench, on_event: &mut dyn FnMut(Event)) -> Result<(), Failure> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().map_err(BenchError::Runtime)?;
    runtime.block_on(async {
        let mut signals = Signals::listen().map_err(BenchError::Runtime)?;
        let hangups = (!is_hangup_ignored()).then(|| signal(SignalKind::hangup()));
        let hangups = hangups.transpose().map_err(BenchError::Runtime)?;
        tokio::select! {
            // Ctrl-C also reaches the nodes, whose exit must not be reported as an error.
            biased;
            () = signals.stop() => Err(Failure::Interrupted),
            Some(()) = async { hangups?.recv().await } => Err(Failure::Interrupted),
            result = compare(bench, on_event) => Ok(result?),
        }
    })
}
