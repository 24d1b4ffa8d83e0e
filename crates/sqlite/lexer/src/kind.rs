//! Classification of a statement by its leading keyword.

use crate::{Tokens, tokens};

/// The kind of a statement, according to its first keyword.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StatementKind {
    /// No statement: only whitespace, comments and semicolons.
    Empty,
    /// `BEGIN`.
    Begin,
    /// `COMMIT` or `END`.
    Commit,
    /// `ROLLBACK`, with or without `TO`.
    Rollback,
    /// `SAVEPOINT`.
    Savepoint,
    /// `RELEASE`.
    Release,
    /// `PRAGMA`. [`Pragma::parse`] reads the rest of the statement.
    Pragma,
    /// `EXPLAIN`.
    Explain,
    /// `VACUUM`.
    Vacuum,
    /// `CREATE`.
    Create,
    /// `WITH`. [`StatementKind::after_with`] finds the main statement.
    With,
    /// `SELECT`.
    Select,
    /// `VALUES`.
    Values,
    /// `INSERT` or `REPLACE`.
    Insert,
    /// `UPDATE`.
    Update,
    /// `DELETE`.
    Delete,
    /// Any other statement, or invalid SQL.
    Other,
}

/// Returns the kind of the first statement in `sql`, and the tokens after its first keyword.
/// Leading empty statements are skipped.
#[inline]
#[must_use]
pub fn classify(sql: &str) -> (StatementKind, Tokens<'_>) {
    let mut tokens = tokens(sql);
    let first = tokens.find(|token| *token != ";");
    let kind = first.map_or(StatementKind::Empty, StatementKind::from_keyword);
    (kind, tokens)
}

impl StatementKind {
    /// Returns the kind of the first statement in `sql`. Leading empty statements are skipped.
    #[inline]
    #[must_use]
    pub fn of(sql: &str) -> Self {
        classify(sql).0
    }

    /// Returns the kind of the main statement of a `WITH` statement, given the tokens after `WITH`.
    /// The common table expressions are in parentheses and are skipped.
    pub fn after_with<'a>(tokens: impl Iterator<Item = &'a str>) -> Self {
        let mut depth = 0_usize;
        for token in tokens {
            match token {
                "(" => depth += 1,
                ")" => depth = depth.saturating_sub(1),
                word if depth == 0 => {
                    let kind = Self::from_keyword(word);
                    if kind.changes_rows() || matches!(kind, Self::Select | Self::Values) {
                        return kind;
                    }
                }
                _ => {}
            }
        }
        Self::Other
    }

    /// Whether the statement starts with `INSERT`, `REPLACE`, `UPDATE` or `DELETE`.
    #[inline]
    #[must_use]
    pub const fn changes_rows(self) -> bool {
        matches!(self, Self::Insert | Self::Update | Self::Delete)
    }

    #[inline]
    fn from_keyword(word: &str) -> Self {
        let is = |keyword: &str| word.eq_ignore_ascii_case(keyword);
        // This runs for every statement. Matching the first letter saves most of the comparisons.
        match word.bytes().next().unwrap_or_default().to_ascii_uppercase() {
            b'B' if is("BEGIN") => Self::Begin,
            b'C' if is("COMMIT") => Self::Commit,
            b'C' if is("CREATE") => Self::Create,
            b'D' if is("DELETE") => Self::Delete,
            b'E' if is("END") => Self::Commit,
            b'E' if is("EXPLAIN") => Self::Explain,
            b'I' if is("INSERT") => Self::Insert,
            b'P' if is("PRAGMA") => Self::Pragma,
            b'R' if is("REPLACE") => Self::Insert,
            b'R' if is("RELEASE") => Self::Release,
            b'R' if is("ROLLBACK") => Self::Rollback,
            b'S' if is("SELECT") => Self::Select,
            b'S' if is("SAVEPOINT") => Self::Savepoint,
            b'U' if is("UPDATE") => Self::Update,
            b'V' if is("VALUES") => Self::Values,
            b'V' if is("VACUUM") => Self::Vacuum,
            b'W' if is("WITH") => Self::With,
            _ => Self::Other,
        }
    }
}

/// The name and the argument of a `PRAGMA` statement. Tokens keep their quotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pragma<'a> {
    /// The name without the schema prefix. Empty if the statement has no name.
    pub name: &'a str,
    /// The first token after `=` or `(`, or an empty string if the text ends there. For a signed
    /// number, this token is the sign. `None` if the pragma has no argument.
    pub value: Option<&'a str>,
    /// Whether the argument follows `=` rather than `(`.
    pub is_assignment: bool,
}

impl<'a> Pragma<'a> {
    /// Reads the tokens after the keyword `PRAGMA`, up to the first token of the argument.
    pub fn parse(tokens: &mut impl Iterator<Item = &'a str>) -> Self {
        let mut name = tokens.next().unwrap_or_default();
        let mut operator = tokens.next();
        if operator == Some(".") {
            name = tokens.next().unwrap_or_default();
            operator = tokens.next();
        }
        let has_value = matches!(operator, Some("=" | "("));
        Self {
            name,
            value: has_value.then(|| tokens.next().unwrap_or_default()),
            is_assignment: operator == Some("="),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_empty_statements_before_the_keyword_are_skipped() {
        for (sql, kind) in [
            ("VACUUM", StatementKind::Vacuum),
            (" ;-- x\n\u{feff}/* y */VACUUM main", StatementKind::Vacuum),
            ("VACUUM/**/;", StatementKind::Vacuum),
            ("", StatementKind::Empty),
            ("-- VACUUM", StatementKind::Empty),
            ("/* VACUUM", StatementKind::Empty),
            ("DROP TABLE IF EXISTS vacuum", StatementKind::Other),
            ("vacuü", StatementKind::Other),
            ("end", StatementKind::Commit),
            ("Replace INTO t", StatementKind::Insert),
        ] {
            assert_eq!(StatementKind::of(sql), kind, "{sql}");
        }
    }

    #[test]
    fn common_table_expressions_are_skipped() {
        for (sql, expected) in [
            ("WITH a AS (DELETE) SELECT 'INSERT'", StatementKind::Select),
            ("WITH a(b) AS (SELECT 1) UPDATE t", StatementKind::Update),
            ("WITH a AS (SELECT 1)", StatementKind::Other),
        ] {
            let (kind, rest) = classify(sql);
            assert_eq!(kind, StatementKind::With);
            assert_eq!(StatementKind::after_with(rest), expected, "{sql}");
        }
    }

    #[test]
    fn pragma_name_and_argument_are_parsed() {
        for (sql, expected) in [
            ("PRAGMA", ("", None, false)),
            ("PRAGMA main . a = 'b'", ("a", Some("'b'"), true)),
            ("PRAGMA a(-5)", ("a", Some("-"), false)),
            ("PRAGMA a=", ("a", Some(""), true)),
        ] {
            let pragma = Pragma::parse(&mut classify(sql).1);
            assert_eq!((pragma.name, pragma.value, pragma.is_assignment), expected);
        }
    }
}
