//! The results of batch steps.

use crate::HranaError;
use sqlrep_connection::Output;

/// The result of a batch step.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum StepResult {
    /// The step's condition was false.
    Skipped,
    Done(Box<Output>),
    Failed(HranaError),
}

impl StepResult {
    pub(crate) fn from_result(result: Result<Output, impl Into<HranaError>>) -> Self {
        match result {
            Ok(done) => Self::Done(Box::new(done)),
            Err(error) => Self::Failed(error.into()),
        }
    }
}
