//! Runs transactions that are much larger than the memory limit on a local store, and reports their
//! memory use: an INSERT of MIB mebibytes, an UPDATE of every row, and a VACUUM.
//!
//! ```text
//! cargo run --release --example large_transactions -- DIRECTORY [MIB]
//! ```
//!
//! The example prints one line per statement, with the peak memory of the process so far (VmHWM on
//! Linux), and fails if the peak exceeds 512 MiB. DIRECTORY needs about six times MIB of free
//! space, and is not cleaned up afterwards.
#![allow(clippy::print_stdout, reason = "the example prints its progress")]

use sqlrep_disk::RealDisk;
use sqlrep_env::Env;
use sqlrep_store::{Finish, Metadata, Options, Position, Progress, Store, StoreError};
use sqlrep_vfs::{Connection, Kind};
use std::error::Error;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

type ExampleResult<T> = Result<T, Box<dyn Error>>;

const MIB: u64 = 1 << 20;
const MEMORY_BYTES_MAX: u64 = 512 * MIB;
/// About four rows fill a page.
const ROW_BYTES: u64 = 1000;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let done = match &arguments[..] {
        [directory] => run(Path::new(directory), 1024),
        [directory, mib] => mib
            .parse()
            .map_err(Into::into)
            .and_then(|mib| run(Path::new(directory), mib)),
        _ => Err("usage: large_transactions DIRECTORY [MIB]".into()),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            println!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run(directory: &Path, mib: u64) -> ExampleResult<()> {
    let env = Env::real();
    let store = Store::open(Options::new(Arc::new(RealDisk::open(directory)?)))?;
    println!("statement   seconds   database MiB   peak transaction MiB in memory    VmHWM MiB");
    let mut began = env.clock.now();
    run_statements(&store, &env, mib, |writer, sql| {
        let seconds = env.clock.now().since(began).as_secs_f64();
        report(&store, writer, sql, seconds)?;
        began = env.clock.now();
        Ok(())
    })
}

/// Runs each statement on `store`, makes it durable, and calls `done`.
pub(crate) fn run_statements(
    store: &Arc<Store>,
    env: &Env,
    mib: u64,
    mut done: impl FnMut(&Connection, &str) -> ExampleResult<()>,
) -> ExampleResult<()> {
    let kind = Kind::Writer {
        normalize_version: true,
    };
    let writer = Connection::open(store, env, kind)?;
    let rows = mib * MIB / ROW_BYTES;
    let statements = [
        "CREATE TABLE t(id INTEGER PRIMARY KEY, v BLOB)".to_owned(),
        format!(
            "INSERT INTO t WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i WHERE i < {rows}) \
             SELECT i, randomblob({ROW_BYTES}) FROM i"
        ),
        format!("UPDATE t SET v = zeroblob({ROW_BYTES})"),
        "VACUUM".to_owned(),
    ];
    for sql in statements {
        writer.sqlite().execute_batch(&sql)?;
        finish(store)?;
        done(&writer, &sql)?;
    }
    Ok(())
}

/// Finishes the transaction as a log entry and makes it durable.
fn finish(store: &Store) -> Result<(), StoreError> {
    let last = store.committed().position;
    let index = last.map_or(0, |last| last.index + 1);
    store.finish(Finish {
        position: Position { term: 1, index },
        version: store.newest().0,
        side: Metadata::default(),
        anchor: true,
    })?;
    let Some(mut checkpoint) = store.begin_checkpoint(None) else {
        return Ok(());
    };
    while !matches!(checkpoint.step()?, Progress::Done(_)) {}
    Ok(())
}

fn report(store: &Store, writer: &Connection, sql: &str, seconds: f64) -> ExampleResult<()> {
    let verb = sql.split(' ').next().unwrap_or_default();
    let database = u64::from(store.newest().1.0) * u64::from(store.page_size().bytes()) / MIB;
    let transaction = writer.transaction_bytes().memory_most / MIB;
    let Some(process) = peak_memory_bytes()? else {
        println!("{verb:9} {seconds:9.1} {database:14} {transaction:33}   unknown");
        return Ok(());
    };
    let process_mib = process / MIB;
    println!("{verb:9} {seconds:9.1} {database:14} {transaction:33} {process_mib:11}");
    if process > MEMORY_BYTES_MAX {
        return Err(format!(
            "the process used {process_mib} MiB of memory, which exceeds the limit"
        )
        .into());
    }
    Ok(())
}

/// Returns the peak memory use of this process, or `None` if the system does not report it.
fn peak_memory_bytes() -> ExampleResult<Option<u64>> {
    let Ok(status) = std::fs::read_to_string("/proc/self/status") else {
        return Ok(None);
    };
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let Some(kib) = line.and_then(|line| line.split_whitespace().next()) else {
        return Ok(None);
    };
    Ok(Some(kib.parse::<u64>()? * 1024))
}
