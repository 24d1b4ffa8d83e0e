//! Point reads of cached pages, and a scan and lookups with an empty cache, on a follower.

use super::{Mounted, open, other};
use crate::http::HttpBench;
use crate::report::{Report, Rounds, Target};
use crate::slice::Slice;
use crate::{BenchError, plain};
use sqlrep_env::Clock;
use sqlrep_pages_wire::{Level, Marker};
use sqlrep_vfs::rusqlite::Connection;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::runtime::Runtime;

pub(super) const NO_WRITES: &str = "no writes";

/// Creates a table of 50 MB.
pub(super) const FILL_LARGE: &str = "CREATE TABLE large AS
    WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n WHERE x < 250000)
    SELECT x, hex(randomblob(95)) AS text FROM n";

pub(super) const SCAN: &str = "SELECT sum(length(text)) FROM large";

/// Fetches 2,000 scattered rows, nearly all from different pages.
const LOOKUPS: &str =
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000)
    SELECT sum((SELECT length(text) FROM large WHERE rowid = 1 + i * 2654435761 % 250000)) FROM n";

struct Round {
    plain: Slice,
    local: Slice,
    linearizable: Slice,
    plain_scan_ms: f64,
    scan_ms: f64,
    plain_lookups_ms: f64,
    lookups_ms: f64,
}

pub(super) fn reads(
    bench: &HttpBench,
    delay: Option<Duration>,
    runtime: &Runtime,
) -> Result<Report, BenchError> {
    let cluster = Mounted::start(bench, delay, runtime, "reads", "local")?;
    let mount = &cluster.on_follower;
    let plain_path = bench.work_directory.join("plain-reads.db");
    let (plain, local) = (plain::open(&plain_path, "FULL")?, open(mount)?);
    for connection in [&plain, &local] {
        connection.execute_batch(&[plain::CREATE, &plain::fill(), FILL_LARGE].join(";"))?;
    }
    plain.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)")?;
    cluster.checkpoint(runtime)?;
    let linearizable = vary_marker(mount, "linearizable", |it| it.level = Level::Linearizable)?;
    let linearizable = open(&linearizable)?;
    let uncached = vary_marker(mount, "uncached", |marker| marker.cache_mib = 0)?;
    let (clock, slice) = (&*bench.env.clock, bench.slice);
    let rounds = Rounds::run(bench.rounds, || {
        let cold_ms = |sql| {
            // Opening a marker with a smaller cache empties the process's cache.
            drop(open(&uncached)?);
            query_ms(clock, sql, &|| open(mount))
        };
        let round = Round {
            lookups_ms: cold_ms(LOOKUPS)?,
            plain_lookups_ms: query_ms(clock, LOOKUPS, &|| open(&plain_path))?,
            scan_ms: cold_ms(SCAN)?,
            plain_scan_ms: query_ms(clock, SCAN, &|| open(&plain_path))?,
            plain: plain::reads(&plain, clock, slice)?,
            local: plain::reads(&local, clock, slice)?,
            linearizable: plain::reads(&linearizable, clock, slice)?,
        };
        Ok((round, cluster.has_same_leader(runtime)?))
    });
    runtime.block_on(cluster.nodes.end())?;
    Ok(report(rounds?))
}

/// Writes another marker for the socket of `mount`, with different options.
pub(super) fn vary_marker(
    mount: &Path,
    name: &str,
    change: fn(&mut Marker),
) -> Result<PathBuf, BenchError> {
    let contents = std::fs::read(mount).map_err(BenchError::Runtime)?;
    let mut marker = Marker::parse(&contents).map_err(other)?;
    marker.path = mount.with_extension(name);
    change(&mut marker);
    std::fs::write(&marker.path, marker.to_text().map_err(other)?).map_err(BenchError::Runtime)?;
    Ok(marker.path)
}

/// Returns the time that a new connection takes to run a query. The files of both kinds of database
/// are in the operating system's cache.
pub(super) fn query_ms(
    clock: &dyn Clock,
    sql: &str,
    open: &dyn Fn() -> Result<Connection, BenchError>,
) -> Result<f64, BenchError> {
    let began = clock.now();
    let _sum: i64 = open()?.query_row(sql, [], |row| row.get(0))?;
    Ok(clock.now().since(began).as_secs_f64() * 1e3)
}

fn report(rounds: Rounds<Round>) -> Report {
    let row = |name, unit, value: &dyn Fn(&Round) -> f64| rounds.row(name, NO_WRITES, unit, value);
    let rows = vec![
        row("point read, plain SQLite", "/s", &|it| {
            it.plain.per_second()
        }),
        row("point read, local", "/s", &|it| it.local.per_second()),
        row("point read, local / plain SQLite", "x", &|it| {
            it.local.per_second() / it.plain.per_second()
        })
        .target(Target::AtLeast(1.0)),
        row("point read, linearizable", "/s", &|it| {
            it.linearizable.per_second()
        }),
        row("cold scan of 50 MB, plain SQLite", "ms", &|it| {
            it.plain_scan_ms
        }),
        row("cold scan of 50 MB", "ms", &|it| it.scan_ms),
        row("cold scan / plain SQLite", "x", &|it| {
            it.scan_ms / it.plain_scan_ms
        })
        .target(Target::AtMost(3.0)),
        row("2,000 cold lookups, plain SQLite", "ms", &|it| {
            it.plain_lookups_ms
        }),
        row("2,000 cold lookups", "ms", &|it| it.lookups_ms),
        row("cold lookups / plain SQLite", "x", &|it| {
            it.lookups_ms / it.plain_lookups_ms
        })
        .target(Target::AtMost(3.0)),
    ];
    rounds.report(
        "reads through libsqlrep on a follower, three nodes".to_owned(),
        rows,
    )
}
