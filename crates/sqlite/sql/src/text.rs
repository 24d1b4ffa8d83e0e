//! Properties of an SQL text that can be determined without compiling it. The checks are
//! conservative, because most properties depend on the schema.

use sqlrep_lexer::{StatementKind, classify, unquote};

/// Whether `sql` is certainly a single `SELECT` statement.
pub(crate) fn is_one_select(sql: &str) -> bool {
    is_single_statement(sql, |kind| kind == StatementKind::Select)
}

/// Whether `sql` is certainly a single `INSERT`, `REPLACE`, `UPDATE` or `DELETE` statement. The
/// result affects how log entries are applied ([`Rules::V4`](crate::Rules::V4)) and must not
/// change.
pub(crate) fn is_one_change(sql: &str) -> bool {
    is_single_statement(sql, StatementKind::changes_rows)
}

fn is_single_statement(sql: &str, accept: impl Fn(StatementKind) -> bool) -> bool {
    let sql = sql.trim_ascii_end().trim_end_matches(';');
    accept(StatementKind::of(sql)) && !sql.contains(';')
}

/// Whether the first statement of `sql` creates a TEMP table, index, view or trigger.
#[must_use]
pub fn makes_temporary(sql: &str) -> bool {
    let (kind, rest) = classify(sql);
    let mut words = rest.filter(|token| *token != ";");
    let is = |word: &str, known: &str| word.eq_ignore_ascii_case(known);
    if kind != StatementKind::Create {
        return false;
    }
    let mut before = words.next().unwrap_or_default();
    if is(before, "TEMP") || is(before, "TEMPORARY") {
        return true;
    }
    // The `.` after the schema name is within the next six tokens, as in
    // `UNIQUE INDEX IF NOT EXISTS temp.`.
    for word in words.take(6) {
        match word {
            "." => return is(&unquote(before), "temp"),
            "(" => return false,
            word if is(word, "AS") || is(word, "ON") => return false,
            _ => {}
        }
        before = word;
    }
    false
}

/// Whether `sql` is read-only regardless of the schema. Returns false if `sql` may contain several
/// statements.
pub(crate) fn only_reads(sql: &str) -> bool {
    let reads = matches!(
        StatementKind::of(sql),
        StatementKind::Select | StatementKind::Values | StatementKind::Explain
    );
    let end = |letter: char| letter == ';' || letter.is_ascii_whitespace();
    reads && !sql.trim_matches(end).contains(';')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_objects_are_detected_by_keyword_or_schema() {
        for sql in [
            "create temp table t (a)",
            "; CREATE TEMPORARY VIEW v AS SELECT 1",
            "CREATE TABLE temp.t (a)",
            "CREATE UNIQUE INDEX IF NOT EXISTS \"Temp\".i ON t (a)",
        ] {
            assert!(makes_temporary(sql), "{sql}");
        }
        for sql in [
            "CREATE TABLE temp (a)",
            "CREATE TABLE main.t AS SELECT * FROM temp.t",
            "CREATE VIEW v AS SELECT temp.a FROM temp",
            "INSERT INTO temp.t VALUES (1)",
            "",
        ] {
            assert!(!makes_temporary(sql), "{sql}");
        }
    }

    #[test]
    fn text_that_may_have_a_second_statement_is_not_read_only() {
        for sql in ["select 1", ";values (1) ; ", "-- x\nEXPLAIN DELETE FROM t"] {
            assert!(only_reads(sql), "{sql}");
        }
        for sql in [
            "SELECT 1; DELETE FROM t",
            "WITH a AS (SELECT 1) DELETE FROM t",
            "INSERT",
            "",
        ] {
            assert!(!only_reads(sql), "{sql}");
        }
    }
}
