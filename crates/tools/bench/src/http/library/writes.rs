//! Single-row transactions from one and from eight connections, and one large transaction.

use super::{Mounted, open};
use crate::http::bulk::insert_rows;
use crate::http::load::{connections, load};
use crate::http::writes::insert;
use crate::http::{HttpBench, REPLICATED};
use crate::report::{Report, Rounds, Target};
use crate::slice::Slice;
use crate::{BenchError, plain};
use sqlrep_disk::SyncFloor;
use sqlrep_env::Clock;
use sqlrep_vfs::rusqlite::Connection;
use std::path::Path;
use std::time::Duration;
use tokio::runtime::Runtime;

const WRITERS: usize = 8;
const LARGE_TRANSACTION_ROWS: u32 = 10_000;

/// The rates are per second.
struct Round {
    plain: f64,
    http: f64,
    one: f64,
    one_on_follower: f64,
    each_of_many: Vec<Slice>,
    plain_rows: f64,
    rows: f64,
}

pub(super) fn writes(
    bench: &HttpBench,
    delay: Option<Duration>,
    runtime: &Runtime,
) -> Result<Report, BenchError> {
    let cluster = Mounted::start(bench, delay, runtime, "writes", "linearizable")?;
    let mut plain = plain::create(&bench.work_directory.join("plain-writes.db"), "FULL")?;
    let (mut on_leader, on_follower) = (open(&cluster.on_leader)?, open(&cluster.on_follower)?);
    on_leader.execute_batch(plain::CREATE)?;
    let (clock, slice) = (&*bench.env.clock, bench.slice);
    let floor = (bench.sync_floor).map(|lasts| SyncFloor::new(lasts, bench.env.clock.clone()));
    let rounds = Rounds::run(bench.rounds, || {
        let http = runtime.block_on(async {
            let mut client = connections(cluster.nodes.http(cluster.leader), 1).await?;
            load(&cluster.nodes, clock, &mut client, slice, &insert).await
        })?;
        let round = Round {
            http: http.slice.per_second(),
            one: plain::writes(&on_leader, clock, slice, None)?.per_second(),
            each_of_many: concurrent_writes(bench, &cluster.on_leader)?,
            one_on_follower: plain::writes(&on_follower, clock, slice, None)?.per_second(),
            plain: plain::writes(&plain, clock, slice, floor.as_ref())?.per_second(),
            plain_rows: rows_per_second(clock, &mut plain)?,
            rows: rows_per_second(clock, &mut on_leader)?,
        };
        Ok((
            round,
            http.rejected == 0 && cluster.has_same_leader(runtime)?,
        ))
    });
    runtime.block_on(cluster.nodes.end())?;
    Ok(report(rounds?))
}

/// Runs one slice on each of several threads, each of which has its own connection.
fn concurrent_writes(bench: &HttpBench, path: &Path) -> Result<Vec<Slice>, BenchError> {
    let opened: Result<Vec<Connection>, _> = (0..WRITERS).map(|_| open(path)).collect();
    let (opened, clock, slice) = (opened?, &*bench.env.clock, bench.slice);
    std::thread::scope(|scope| {
        let spawn =
            |connection| scope.spawn(move || plain::writes(&connection, clock, slice, None));
        let threads: Vec<_> = opened.into_iter().map(spawn).collect();
        let results = threads.into_iter().map(|thread| thread.join());
        results
            .map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

pub(super) fn rows_per_second(
    clock: &dyn Clock,
    connection: &mut Connection,
) -> Result<f64, BenchError> {
    let began = clock.now();
    insert_rows(connection, LARGE_TRANSACTION_ROWS.into())?;
    Ok(f64::from(LARGE_TRANSACTION_ROWS) / clock.now().since(began).as_secs_f64())
}

impl Round {
    fn many(&self) -> f64 {
        self.each_of_many.iter().map(Slice::per_second).sum()
    }

    /// Returns the rate of the slowest writer relative to the mean rate.
    fn fairness(&self) -> f64 {
        let rates = self.each_of_many.iter().map(Slice::per_second);
        rates.fold(f64::INFINITY, f64::min) * WRITERS as f64 / self.many()
    }

    fn longest_ms(&self) -> f64 {
        let longest = self.each_of_many.iter().map(|slice| slice.times.max).max();
        longest.unwrap_or_default().as_secs_f64() * 1e3
    }
}

fn report(rounds: Rounds<Round>) -> Report {
    let row = |name, unit, value: &dyn Fn(&Round) -> f64| rounds.row(name, REPLICATED, unit, value);
    let rows = vec![
        rounds.row(plain::NAME, plain::SYNCED, "/s", |it| it.plain),
        row("1 HTTP client", "/s", &|it| it.http),
        row("1 writer", "/s", &|it| it.one),
        row("1 writer / 1 HTTP client", "x", &|it| it.one / it.http).target(Target::AtLeast(0.7)),
        row("1 writer on a follower", "/s", &|it| it.one_on_follower),
        row("8 writers", "/s", &Round::many),
        row("8 writers / 1 writer", "x", &|it| it.many() / it.one).target(Target::AtLeast(0.6)),
        row("8 writers: slowest writer / mean", "x", &Round::fairness).target(Target::AtLeast(0.5)),
        row("8 writers: longest transaction", "ms", &Round::longest_ms),
        rounds.row("10,000 rows, plain SQLite", plain::SYNCED, "/s", |it| {
            it.plain_rows
        }),
        row("10,000 rows", "/s", &|it| it.rows),
        row("10,000 rows / plain SQLite", "x", &|it| {
            it.rows / it.plain_rows
        })
        .target(Target::AtLeast(0.5)),
    ];
    rounds.report(
        "writes through libsqlrep on the leader, three nodes".to_owned(),
        rows,
    )
}
