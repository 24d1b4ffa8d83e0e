//! One statement of a migration's request, which may be a check that fails on purpose.

/// Outside a trigger, only a failing function can make a statement fail on purpose.
const FAIL: &str = "abs(-9223372036854775807 - min(count(*), 1))";
pub(super) const FAILURE: &str = "integer overflow";

pub(super) struct Step {
    pub(super) sql: String,
    /// The line of the script, unless the statement was added.
    line: Option<u64>,
    /// What it means if the statement fails on purpose.
    check: Option<&'static str>,
    /// Whether the statement is needed only if this command turns foreign keys off.
    pub(super) guards_override: bool,
}

impl Step {
    pub(super) const fn plain(sql: String, line: Option<u64>) -> Self {
        Self {
            sql,
            line,
            check: None,
            guards_override: false,
        }
    }

    /// Returns a statement that isn't part of the script.
    pub(super) fn added(sql: impl Into<String>) -> Self {
        Self::plain(sql.into(), None)
    }

    /// Returns a statement that fails if there are any `rows`.
    pub(super) fn check(rows: &str, line: Option<u64>, meaning: &'static str) -> Self {
        Self {
            sql: format!("SELECT {FAIL} FROM {rows}"),
            line,
            check: Some(meaning),
            guards_override: false,
        }
    }

    pub(super) fn guarding_override(self) -> Self {
        Self {
            guards_override: true,
            ..self
        }
    }

    pub(super) fn explain(&self, error: &str) -> String {
        let why = self.check.filter(|_| error == FAILURE).unwrap_or(error);
        self.line
            .map_or(why.to_owned(), |line| format!("line {line}: {why}"))
    }
}

/// Quotes a string for SQL.
pub(super) fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
