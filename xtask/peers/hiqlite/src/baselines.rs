//! The baselines without a cluster: the raw disk and plain SQLite, each with one file and one
//! thread.

use crate::Outcome;
use crate::work::{
    BATCH, FILL, INSERT, LoadSpec, Random, SELECT, SliceResult, TABLES, UPDATE, Workload,
};
use rusqlite::Connection;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use tokio::time::Instant;

/// Size of the raw probe's file. As in `sqlrep bench`, 200-byte writes wrap around at the end.
const RAW_BYTES: u64 = 16 << 20;
const WRITE: [u8; 200] = [0x5a; 200];

/// Repeats an operation until the slice is over.
fn repeat(spec: LoadSpec, mut one: impl FnMut() -> Outcome<()>) -> Outcome<SliceResult> {
    let began = Instant::now();
    let mut operations = 0;
    while began.elapsed() < spec.duration {
        one()?;
        operations += 1;
    }
    let seconds = began.elapsed().as_secs_f64();
    Ok(SliceResult {
        operations,
        rejected: 0,
        seconds,
    })
}

/// The raw disk probe: a write and an fdatasync on a preallocated file.
pub struct Raw {
    file: File,
    offset: u64,
}

impl Raw {
    pub fn new(directory: &Path) -> Outcome<Self> {
        let file = File::create(directory.join("raw"))?;
        file.write_all_at(&vec![0; RAW_BYTES as usize], 0)?;
        file.sync_all()?;
        Ok(Self { file, offset: 0 })
    }

    pub fn slice(&mut self, spec: LoadSpec) -> Outcome<SliceResult> {
        repeat(spec, || {
            self.file.write_all_at(&WRITE, self.offset)?;
            self.offset = (self.offset + WRITE.len() as u64) % (RAW_BYTES - WRITE.len() as u64);
            Ok(self.file.sync_data()?)
        })
    }
}

/// Plain SQLite, with a sync for each transaction.
pub struct Sqlite {
    connection: Connection,
    random: Random,
}

impl Sqlite {
    pub fn new(directory: &Path) -> Outcome<Self> {
        let connection = Connection::open(directory.join("plain.db"))?;
        connection.execute_batch("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL")?;
        Ok(Self {
            connection,
            random: Random(0),
        })
    }

    pub fn slice(&mut self, spec: LoadSpec) -> Outcome<SliceResult> {
        if let Workload::Prepare = spec.work {
            self.connection.execute_batch(&TABLES.join(";"))?;
            self.connection.execute(FILL, [])?;
            return Ok(SliceResult::default());
        }
        let (sqlite, random) = (&self.connection, &mut self.random);
        repeat(spec, || {
            match spec.work {
                Workload::Insert => drop(sqlite.prepare_cached(INSERT)?.execute([random.text()])?),
                Workload::Update => {
                    sqlite
                        .prepare_cached(UPDATE)?
                        .execute((random.text(), random.id()))?;
                }
                Workload::Transaction => {
                    let transaction = sqlite.unchecked_transaction()?;
                    for _ in 0..BATCH {
                        transaction
                            .prepare_cached(INSERT)?
                            .execute([random.text()])?;
                    }
                    transaction.commit()?;
                }
                Workload::Select => {
                    let mut select = sqlite.prepare_cached(SELECT)?;
                    let _text: String = select.query_row([random.id()], |row| row.get(0))?;
                }
                Workload::Prepare | Workload::Leads => {
                    return Err("this command is not a workload".into());
                }
            }
            Ok(())
        })
    }
}
