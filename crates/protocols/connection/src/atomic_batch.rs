//! Fast path for a transaction whose statements are all known in advance, and that stops at its
//! first error.
//!
//! Such a transaction becomes one request in one log entry. It needs no session, blocks no other
//! writer, can't conflict, and is safe to retry.

use crate::classify::{Begin, Kind, single_statement};
use crate::outgoing::{Outgoing, request, take_result};
use crate::output::{Output, Rows};
use crate::pragmas::Setting;
use crate::{Connection, ConnectionError};
use sqlrep_core::EntryId;
use sqlrep_lexer::StatementKind;
use sqlrep_sql::{Outcome, Request, Statement, makes_temporary};

/// Maximum total size of the SQL in one batch. A small request can refer to a stored SQL text
/// thousands of times.
const TEXTS_BYTES_MAX: usize = 256 << 20;

/// A transaction that can run as one request.
#[derive(Debug)]
pub struct AtomicBatch {
    begin: Begin,
    /// The kinds of the statements between BEGIN and COMMIT.
    kinds: Vec<Kind>,
}

impl AtomicBatch {
    /// Returns the number of statements between BEGIN and COMMIT.
    #[must_use]
    pub const fn statement_count(&self) -> usize {
        self.kinds.len()
    }
}

/// Returns whether a statement behaves in a single request as it does in a session.
fn fits_in_request(kind: &Kind, sql: &str) -> bool {
    match kind {
        Kind::Change(_) | Kind::Select | Kind::Explain | Kind::Pragma { .. } => true,
        // Neither pragma outlasts the transaction.
        Kind::Setting(Setting::ForeignKeys(on) | Setting::DeferForeignKeys(on)) => on.is_some(),
        Kind::Other => !makes_temporary(sql),
        // SQLite allows a COMMIT with open savepoints, but a single request doesn't.
        _ => false,
    }
}

const fn is_pragma(kind: &Kind) -> bool {
    matches!(kind, Kind::Pragma { .. } | Kind::Setting(_))
}

impl Connection<'_> {
    /// Recognizes a transaction at the start of `texts`, from BEGIN to COMMIT. Returns `None` if
    /// there is none, or if its statements must run one at a time.
    pub fn plan_atomic_batch<'t>(
        &self,
        mut texts: impl Iterator<Item = &'t str>,
    ) -> Option<AtomicBatch> {
        let (first, state) = (texts.next()?, &self.state);
        if StatementKind::of(first) != StatementKind::Begin
            || !self.is_autocommit()
            || !state.temp_tables.is_empty()
            || state.temp_tables_lost
            || state.pragmas.query_only
        {
            return None;
        }
        let Kind::Begin(begin) = Kind::of(single_statement(first).ok()?) else {
            return None;
        };
        let (mut kinds, mut bytes) = (Vec::new(), 0);
        for sql in texts {
            let kind = Kind::of(single_statement(sql).ok()?);
            if kind == Kind::Commit {
                // The cluster rejects a setting that no statement of its request can use.
                let sets = kinds.iter().any(|kind| matches!(kind, Kind::Setting(_)));
                let reads = begin == Begin::Read || !self.may_write;
                let is_unused = sets && (reads || kinds.iter().all(is_pragma));
                return (!is_unused).then_some(AtomicBatch { begin, kinds });
            }
            bytes += sql.len();
            if bytes > TEXTS_BYTES_MAX || !fits_in_request(&kind, sql) {
                return None;
            }
            kinds.push(kind);
        }
        None
    }

    /// Runs a batch. `statements` are the statements between its BEGIN and COMMIT.
    ///
    /// Returns one result for the BEGIN, one for each statement and one for the COMMIT. If the
    /// transaction fails, it is rolled back and the results end with its error.
    pub async fn run_atomic_batch(
        &mut self,
        batch: AtomicBatch,
        statements: Vec<(Statement, Rows)>,
    ) -> Vec<Result<Output, ConnectionError>> {
        let (statements, wanted): (Vec<_>, Vec<_>) = statements.into_iter().unzip();
        let mut results = Vec::with_capacity(wanted.len() + 2);
        self.begin_failed = false;
        let last = match self.send_batch(&batch, statements).await {
            Ok((mut outcomes, entry)) => {
                results.push(Ok(Output::default()));
                let at = self.observe_entry(entry);
                let ran = batch.kinds.iter().zip(wanted).try_for_each(|(kind, rows)| {
                    let output = take_result(kind, &mut outcomes)?;
                    results.push(self.limit_rows(Output { at, ..output }, rows));
                    Ok(())
                });
                // A deferred constraint fails after the last statement.
                ran.and_then(|()| match outcomes.next() {
                    Some(Outcome::Failed(error)) => Err(error.into()),
                    _ => Ok(Output::committed(at)),
                })
            }
            Err(error) => Err(error),
        };
        self.state.end_transaction();
        self.state.undone = last.is_err();
        self.skip(batch.kinds.len() + 2);
        results.push(last);
        results
    }

    /// Returns the outcomes of the client's statements, and the log entry that contains them.
    async fn send_batch(
        &mut self,
        batch: &AtomicBatch,
        statements: Vec<Statement>,
    ) -> Result<(std::vec::IntoIter<Outcome>, Option<EntryId>), ConnectionError> {
        if statements.is_empty() {
            return Ok((Vec::new().into_iter(), None));
        }
        let atomic = |statements| Request {
            transaction: true,
            ..request(statements)
        };
        let plain = atomic(statements);
        if batch.begin == Begin::Read || self.reads(&batch.kinds, &plain).await {
            let response = self.query(plain.clone()).await?;
            let may_write = batch.begin != Begin::Read && self.accepts_writes();
            if !(response.reply.needs_writer() && may_write) {
                return Ok((response.reply.outcomes.into_iter(), response.entry));
            }
        }
        let mut outgoing = Outgoing::new(self.leading_pragmas(!batch.kinds.iter().all(is_pragma)));
        for (kind, statement) in batch.kinds.iter().zip(plain.statements) {
            outgoing.add(&self.state, kind, statement);
        }
        let response = self
            .write_counted(atomic(outgoing.take_statements()))
            .await?;
        Ok((outgoing.strip(response.reply.outcomes), response.entry))
    }
}
