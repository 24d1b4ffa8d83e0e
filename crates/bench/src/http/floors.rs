//! What no release can beat on this machine: a raw write and sync, and the CPU time that plain SQLite takes for each kind of work.
//!
//! That time is of statements in one long transaction, so that no commit is in it: a node commits many requests at once.

use super::HttpBench;
use crate::plain::{self, Ids, UPDATE};
use crate::raw::{DURABILITY, Raw, WRITE_BYTES};
use crate::slice::{Slice, measure};
use crate::{BenchError, Row};
use sqlrep_disk::RealDisk;
use sqlrep_vfs::rusqlite::Connection;

const UNCOMMITTED: &str = "nothing (one open transaction)";
const STATEMENTS: [&str; 3] = ["point SELECT", "UPDATE", "INSERT"];

pub(super) struct Floors {
    raw: Raw,
    sqlite: Connection,
    rounds: Vec<Round>,
}

struct Round {
    raw: Slice,
    synced: Slice,
    /// Of [`STATEMENTS`].
    statements: [Slice; 3],
}

impl Floors {
    pub(super) fn new(bench: &HttpBench) -> Result<Self, BenchError> {
        let sqlite = plain::create(&bench.folder.join("plain.db"), "FULL")?;
        sqlite.execute_batch("PRAGMA cache_size=-65536")?;
        sqlite.execute_batch(&plain::fill())?;
        Ok(Self {
            raw: Raw::new(&RealDisk::open(&bench.folder)?, WRITE_BYTES)?,
            sqlite,
            rounds: Vec::new(),
        })
    }

    /// One more round.
    pub(super) fn measure(&mut self, bench: &HttpBench) -> Result<(), BenchError> {
        let (clock, slice) = (&*bench.env.clock, bench.slice);
        let round = Round {
            raw: self.raw.slice(clock, slice)?,
            synced: plain::writes(&self.sqlite, clock, slice, None)?,
            statements: self.statements(bench)?,
        };
        self.rounds.push(round);
        Ok(())
    }

    fn statements(&self, bench: &HttpBench) -> Result<[Slice; 3], BenchError> {
        let (clock, slice) = (&*bench.env.clock, bench.slice / 4);
        let open = self.sqlite.unchecked_transaction()?;
        let (mut update, mut ids) = (self.sqlite.prepare_cached(UPDATE)?, Ids::default());
        let slices = [
            plain::reads(&open, clock, slice)?,
            measure(clock, slice, || {
                Ok(update.execute([ids.next()]).map(|_| 1)?)
            })?,
            plain::writes(&open, clock, slice, None)?,
        ];
        open.rollback()?;
        Ok(slices)
    }

    pub(super) fn rows(&self) -> Vec<Row> {
        let rate = |title, durability, of: fn(&Round) -> Slice| {
            let rates = Vec::from_iter(self.rounds.iter().map(|round| of(round).per_second()));
            Row::of(title, durability, "/s", &rates)
        };
        let cpu = |(at, statement): (usize, &str)| {
            let each = self
                .rounds
                .iter()
                .map(|round| round.statements[at].cpu_us());
            let each: Vec<f64> = each.collect::<Option<_>>()?;
            Some(Row::of(
                &format!("CPU of plain SQLite, {statement}"),
                UNCOMMITTED,
                "us",
                &each,
            ))
        };
        let mut rows = vec![
            rate("raw write and sync", DURABILITY, |round| round.raw),
            rate("INSERT, plain SQLite, WAL, FULL", plain::SYNCED, |round| {
                round.synced
            }),
        ];
        rows.extend(STATEMENTS.into_iter().enumerate().filter_map(cpu));
        rows
    }
}
