//! Recognizes a batch that contains a whole transaction: BEGIN, statements that each depend on the
//! success of the previous one, COMMIT, and a conditional ROLLBACK. Drivers send atomic batches in
//! this form, and the connection runs them as a single request.

use crate::parameters;
use crate::request::{BatchStep, Condition, Stmt};
use crate::result::StepResult;
use crate::stream::Stream;
use sqlrep_connection::{AtomicBatch, is_rollback};
use sqlrep_sql::Statement;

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
            (None, Some(id)) => self.texts.get(id),
            _ => None,
        }
    }

    /// Recognizes a whole transaction that starts at step `at`. Returns `None` if the steps don't
    /// match the pattern and must run one at a time.
    pub(super) fn match_atomic_batch(&self, steps: &[BatchStep], at: usize) -> Option<AtomicBatch> {
        let chained = steps
            .iter()
            .enumerate()
            .skip(at)
            .map_while(|(position, step)| {
                let sql = self.sql(&step.stmt)?;
                let is_chained = position == at || follows(step.condition.as_ref(), position - 1);
                (is_chained && parameters::check(sql, &step.stmt).is_ok()).then_some(sql)
            });
        let batch = self.connection.plan_atomic_batch(chained)?;
        let commit = at + batch.statement_count() + 1;
        let last = steps.get(commit + 1)?;
        let rolls_back = self.sql(&last.stmt).is_some_and(is_rollback);
        (rolls_back && runs_on_failure_of(last.condition.as_ref(), commit)).then_some(batch)
    }

    /// Runs the transaction as one request, and returns a result for each step from BEGIN to
    /// COMMIT.
    pub(super) async fn run_atomic_batch(
        &mut self,
        steps: &mut [BatchStep],
        at: usize,
        atomic: AtomicBatch,
    ) -> Vec<StepResult> {
        let count = atomic.statement_count();
        let statements = steps[at + 1..=at + count].iter_mut().map(|step| {
            let sql = self.sql(&step.stmt).unwrap_or_default().to_owned();
            let parameters = parameters::take(&mut step.stmt);
            (Statement::new(sql, parameters), step.stmt.rows())
        });
        let statements = statements.collect();
        let results = self.connection.run_atomic_batch(atomic, statements).await;
        let mut results: Vec<_> = results.into_iter().map(StepResult::from_result).collect();
        results.resize(count + 2, StepResult::Skipped);
        results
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
