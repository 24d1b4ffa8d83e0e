//! Fast path for a batch that contains a whole transaction: BEGIN, statements that each depend on
//! the success of the previous one, COMMIT, and a conditional ROLLBACK. Drivers send atomic batches
//! in this form.
//!
//! Such a batch becomes one request in one log entry. It needs no session, blocks no other writer,
//! can't conflict, and is safe to retry.

use crate::HranaError;
use crate::classify::{Kind, single_statement};
use crate::execute::{OutgoingStatements, take_result};
use crate::parameters;
use crate::request::{BatchStep, Condition, Stmt};
use crate::result::{StatementOutput, StepResult};
use crate::stream::Stream;
use sqlrep_core::EntryId;
use sqlrep_sql::{Begin, Outcome, Request, Shape, Statement, tokens};

/// Maximum total size of the SQL in one request. A small batch can refer to a stored SQL text
/// thousands of times.
const TEXTS_BYTES_MAX: usize = 256 << 20;

/// The transaction type, and the kinds of the statements between BEGIN and COMMIT.
pub(super) struct AtomicBatch {
    begin: Begin,
    kinds: Vec<Kind>,
}

/// Returns whether `condition` requires only that step `before` succeeded and, optionally, that the
/// transaction is still open.
fn follows(condition: Option<&Condition>, before: usize) -> bool {
    let open = Condition::Not(Box::new(Condition::IsAutocommit));
    match condition {
        Some(Condition::Ok(step)) => *step == before,
        Some(Condition::And(all)) => {
            let ok = Condition::Ok(before);
            all.contains(&ok) && all.iter().all(|one| *one == ok || *one == open)
        }
        _ => false,
    }
}

fn runs_on_failure_of(condition: Option<&Condition>, step: usize) -> bool {
    condition == Some(&Condition::Not(Box::new(Condition::Ok(step))))
}

impl Stream<'_> {
    fn sql<'s>(&'s self, stmt: &'s Stmt) -> Option<&'s str> {
        match (&stmt.sql, stmt.sql_id) {
            (Some(sql), None) => Some(sql),
            (None, Some(id)) => self.stored(id).ok(),
            _ => None,
        }
    }

    /// Recognizes a whole transaction that starts at step `at`. Returns `None` if the steps don't
    /// match the pattern and must run one at a time.
    pub(super) fn match_atomic_batch(&self, steps: &[BatchStep], at: usize) -> Option<AtomicBatch> {
        let first = self.sql(&steps[at].stmt)?;
        let begins = tokens(first)
            .find(|token| *token != ";")?
            .eq_ignore_ascii_case("BEGIN");
        if !begins || !self.is_autocommit() || !self.state.temporary.is_empty() {
            return None;
        }
        let Kind::Begin(begin) = Kind::of(single_statement(first).ok()?) else {
            return None;
        };
        let mut kinds = Vec::new();
        let mut bytes = 0;
        for (position, step) in steps.iter().enumerate().skip(at + 1) {
            let sql = self.sql(&step.stmt)?;
            let kind = Kind::of(single_statement(sql).ok()?);
            bytes += sql.len();
            if bytes > TEXTS_BYTES_MAX
                || !follows(step.condition.as_ref(), position - 1)
                || parameters::check(sql, &step.stmt).is_err()
            {
                return None;
            }
            if kind == Kind::Commit {
                let last = steps.get(position + 1)?;
                let rolls_back = self
                    .sql(&last.stmt)
                    .is_some_and(|sql| Kind::of(sql) == Kind::Rollback);
                let guarded = rolls_back && runs_on_failure_of(last.condition.as_ref(), position);
                return guarded.then_some(AtomicBatch { begin, kinds });
            }
            // SQLite allows a COMMIT with open savepoints, but a single request doesn't.
            if kind.is_control() || matches!(kind, Kind::Vacuum | Kind::Savepoint(_)) {
                return None;
            }
            kinds.push(kind);
        }
        None
    }

    /// Runs the transaction as one request, and returns a result for each step from BEGIN to
    /// COMMIT.
    pub(super) async fn run_atomic_batch(
        &mut self,
        steps: &mut [BatchStep],
        at: usize,
        atomic: AtomicBatch,
    ) -> Vec<StepResult> {
        let AtomicBatch { begin, kinds } = atomic;
        let taken = &mut steps[at + 1..=at + kinds.len()];
        let mut wanted = Vec::with_capacity(kinds.len());
        let reads = begin == Begin::Read || !self.rights.write;
        let mut outgoing = OutgoingStatements::new(self.state.foreign_keys.filter(|_| !reads));
        for (step, kind) in taken.iter_mut().zip(&kinds) {
            let stmt = &mut step.stmt;
            wanted.push(stmt.want_rows);
            let sql = self.sql(stmt).unwrap_or_default().to_owned();
            let parameters = parameters::take(stmt);
            outgoing.add(kind, Statement { sql, parameters });
        }
        let mut results = Vec::with_capacity(kinds.len() + 2);
        (self.state.undone, self.begin_failed) = (false, false);
        let (outcomes, entry) = match self.send(&mut outgoing, reads, &kinds).await {
            Ok(sent) => sent,
            Err(error) => {
                results.push(StepResult::Failed(error));
                results.resize(kinds.len() + 2, StepResult::Skipped);
                self.state.undone = true;
                return results;
            }
        };
        results.push(StepResult::Done(Box::default()));
        let at = self.observe_entry(entry);
        let mut outcomes = outgoing.strip(outcomes);
        for (kind, wanted) in kinds.iter().zip(wanted) {
            let failed = match take_result(kind, &mut outcomes) {
                Ok(output) => {
                    results.push(StepResult::from_result(
                        self.limit_rows(StatementOutput { at, ..output }, wanted),
                    ));
                    continue;
                }
                Err(error) => error,
            };
            results.push(StepResult::Failed(failed));
            results.resize(kinds.len() + 2, StepResult::Skipped);
            self.state.undone = true;
            return results;
        }
        results.push(StepResult::Done(Box::new(StatementOutput {
            at,
            ..StatementOutput::default()
        })));
        results
    }

    async fn send(
        &mut self,
        outgoing: &mut OutgoingStatements,
        reads: bool,
        kinds: &[Kind],
    ) -> Result<(Vec<Outcome>, Option<EntryId>), HranaError> {
        if kinds.is_empty() {
            return Ok((Vec::new(), None));
        }
        let request = Request {
            statements: std::mem::take(&mut outgoing.statements),
            transaction: true,
            shape: Shape::Request,
            ..Request::default()
        };
        let is_read = reads || kinds.iter().all(Kind::only_reads);
        let is_write = kinds.iter().any(|kind| matches!(kind, Kind::Change(_)));
        let response = match self.reads(is_read, is_write, &request).await {
            true => {
                self.hrana
                    .database
                    .query(request, self.query_options())
                    .await?
            }
            false => {
                self.hrana
                    .database
                    .execute(request, self.write_options())
                    .await?
            }
        };
        Ok((response.reply.outcomes, response.entry))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_conditions_on_the_previous_step() {
        let ok = Condition::Ok(3);
        let open = Condition::Not(Box::new(Condition::IsAutocommit));
        assert!(follows(Some(&ok), 3));
        assert!(follows(
            Some(&Condition::And(vec![ok.clone(), open.clone()])),
            3
        ));
        for other in [
            None,
            Some(Condition::Ok(2)),
            Some(Condition::And(vec![open])),
            Some(Condition::And(vec![ok.clone(), Condition::Error(1)])),
            Some(Condition::Or(vec![ok])),
        ] {
            assert!(!follows(other.as_ref(), 3), "{other:?}");
        }
    }
}
