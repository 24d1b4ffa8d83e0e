//! What a release is measured against on this machine: a raw write and sync, plain SQLite, and plain SQLite behind HTTP.
//!
//! Plain SQLite's CPU time is of transactions that aren't synced and hold as many statements as a node's do at best.

use super::HttpBench;
use super::unreplicated::Unreplicated;
use crate::plain::{self, INSERT, Ids, TEXT, UPDATE};
use crate::raw::{DURABILITY, Raw, WRITE_BYTES};
use crate::slice::{Slice, measure};
use crate::{BenchError, Row};
use sqlrep_disk::RealDisk;
use sqlrep_vfs::rusqlite::{self, Connection};

const UNSYNCED: &str = "the end of the process (WAL, OFF)";

/// Statements of one of plain SQLite's transactions: one of each of 64 clients.
const GATHERED: u32 = 64;

/// What plain SQLite's CPU time is known of.
#[derive(Clone, Copy)]
pub(super) enum Statement {
    Insert,
    Update,
}

pub(super) struct Floors {
    raw: Raw,
    synced: Connection,
    unsynced: Connection,
    /// Has the database of `unsynced`.
    pub(super) unreplicated: Unreplicated,
    rounds: Vec<Round>,
}

struct Round {
    raw: Slice,
    synced: Slice,
    inserts: Slice,
    updates: Slice,
}

impl Floors {
    pub(super) fn new(bench: &HttpBench) -> Result<Self, BenchError> {
        let database = bench.folder.join("unsynced.db");
        let unsynced = plain::create(&database, "OFF")?;
        unsynced.execute_batch(&plain::fill())?;
        Ok(Self {
            raw: Raw::new(&RealDisk::open(&bench.folder)?, WRITE_BYTES)?,
            synced: plain::create(&bench.folder.join("plain.db"), "FULL")?,
            unsynced,
            unreplicated: Unreplicated::serve(&database)?,
            rounds: Vec::new(),
        })
    }

    /// One more round.
    pub(super) fn measure(&mut self, bench: &HttpBench) -> Result<(), BenchError> {
        let (clock, slice) = (&*bench.env.clock, bench.slice);
        let mut ids = Ids::default();
        let round = Round {
            raw: self.raw.slice(clock, slice)?,
            synced: plain::writes(&self.synced, clock, slice, None)?,
            inserts: self.gathered(bench, INSERT, |insert| insert.execute((0, TEXT)))?,
            updates: self.gathered(bench, UPDATE, |update| update.execute([ids.next()]))?,
        };
        self.rounds.push(round);
        Ok(())
    }

    fn gathered(
        &self,
        bench: &HttpBench,
        sql: &str,
        mut run: impl FnMut(&mut rusqlite::Statement<'_>) -> rusqlite::Result<usize>,
    ) -> Result<Slice, BenchError> {
        let mut statement = self.unsynced.prepare(sql)?;
        measure(&*bench.env.clock, bench.slice / 4, || {
            let open = self.unsynced.unchecked_transaction()?;
            for _ in 0..GATHERED {
                run(&mut statement)?;
            }
            open.commit()?;
            Ok(GATHERED)
        })
    }

    /// Plain SQLite's CPU time for one statement in each round, where the machine tells.
    pub(super) fn cpu_us(&self, statement: Statement) -> Option<Vec<f64>> {
        let of = |round: &Round| match statement {
            Statement::Insert => round.inserts.cpu_us(),
            Statement::Update => round.updates.cpu_us(),
        };
        self.rounds.iter().map(of).collect()
    }

    pub(super) fn rows(&self) -> Vec<Row> {
        let rate = |title, durability, of: fn(&Round) -> Slice| {
            let rates = Vec::from_iter(self.rounds.iter().map(|round| of(round).per_second()));
            Row::of(title, durability, "/s", &rates)
        };
        let cpu = |(name, statement)| {
            let title = format!("CPU of plain SQLite, {name}, {GATHERED} a transaction");
            Some(Row::of(&title, UNSYNCED, "us", &self.cpu_us(statement)?))
        };
        let mut rows = vec![
            rate("raw write and sync", DURABILITY, |round| round.raw),
            rate("INSERT, plain SQLite, WAL, FULL", plain::SYNCED, |round| {
                round.synced
            }),
        ];
        let statements = [("INSERT", Statement::Insert), ("UPDATE", Statement::Update)];
        rows.extend(statements.into_iter().filter_map(cpu));
        rows
    }
}
