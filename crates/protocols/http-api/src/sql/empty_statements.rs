//! Results for statements that contain only comments or whitespace. SQLite produces no outcome for
//! them, but clients expect one result per statement.
//!
//! As in rqlite, an empty string gets no result.

use sqlrep_sql::{Outcome, Reply, Request, Written, tokens};

/// The positions of a request's empty statements.
pub(crate) struct EmptyStatements {
    positions: Vec<usize>,
    transaction: bool,
}

impl EmptyStatements {
    pub(crate) fn of(request: &Request) -> Self {
        let texts = request.statements.iter().map(|one| &*one.sql);
        let results = texts.filter(|sql| !sql.is_empty()).enumerate();
        let positions = results.filter(|(_, sql)| tokens(sql).all(|token| token == ";"));
        Self {
            positions: positions.map(|(position, _)| position).collect(),
            transaction: request.transaction,
        }
    }

    /// Inserts an empty result for each empty statement. Like any other statement, an empty
    /// statement gets no result if it follows the error that aborted a transaction.
    pub(crate) fn insert_results(&self, reply: &mut Reply) {
        let outcomes = &mut reply.outcomes;
        for position in &self.positions {
            let failed = matches!(outcomes.last(), Some(Outcome::Failed(_)));
            if *position < outcomes.len()
                || *position == outcomes.len() && !(self.transaction && failed)
            {
                outcomes.insert(*position, Outcome::Written(Written::default()));
            }
        }
    }
}
