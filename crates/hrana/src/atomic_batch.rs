//! Fast path for a batch that contains a whole transaction: BEGIN, statements that each depend on
//! the success of the previous one, COMMIT, and a conditional ROLLBACK. Drivers send atomic batches
//! in this form.
//!
//! Such a batch becomes one request in one log entry. It needs no session, blocks no other writer,
//! can't conflict, and is safe to retry.

use crate::HranaError;
use crate::classify::{Kind, only};
use crate::execute::{Sending, done};
use crate::parameters;
use crate::request::{BatchStep, Condition, Stmt};
use crate::result::{Done, Step};
use crate::stream::Stream;
use sqlrep_core::EntryId;
use sqlrep_sql::{Begin, Outcome, Request, Shape, Statement, tokens};

/// Maximum total size of the SQL in one request. A small batch can refer to a stored SQL text
/// thousands of times.
const TEXTS_BYTES_MAX: usize = 256 << 20;

/// The transaction type, and the kinds of the statements between BEGIN and COMMIT.
pub(super) struct Whole {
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

fn unless(condition: Option<&Condition>, step: usize) -> bool {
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
    pub(super) fn whole(&self, steps: &[BatchStep], at: usize) -> Option<Whole> {
        let first = self.sql(&steps[at].stmt)?;
        let begins = tokens(first)
            .find(|token| *token != ";")?
            .eq_ignore_ascii_case("BEGIN");
        if !begins || !self.is_autocommit() || !self.rest.temporary.is_empty() {
            return None;
        }
        let Kind::Begin(begin) = Kind::of(only(first).ok()?) else {
            return None;
        };
        let mut kinds = Vec::new();
        let mut bytes = 0;
        for (place, step) in steps.iter().enumerate().skip(at + 1) {
            let sql = self.sql(&step.stmt)?;
            let kind = Kind::of(only(sql).ok()?);
            bytes += sql.len();
            if bytes > TEXTS_BYTES_MAX
                || !follows(step.condition.as_ref(), place - 1)
                || parameters::check(sql, &step.stmt).is_err()
            {
                return None;
            }
            if kind == Kind::Commit {
                let last = steps.get(place + 1)?;
                let rolls_back = self
                    .sql(&last.stmt)
                    .is_some_and(|sql| Kind::of(sql) == Kind::Rollback);
                let guarded = rolls_back && unless(last.condition.as_ref(), place);
                return guarded.then_some(Whole { begin, kinds });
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
    pub(super) async fn run_whole(
        &mut self,
        steps: &mut [BatchStep],
        at: usize,
        whole: Whole,
    ) -> Vec<Step> {
        let Whole { begin, kinds } = whole;
        let taken = &mut steps[at + 1..=at + kinds.len()];
        let mut wanted = Vec::with_capacity(kinds.len());
        let reads = begin == Begin::Read || !self.rights.write;
        let mut sending = Sending::new(self.rest.foreign_keys.filter(|_| !reads));
        for (step, kind) in taken.iter_mut().zip(&kinds) {
            let stmt = &mut step.stmt;
            wanted.push(stmt.want_rows);
            let sql = self.sql(stmt).unwrap_or_default().to_owned();
            let parameters = parameters::take(stmt);
            sending.add(kind, Statement { sql, parameters });
        }
        let mut gave = Vec::with_capacity(kinds.len() + 2);
        (self.rest.undone, self.begin_failed) = (false, false);
        let (outcomes, entry) = match self.send(&mut sending, reads, &kinds).await {
            Ok(answered) => answered,
            Err(error) => {
                gave.push(Step::Failed(error));
                gave.resize(kinds.len() + 2, Step::Skipped);
                self.rest.undone = true;
                return gave;
            }
        };
        gave.push(Step::Done(Box::default()));
        let at = self.saw_entry(entry);
        let mut outcomes = sending.strip(outcomes);
        for (kind, wanted) in kinds.iter().zip(wanted) {
            let failed = match done(kind, &mut outcomes) {
                Ok(done) => {
                    gave.push(Step::of(self.fitting(Done { at, ..done }, wanted)));
                    continue;
                }
                Err(error) => error,
            };
            gave.push(Step::Failed(failed));
            gave.resize(kinds.len() + 2, Step::Skipped);
            self.rest.undone = true;
            return gave;
        }
        gave.push(Step::Done(Box::new(Done {
            at,
            ..Done::default()
        })));
        gave
    }

    async fn send(
        &mut self,
        sending: &mut Sending,
        reads: bool,
        kinds: &[Kind],
    ) -> Result<(Vec<Outcome>, Option<EntryId>), HranaError> {
        if kinds.is_empty() {
            return Ok((Vec::new(), None));
        }
        let request = Request {
            statements: std::mem::take(&mut sending.statements),
            transaction: true,
            shape: Shape::Request,
            ..Request::default()
        };
        let certainly = reads || kinds.iter().all(Kind::only_reads);
        let certainly_not = kinds.iter().any(|kind| matches!(kind, Kind::Change(_)));
        let answer = match self.reads(certainly, certainly_not, &request).await {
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
        Ok((answer.reply.outcomes, answer.entry))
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
