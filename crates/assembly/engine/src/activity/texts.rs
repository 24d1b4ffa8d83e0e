//! The normalized statements of a request, and how its reply is attributed to them.

use super::normalize::{BYTES_MAX, MORE};
use super::recent::normalized;
use sqlrep_service::monitor::StatementTotals;
use sqlrep_sql::{Outcome, Reply, Request};
use std::sync::Arc;
use std::time::Duration;

/// `SQLITE_ERROR`, which is the code of a statement that doesn't compile.
const NOT_COMPILED: i32 = 1;

/// The statements of a request that have an outcome, each with its number of repetitions.
#[derive(Clone, Debug, Default)]
pub struct Texts(Vec<(Arc<str>, usize)>);

fn starts_with(text: &str, keyword: &str) -> bool {
    (text.get(..keyword.len())).is_some_and(|start| start.eq_ignore_ascii_case(keyword))
}

/// Whether the text is one of the settings with which a connection precedes each statement.
fn is_setting(text: &str) -> bool {
    starts_with(text, "PRAGMA foreign_keys=") || starts_with(text, "PRAGMA busy_timeout=")
}

/// Other statements repeat the number of rows that an earlier statement has changed.
fn may_change_rows(text: &str) -> bool {
    let keywords = ["INSERT", "UPDATE", "DELETE", "REPLACE", "WITH"];
    keywords.iter().any(|keyword| starts_with(text, keyword))
}

impl Texts {
    pub fn of(request: &Request) -> Self {
        let mut texts = Vec::<(Arc<str>, usize)>::with_capacity(1);
        for same in request.statements.chunk_by(|a, b| a.sql == b.sql) {
            let text = normalized(&same[0].sql);
            match texts.last_mut() {
                _ if text.is_empty() => {}
                Some((last, count)) if *last == text => *count += same.len(),
                _ => texts.push((text, same.len())),
            }
        }
        Self(texts)
    }

    pub(super) fn fixed(text: &str) -> Self {
        Self(vec![(text.into(), 1)])
    }

    /// Returns the statements as one text, because it isn't known which of them is running.
    pub fn summary(&self) -> String {
        let mut summary = String::new();
        for (text, count) in self.0.iter().filter(|(text, _)| !is_setting(text)) {
            if summary.len() > BYTES_MAX {
                return summary + "; " + MORE;
            }
            if !summary.is_empty() {
                summary.push_str("; ");
            }
            summary.push_str(text);
            if *count > 1 {
                summary = format!("{summary} /* {count} times */");
            }
        }
        summary
    }

    /// Calls `record` for each statement that was executed. A failure reports no time, so the first
    /// one is charged with what remains of `elapsed`. A request without a reply counts as a failure
    /// of its first statement.
    pub(super) fn attribute<'a>(
        &'a self,
        reply: Option<&Reply>,
        elapsed: Duration,
        mut record: impl FnMut(&'a str, &StatementTotals),
    ) {
        let failure = |took| StatementTotals {
            calls: 1,
            errors: 1,
            rows: 0,
            total: took,
            max: took,
            database: None,
        };
        // A canceled query has a single outcome, whatever precedes its statement.
        let reply = reply.filter(|reply| reply.outcomes.len() > 1 || !reply.is_interrupted());
        let Some(reply) = reply else {
            if let Some((text, _)) = self.0.iter().find(|(text, _)| !is_setting(text)) {
                record(text, &failure(elapsed));
            }
            return;
        };
        let mut rest = elapsed.saturating_sub(reply.outcomes.iter().map(took).sum());
        let mut outcomes = reply.outcomes.iter();
        for (text, count) in &self.0 {
            let mut totals = StatementTotals::default();
            for outcome in outcomes.by_ref().take(*count) {
                let rows = match outcome {
                    // A misplaced quote turns the contents of a string into words.
                    Outcome::Failed(error) if error.code == NOT_COMPILED => continue,
                    Outcome::Failed(_) => {
                        totals.add(&failure(std::mem::take(&mut rest)));
                        continue;
                    }
                    Outcome::Rows(rows) => rows.values.len() as u64,
                    Outcome::Written(written) if may_change_rows(text) => written.rows_affected,
                    Outcome::Written(_) => 0,
                };
                totals.add(&StatementTotals {
                    errors: 0,
                    rows,
                    ..failure(took(outcome))
                });
            }
            if totals.calls > 0 && !is_setting(text) {
                record(text, &totals);
            }
        }
    }
}

fn took(outcome: &Outcome) -> Duration {
    match outcome {
        Outcome::Rows(rows) => rows.took,
        Outcome::Written(written) => written.took,
        Outcome::Failed(_) => Duration::ZERO,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_has_every_statement_up_to_a_limit() {
        let summary = |all: Vec<String>| {
            let mut request = Request::execute("PRAGMA foreign_keys=ON");
            let statements = all.into_iter().map(Request::execute);
            (request.statements).extend(statements.flat_map(|one| one.statements));
            Texts::of(&request).summary()
        };
        let three = ["SELECT 1", "SELECT 2", "DELETE FROM t"].map(str::to_owned);
        let expected = "SELECT ? /* 2 times */; DELETE FROM t";
        assert_eq!(summary(three.into()), expected);
        let long = summary((0..999).map(|at| format!("SELECT c{at}")).collect());
        assert!(long.len() < 1100 && long.ends_with("; …"), "{long}");
    }
}
