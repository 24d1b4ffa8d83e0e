//! Execution of batches: sequences of statements whose conditions depend on the results of earlier
//! steps.

use crate::HranaError;
use crate::request::{Batch, BatchStep, Condition};
use crate::result::StepResult;
use crate::stream::Stream;

impl Condition {
    /// Evaluates the condition against the results of the earlier steps. A skipped step counts as
    /// neither a success nor an error.
    fn holds(&self, results: &[StepResult], is_autocommit: bool) -> bool {
        let holds = |one: &Self| one.holds(results, is_autocommit);
        match self {
            Self::Ok(step) => matches!(results.get(*step), Some(StepResult::Done(_))),
            Self::Error(step) => matches!(results.get(*step), Some(StepResult::Failed(_))),
            Self::Not(one) => !holds(one),
            Self::And(all) => all.iter().all(holds),
            Self::Or(all) => all.iter().any(holds),
            Self::IsAutocommit => is_autocommit,
        }
    }

    /// Returns whether the condition refers only to steps before `from`.
    fn precedes(&self, from: usize) -> bool {
        match self {
            Self::Ok(step) | Self::Error(step) => *step < from,
            Self::Not(one) => one.precedes(from),
            Self::And(all) | Self::Or(all) => all.iter().all(|one| one.precedes(from)),
            Self::IsAutocommit => true,
        }
    }
}

fn check(steps: &[BatchStep]) -> Result<(), HranaError> {
    let bad = steps.iter().enumerate().position(|(at, step)| {
        let condition = step.condition.as_ref();
        condition.is_some_and(|condition| !condition.precedes(at))
    });
    match bad {
        None => Ok(()),
        Some(at) => Err(HranaError::protocol(
            "CONDITION_INVALID",
            format!("the condition of step {at} refers to a step that doesn't precede it"),
        )),
    }
}

impl Stream<'_> {
    /// Runs a batch and returns the result of each step. A failed step doesn't stop the batch; only
    /// conditions skip later steps.
    ///
    /// # Errors
    ///
    /// Returns [`HranaError::Protocol`] if the batch is invalid.
    pub(crate) async fn batch(&mut self, batch: Batch) -> Result<Vec<StepResult>, HranaError> {
        let mut steps = batch.steps;
        check(&steps)?;
        self.observe_client_index(batch.replication_index);
        let mut results = Vec::with_capacity(steps.len());
        while let Some(step) = steps.get_mut(results.len()) {
            let condition = step.condition.as_ref();
            if !condition
                .is_none_or(|condition| condition.holds(&results, self.connection.is_autocommit()))
            {
                results.push(StepResult::Skipped);
                self.connection.skip(1);
                continue;
            }
            let at = results.len();
            if let Some(atomic) = self.match_atomic_batch(&steps, at) {
                results.extend(self.run_atomic_batch(&mut steps, at, atomic).await);
                continue;
            }
            let stmt = std::mem::take(&mut steps[at].stmt);
            let result = self.execute(stmt).await;
            if let Err(error) = &result
                && error.is_fatal()
            {
                return Err(error.clone());
            }
            results.push(StepResult::from_result(result));
        }
        Ok(results)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_are_evaluated_as_specified() {
        let results = [
            StepResult::Done(Box::default()),
            StepResult::Failed(HranaError::sqlite(1, "x")),
            StepResult::Skipped,
        ];
        let ok = [0, 1, 2].map(|step| Condition::Ok(step).holds(&results, true));
        let error = [0, 1, 2].map(|step| Condition::Error(step).holds(&results, true));
        assert_eq!((ok, error), ([true, false, false], [false, true, false]));
        for (condition, holds) in [
            (Condition::Not(Box::new(Condition::Ok(2))), true),
            (Condition::And(vec![]), true),
            (Condition::Or(vec![]), false),
            (
                Condition::And(vec![Condition::Ok(0), Condition::IsAutocommit]),
                false,
            ),
            (
                Condition::Or(vec![Condition::Ok(0), Condition::IsAutocommit]),
                true,
            ),
        ] {
            assert_eq!(condition.holds(&results, false), holds, "{condition:?}");
        }
        assert!(Condition::Not(Box::new(Condition::Ok(2))).precedes(3));
        assert!(!Condition::Or(vec![Condition::IsAutocommit, Condition::Error(3)]).precedes(3));
    }
}
