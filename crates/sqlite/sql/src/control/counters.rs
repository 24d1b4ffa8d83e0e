//! Carries the counters of a client's connection to a request and back, starting with
//! [`Rules::V6`](crate::Rules::V6) (safety rule 38: counters).
//!
//! The values are the parameters of a final statement that consists only of a comment. Earlier
//! releases and earlier rules ignore such a statement, so it can be sent to any node. The new
//! values are the last outcome of the reply: one row without columns, which no SQL can produce.

use super::codec::COUNTERS;
use crate::{ConnectionCounters, Outcome, Parameter, Reply, Request, Rows, Statement, Value};

fn encode(counters: ConnectionCounters) -> [Value; 3] {
    let ConnectionCounters {
        last_insert_rowid,
        changes,
        total_changes,
    } = counters;
    [last_insert_rowid, changes, total_changes].map(|one| one.map_or(Value::Null, Value::Integer))
}

fn decode(values: [&Value; 3]) -> ConnectionCounters {
    let [last_insert_rowid, changes, total_changes] = values.map(|value| match value {
        Value::Integer(number) => Some(*number),
        _ => None,
    });
    ConnectionCounters {
        last_insert_rowid,
        changes,
        total_changes,
    }
}

impl Statement {
    /// Returns the counters if this statement carries them.
    pub(crate) fn counters(&self) -> Option<ConnectionCounters> {
        use Parameter::Positional;
        match &self.parameters[..] {
            [Positional(a), Positional(b), Positional(c)] if self.sql == COUNTERS.internal => {
                Some(decode([a, b, c]))
            }
            _ => None,
        }
    }
}

impl Request {
    /// Makes the request start with these counters instead of zeros. Its reply then contains the
    /// new values (see [`Reply::take_counters`]). No statement may be appended afterwards.
    #[must_use]
    pub fn with_counters(mut self, counters: ConnectionCounters) -> Self {
        let values = encode(counters).map(Parameter::Positional);
        self.statements.push(COUNTERS.statement(values.into()));
        self
    }

    /// Returns the counters that were passed to [`with_counters`](Self::with_counters).
    #[must_use]
    pub fn counters(&self) -> Option<ConnectionCounters> {
        // A replay contains the counters of each call at the position of that call.
        let last = self.statements.last().filter(|_| self.replay.is_none());
        last?.counters()
    }

    /// Returns the statements, without the statement that carries the counters.
    #[must_use]
    pub fn sql_statements(&self) -> &[Statement] {
        &self.statements[..self.statements.len() - usize::from(self.counters().is_some())]
    }
}

impl Outcome {
    pub(crate) fn from_counters(counters: ConnectionCounters) -> Self {
        Self::Rows(Rows {
            values: vec![encode(counters).into()],
            ..Rows::default()
        })
    }

    /// Returns the counters if this outcome reports them instead of a statement's result.
    #[must_use]
    pub fn counters(&self) -> Option<ConnectionCounters> {
        match self {
            Self::Rows(rows) if rows.columns.is_empty() => match &rows.values.first()?[..] {
                [a, b, c] => Some(decode([a, b, c])),
                _ => None,
            },
            _ => None,
        }
    }
}

impl Reply {
    /// Removes and returns the counters after a request that was built with
    /// [`Request::with_counters`]. Returns `None` if the request ran under earlier rules.
    pub fn take_counters(&mut self) -> Option<ConnectionCounters> {
        let counters = self.outcomes.last()?.counters()?;
        self.outcomes.pop();
        Some(counters)
    }
}
