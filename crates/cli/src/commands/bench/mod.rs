//! `sqlrep bench`: measures a component or a cluster, and compares it with the raw disk and plain
//! SQLite.
//!
//! A benchmark runs in a temporary subdirectory of `--dir`, which is removed afterwards. Tables are
//! printed as soon as they are complete, and JSON as one array at the end. A slow result doesn't
//! affect the exit code.

mod arguments;
mod compare;
mod failure;
mod output;
mod printer;

pub(crate) use arguments::Bench;

use crate::exit::{Exit, INTERRUPTED};
use crate::output::terminal;
use arguments::{
    Benchmark, DeploymentKind, EmbeddedArguments, EmbeddedPart, GrowthArguments, HttpArguments,
    HttpPart, MeasureArguments, ModesArguments, WorkloadKind,
};
use failure::Failure;
use printer::{Printer, describe_host, is_optimized};
use sqlrep_bench::embedded::{self, EmbeddedBench};
use sqlrep_bench::growth::{self, GrowthBench};
use sqlrep_bench::http::{HttpBench, Part, changes, http, sustained};
use sqlrep_bench::large::{LargeBench, large};
use sqlrep_bench::log::{LogBench, log};
use sqlrep_bench::modes::{Comparison, Deployment, ModesBench, Workload, modes, page};
use sqlrep_bench::sizes::{SizesBench, sizes};
use sqlrep_bench::store::{StoreBench, store};
use sqlrep_bench::{BenchError, Report, with_sync_floor};
use sqlrep_disk::RealDisk;
use sqlrep_env::Env;
use std::fmt::Display;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

/// Default number of rounds, and that of the benchmarks whose rounds take long.
const ROUNDS: usize = 9;
const LONG_ROUNDS: usize = 3;

impl MeasureArguments {
    fn floor(&self) -> Option<Duration> {
        self.sync_floor.map(|delay| delay.0)
    }
}

/// Runs a benchmark and prints its reports.
pub(crate) fn run(bench: &Bench) -> Exit {
    match output::check(&bench.benchmark) {
        Ok(()) => {}
        Err(error @ Failure::Overwrite { .. }) => {
            terminal::error(error);
            return Exit::Usage;
        }
        Err(error) => return report_error(error),
    }
    let parent = match (&bench.dir, &bench.benchmark) {
        (Some(dir), _) => dir.clone(),
        (None, Benchmark::Compare(arguments)) => compare::choose_directory(arguments),
        (None, _) => PathBuf::from("."),
    };
    let directory = match create_directory(&parent) {
        Ok(directory) => directory,
        Err(error) => {
            terminal::error(format!(
                "failed to create a benchmark directory in {}: {error}; pass an existing \
                 directory as --dir",
                parent.display()
            ));
            return Exit::Usage;
        }
    };
    if !is_optimized() {
        terminal::note(
            "warning: this build isn't optimized, so its figures are misleading; install sqlrep \
             with `cargo install --locked --path crates/cli`\n",
        );
    }
    let mut printer = Printer {
        json: bench.json.then(Vec::new),
        printed: Ok(()),
    };
    let measured = run_benchmark(bench, directory.path(), &mut printer);
    let printed = printer.end();
    if let Err(error) = directory.close() {
        terminal::note(&format!(
            "warning: failed to remove the benchmark directory: {error}\n"
        ));
    }
    match (measured, printed) {
        (Err(Failure::Interrupted), _) => std::process::exit(INTERRUPTED),
        (Ok(()), Ok(())) => Exit::Ok,
        (Err(error), _) => report_error(error),
        (_, Err(error)) => report_error(error),
    }
}

/// Creates the temporary directory. Its path is absolute, because it is passed to child processes.
/// It is private, because it may hold copies of the user's database.
fn create_directory(parent: &Path) -> io::Result<TempDir> {
    let parent = parent.canonicalize()?;
    tempfile::Builder::new()
        .prefix("sqlrep-bench-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(parent)
}

fn report_error(what: impl Display) -> Exit {
    terminal::error(what);
    Exit::Failed
}

fn run_benchmark(bench: &Bench, directory: &Path, printer: &mut Printer) -> Result<(), Failure> {
    let on_report = &mut |report: Report| printer.take(&report, report.json());
    let env = Env::real();
    let open_disk = || RealDisk::open(directory).map_err(BenchError::Disk);
    match &bench.benchmark {
        Benchmark::Compare(arguments) => compare::run(arguments, directory, printer)?,
        Benchmark::Log(measure) => {
            let disk = with_sync_floor(open_disk()?, measure.floor(), &env);
            on_report(log(LogBench {
                rounds: measure.rounds.or(ROUNDS),
                slice: measure.slice.get(),
                ..LogBench::new(disk, env)
            })?);
        }
        Benchmark::Store(measure) => {
            let disk = Arc::new(open_disk()?);
            on_report(store(&StoreBench {
                rounds: measure.rounds.or(ROUNDS),
                slice: measure.slice.get(),
                sync_floor: measure.floor(),
                ..StoreBench::new(disk, directory.to_owned(), env)
            })?);
        }
        Benchmark::Embedded(EmbeddedArguments {
            measure,
            mode,
            only,
        }) => {
            let bench = embedded_bench(measure, mode.get(), directory);
            let parts: Vec<_> = only.iter().map(|one| one.to_library()).collect();
            for part in select(&embedded::Part::ALL, &parts) {
                on_report(embedded::embedded(&bench, part)?);
            }
        }
        Benchmark::Databases(arguments) => {
            let bench = embedded_bench(&arguments.measure, arguments.mode.get(), directory);
            on_report(embedded::databases(&bench, arguments.databases)?);
            let program = std::env::current_exe().map_err(BenchError::Runtime)?;
            let processes = HttpBench {
                mode: bench.mode,
                rounds: bench.rounds,
                slice: bench.slice,
                sync_floor: bench.sync_floor,
                ..HttpBench::new(program, bench.work_directory, env)
            };
            on_report(sqlrep_bench::http::neighbors(
                &processes,
                arguments.databases,
            )?);
        }
        Benchmark::Large(arguments) => on_report(large(&LargeBench {
            program: std::env::current_exe().map_err(BenchError::Runtime)?,
            work_directory: directory.to_owned(),
            env,
            mode: arguments.database.mode.get(),
            mib: arguments.database.mib,
            version_bytes_max: arguments.version_memory.map(|size| size.0),
            transaction_bytes_max: arguments.transaction_memory.map(|size| size.0),
        })?),
        Benchmark::Sizes(arguments) => on_report(sizes(&SizesBench {
            program: std::env::current_exe().map_err(BenchError::Runtime)?,
            work_directory: directory.to_owned(),
            env,
            mode: arguments.database.mode.get(),
            mib: arguments.database.mib,
            rounds: arguments.rounds.or(LONG_ROUNDS),
        })?),
        Benchmark::Growth(growth) => run_growth(growth, directory, printer)?,
        Benchmark::Http(http) => run_http(http, directory, on_report)?,
        #[cfg(unix)]
        Benchmark::Library(arguments) => {
            let bench = http_bench(&arguments.measure, sqlrep_node::Mode::Page, directory)?;
            sqlrep_bench::http::library_with_delay(&bench, arguments.delay.get(), on_report)?;
        }
        Benchmark::Changes(arguments) => {
            let mode = arguments.mode.get();
            on_report(changes(&http_bench(&arguments.measure, mode, directory)?)?);
        }
        Benchmark::Modes(modes) => run_modes(modes, directory, printer)?,
    }
    Ok(())
}

fn embedded_bench(
    measure: &MeasureArguments,
    mode: sqlrep_node::Mode,
    directory: &Path,
) -> EmbeddedBench {
    EmbeddedBench {
        work_directory: directory.to_owned(),
        env: Env::real(),
        mode,
        rounds: measure.rounds.or(ROUNDS),
        slice: measure.slice.get(),
        sync_floor: measure.floor(),
    }
}

fn http_bench(
    measure: &MeasureArguments,
    mode: sqlrep_node::Mode,
    directory: &Path,
) -> Result<HttpBench, BenchError> {
    let program = std::env::current_exe().map_err(BenchError::Runtime)?;
    Ok(HttpBench {
        mode,
        rounds: measure.rounds.or(ROUNDS),
        slice: measure.slice.get(),
        sync_floor: measure.floor(),
        ..HttpBench::new(program, directory.to_owned(), Env::real())
    })
}

fn run_http(
    arguments: &HttpArguments,
    directory: &Path,
    on_report: &mut dyn FnMut(Report),
) -> Result<(), BenchError> {
    let bench = HttpBench {
        kills: arguments.kills,
        database_bytes: arguments.database_mb * 1_000_000,
        restart_load: Duration::from_secs(arguments.load_s),
        ..http_bench(&arguments.measure, arguments.mode.get(), directory)?
    };
    let all = [
        (HttpPart::Writes, Part::Writes),
        (HttpPart::Bulk, Part::Bulk),
        (HttpPart::Reads, Part::Reads),
        (HttpPart::Secured, Part::Secured),
        (HttpPart::Backup, Part::Backup),
        (HttpPart::Holders, Part::Holders),
        (HttpPart::Drivers, Part::Drivers),
        (HttpPart::Kills, Part::Kills),
        (HttpPart::Rolling, Part::Rolling),
        (HttpPart::Restart, Part::Restart),
    ];
    let wanted = |part| arguments.only.is_empty() || arguments.only.contains(&part);
    for (_, part) in all.into_iter().filter(|(part, _)| wanted(*part)) {
        http(&bench, part, on_report)?;
    }
    if wanted(HttpPart::Sustained) {
        on_report(sustained(&bench, Duration::from_secs(arguments.load_s))?);
    }
    Ok(())
}

impl EmbeddedPart {
    fn to_library(self) -> embedded::Part {
        match self {
            Self::Node => embedded::Part::Node,
            Self::Machines => embedded::Part::Machines,
            Self::Gathering => embedded::Part::Gathering,
            Self::Readers => embedded::Part::Readers,
        }
    }
}

impl WorkloadKind {
    fn to_library(self) -> Workload {
        match self {
            Self::Insert => Workload::Insert,
            Self::Index => Workload::Index,
            Self::Update => Workload::Update,
            Self::Small => Workload::Small,
            Self::Bulk => Workload::Bulk,
            Self::Mixed => Workload::Mixed,
        }
    }
}

impl DeploymentKind {
    fn to_library(self) -> Deployment {
        match self {
            Self::Http => Deployment::Http,
            Self::Embedded => Deployment::Embedded,
        }
    }
}

/// Returns the selected items in the order of `all`. An empty selection means all items.
fn select<T: Copy + PartialEq>(all: &[T], selected: &[T]) -> Vec<T> {
    let wanted = |one: &&T| selected.is_empty() || selected.contains(one);
    all.iter().filter(wanted).copied().collect()
}

fn run_modes(
    arguments: &ModesArguments,
    directory: &Path,
    printer: &mut Printer,
) -> Result<(), BenchError> {
    let program = std::env::current_exe().map_err(BenchError::Runtime)?;
    let works: Vec<Workload> = arguments
        .work
        .iter()
        .map(|work| work.to_library())
        .collect();
    let places: Vec<Deployment> = arguments.place.iter().map(|one| one.to_library()).collect();
    let mut clients = arguments.clients.clone();
    clients.sort_unstable();
    clients.dedup();
    let measure = &arguments.measure;
    let bench = ModesBench {
        rounds: measure.rounds.or(ROUNDS),
        slice: measure.slice.get(),
        sync_floor: measure.floor(),
        delay: arguments.delay.get(),
        works: select(&Workload::ALL, &works),
        places: select(&Deployment::ALL, &places),
        clients,
        ..ModesBench::new(program, directory.to_owned(), Env::real())
    };
    let mut compared = Vec::new();
    let result = modes(&bench, &mut |one: Comparison| {
        printer.take(&one, one.json());
        compared.push(one);
    });
    if let Some(file) = &arguments.html.file {
        std::fs::write(file, page(&compared, &describe_host())).map_err(BenchError::Runtime)?;
    }
    result
}

fn run_growth(
    arguments: &GrowthArguments,
    directory: &Path,
    printer: &mut Printer,
) -> Result<(), BenchError> {
    let bench = GrowthBench {
        program: std::env::current_exe().map_err(BenchError::Runtime)?,
        work_directory: directory.to_owned(),
        env: Env::real(),
        mode: arguments.mode.get(),
        nodes: arguments.nodes,
        rows: arguments.rows,
        rounds: arguments.rounds.or(LONG_ROUNDS),
        slice: arguments.slice.get(),
    };
    let mut measured = Vec::new();
    let result = growth::growth(&bench, &mut |one| {
        let report = one.report();
        printer.take(&report, report.json());
        measured.push(one);
    });
    if let Some(file) = &arguments.html.file {
        std::fs::write(file, growth::page(&measured, &describe_host()))
            .map_err(BenchError::Runtime)?;
    }
    result
}
