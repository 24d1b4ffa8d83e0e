//! Reports that a function wrote within the final SELECT of a session's call.
//!
//! The report is an extra outcome with counters after the SELECT's own, which has rows or an error.

use crate::{Outcome, Reply, Written};

impl Reply {
    /// Tells a driver's connection that a function wrote within its last statement.
    pub(crate) fn report_function_write(&mut self) {
        self.outcomes.push(Outcome::Written(Written::default()));
    }

    /// Removes the report that a function wrote, and returns whether there was one. The reply must
    /// belong to a session's call that ends with a SELECT, and its counters must have been taken.
    pub fn take_function_write(&mut self) -> bool {
        let is_reported = matches!(
            self.outcomes[..],
            [
                ..,
                Outcome::Rows(_) | Outcome::Failed(_),
                Outcome::Written(_)
            ]
        );
        self.outcomes.pop_if(|_| is_reported).is_some()
    }
}
