//! Runs a script on a store until the first disk error.

use crate::fixture::Fixture;
use crate::script::{Ending, Script, Statement, Step, Transaction, schema};
use sqlrep_store::{Checkpoint, Position, Progress, StoreError, Version};
use sqlrep_vfs::{Connection, Rejection};
use std::error::Error;

type Done = Result<(), Box<dyn Error>>;

/// Counts of the operations in a run, used to check that the fuzzer exercised each of them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) commits: u32,
    pub(crate) rollbacks: u32,
    pub(crate) rejections: u32,
    pub(crate) aborts: u32,
    pub(crate) entries: u32,
    pub(crate) checkpoints: u32,
    pub(crate) vacuums: u32,
    /// Bytes written to scratch files.
    pub(crate) scratch_bytes: u64,
}

pub(crate) struct Runner<'a> {
    fixture: &'a Fixture,
    /// `None` only while the writer is being reopened.
    writer: Option<Connection>,
    /// Committed transactions that are not yet part of an entry.
    waiting: Vec<Version>,
    checkpoint: Option<Checkpoint>,
    /// The position of the last completed checkpoint.
    pub(crate) durable: Option<Position>,
    pub(crate) counts: Counts,
}

impl<'a> Runner<'a> {
    /// Opens the writer on an empty database and creates the schema as entry 0.
    pub(crate) fn start(fixture: &'a Fixture) -> Result<Self, Box<dyn Error>> {
        let writer = Connection::open(&fixture.store, &fixture.env, Fixture::WRITER)?;
        schema().run(writer.sqlite())?;
        fixture.try_commit_at(fixture.store.newest().0)?;
        Ok(Self {
            fixture,
            writer: Some(writer),
            waiting: Vec::new(),
            checkpoint: None,
            durable: None,
            counts: Counts::default(),
        })
    }

    fn writer(&self) -> &Connection {
        self.writer
            .as_ref()
            .expect("the writer is open between steps")
    }

    /// Runs the script; `after_entry` is called with the index of each entry.
    pub(crate) fn run(&mut self, script: &Script, mut after_entry: impl FnMut(u64)) -> Done {
        for step in &script.steps {
            match step {
                Step::Transaction(transaction) => self.transaction(transaction)?,
                Step::Vacuum => self.vacuum()?,
                Step::Entry { transactions } => after_entry(self.entry(*transactions)?),
                Step::Abort => self.abort()?,
                Step::Checkpoint => self.checkpoint()?,
            }
        }
        while self.checkpoint.is_some() {
            self.checkpoint()?;
        }
        let bytes = self.writer().transaction_bytes();
        assert_eq!(bytes.memory, 0, "a transaction leaked memory");
        self.counts.scratch_bytes += bytes.scratch_written;
        Ok(())
    }

    /// Takes the store error that caused an SQLite error, if any.
    fn failed(&self) -> Option<StoreError> {
        self.writer().take_store_error()
    }

    fn transaction(&mut self, transaction: &Transaction) -> Done {
        let sqlite = self.writer().sqlite();
        let begin = format!(
            "PRAGMA cache_size={}; BEGIN IMMEDIATE",
            transaction.cache_pages
        );
        sqlite.execute_batch(&begin)?;
        for statement in &transaction.statements {
            self.statement(statement)?;
        }
        match transaction.ending {
            Ending::Commit => self.commit(),
            Ending::RollBack => {
                self.counts.rollbacks += 1;
                Ok(self.writer().sqlite().execute_batch("ROLLBACK")?)
            }
            Ending::Rejected => self.rejected(),
        }
    }

    fn statement(&self, statement: &Statement) -> Done {
        let sqlite = self.writer().sqlite();
        match statement {
            Statement::Plain(sql) => sqlite.execute_batch(sql)?,
            Statement::Undone(sql) => {
                sqlite.execute_batch(&format!("SAVEPOINT s; {sql}; ROLLBACK TO s; RELEASE s"))?;
            }
            Statement::Fails(sql) => {
                let error = sqlite
                    .execute_batch(sql)
                    .expect_err("the statement must fail");
                if let Some(store) = self.failed() {
                    return Err(store.into());
                }
                assert!(error.to_string().contains("UNIQUE"), "{error}");
            }
        }
        Ok(())
    }

    fn commit(&mut self) -> Done {
        self.writer().sqlite().execute_batch("COMMIT")?;
        self.waiting.push(self.fixture.store.newest().0);
        self.counts.commits += 1;
        Ok(())
    }

    fn rejected(&mut self) -> Done {
        let writer = self.writer();
        let before = self.fixture.store.newest();
        writer.set_transaction_pages_max(0);
        let result = writer.sqlite().execute_batch("COMMIT");
        writer.set_transaction_pages_max(u32::MAX);
        assert_eq!(self.fixture.store.newest(), before);
        let rejection = writer.take_rejection();
        match result {
            // The transaction changed no page.
            Ok(()) => assert_eq!(rejection, None),
            Err(error) => {
                if let Some(store) = self.failed() {
                    return Err(store.into());
                }
                assert!(
                    matches!(rejection, Some(Rejection::TooLarge { .. })),
                    "{error}: {rejection:?}"
                );
                assert!(writer.sqlite().is_autocommit());
                self.counts.rejections += 1;
            }
        }
        Ok(())
    }

    fn vacuum(&mut self) -> Done {
        self.writer().sqlite().execute_batch("VACUUM")?;
        self.waiting.push(self.fixture.store.newest().0);
        self.counts.vacuums += 1;
        Ok(())
    }

    fn entry(&mut self, transactions: usize) -> Result<u64, Box<dyn Error>> {
        let taken = transactions.min(self.waiting.len());
        let newest = self.waiting.drain(..taken).next_back();
        let version = newest.unwrap_or_else(|| self.fixture.store.committed().version);
        let end = self.fixture.try_commit_at(version)?;
        self.counts.entries += 1;
        Ok(end.position.expect("a finished entry has a position").index)
    }

    fn abort(&mut self) -> Done {
        self.counts.scratch_bytes += self.writer().transaction_bytes().scratch_written;
        // Close the writer first, because its cache would outlive the aborted versions.
        self.writer = None;
        self.fixture.store.abort();
        self.waiting.clear();
        self.writer = Some(Connection::open(
            &self.fixture.store,
            &self.fixture.env,
            Fixture::WRITER,
        )?);
        self.counts.aborts += 1;
        Ok(())
    }

    fn checkpoint(&mut self) -> Done {
        let Some(checkpoint) = &mut self.checkpoint else {
            let newest = self.fixture.store.committed().position;
            self.checkpoint = self.fixture.store.begin_checkpoint(newest);
            return Ok(());
        };
        if let Progress::Done(end) = checkpoint.step()? {
            self.durable = end.position;
            self.checkpoint = None;
            self.counts.checkpoints += 1;
        }
        Ok(())
    }
}
