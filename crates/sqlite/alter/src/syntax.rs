//! Parses the statement, and edits the text of a `CREATE TABLE` statement.

use crate::rejection;
use rusqlite::Result;
use sqlrep_lexer::{Tokens, quote, tokens, unquote};
use std::ops::Range;

/// An `ALTER TABLE … ALTER COLUMN … TO …` statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlterColumn {
    pub(crate) schema: Option<String>,
    pub(crate) table: String,
    pub(crate) column: String,
    /// The text after `TO`, without surrounding comments.
    pub(crate) definition: String,
    is_explain: bool,
}

impl AlterColumn {
    /// Parses the first statement of `sql`, and returns it with the text that follows it. Returns
    /// `None` for any other statement. SQLite checks the column definition later.
    #[must_use]
    pub fn parse(sql: &str) -> Option<(Self, &str)> {
        let mut rest = tokens(sql);
        while skip(&mut rest, &[";"]) {}
        let is_explain =
            skip(&mut rest, &["EXPLAIN", "QUERY", "PLAN"]) || skip(&mut rest, &["EXPLAIN"]);
        skip(&mut rest, &["ALTER", "TABLE"]).then_some(())?;
        let first = unquote(rest.next()?);
        let (schema, table) = match skip(&mut rest, &["."]) {
            true => (Some(first), unquote(rest.next()?)),
            false => (None, first),
        };
        skip(&mut rest, &["ALTER", "COLUMN"]).then_some(())?;
        let column = unquote(rest.next()?);
        skip(&mut rest, &["TO"]).then_some(())?;
        let mut definition = span(sql, rest.next().filter(|token| *token != ";")?);
        let mut after = "";
        for token in rest {
            if token == ";" {
                after = &sql[span(sql, token).end..];
                break;
            }
            definition.end = span(sql, token).end;
        }
        let statement = Self {
            schema,
            table,
            column,
            definition: sql[definition].to_owned(),
            is_explain,
        };
        Some((statement, after))
    }

    /// Whether the statement begins with EXPLAIN, in which case it must not be applied.
    #[must_use]
    pub const fn is_explain(&self) -> bool {
        self.is_explain
    }

    /// Checks that the definition is for the same column, and that it can't extend beyond that
    /// column once it is part of the table's text.
    pub(crate) fn check_definition(&self) -> Result<()> {
        let mut depth = 0_usize;
        for token in tokens(&self.definition) {
            match (token, depth) {
                ("," | ")", 0) => {
                    return Err(rejection(format!("near \"{token}\": syntax error")));
                }
                ("(", _) => depth += 1,
                (")", _) => depth -= 1,
                _ => {}
            }
        }
        // An unterminated quote would swallow whatever follows the definition.
        let terminated = format!("{} ;", self.definition);
        if depth > 0 || tokens(&terminated).last() != Some(";") {
            return Err(rejection("incomplete input".to_owned()));
        }
        let name = tokens(&self.definition).next().map(unquote);
        match name.is_some_and(|name| name.eq_ignore_ascii_case(&self.column)) {
            true => Ok(()),
            false => Err(rejection(format!(
                "ALTER COLUMN can't rename the column {}; use RENAME COLUMN",
                self.column
            ))),
        }
    }

    /// Whether the definition may contain a NOT NULL or CHECK constraint.
    pub(crate) fn restricts_values(&self) -> bool {
        let is = |token: &str, word| token.eq_ignore_ascii_case(word);
        tokens(&self.definition).any(|token| is(token, "NOT") || is(token, "CHECK"))
    }
}

/// Consumes `words` if they are the next tokens.
fn skip(rest: &mut Tokens<'_>, words: &[&str]) -> bool {
    let mut ahead = rest.clone();
    let is_next = |word: &&str| ahead.next().is_some_and(|t| t.eq_ignore_ascii_case(word));
    let found = words.iter().all(is_next);
    if found {
        *rest = ahead;
    }
    found
}

/// Returns the position of `token`, which is a slice of `sql`.
fn span(sql: &str, token: &str) -> Range<usize> {
    let start = token.as_ptr().addr() - sql.as_ptr().addr();
    start..start + token.len()
}

/// Returns the `CREATE TABLE` text with `definition` in place of the column at `position`.
pub(crate) fn replace_column(create: &str, position: usize, definition: &str) -> Option<String> {
    let mut found: Option<Range<usize>> = None;
    let (mut depth, mut current) = (0_usize, 0);
    for token in tokens(create).skip_while(|token| *token != "(").skip(1) {
        match (token, depth) {
            (")", 0) => break,
            (",", 0) => {
                current += 1;
                continue;
            }
            ("(", _) => depth += 1,
            (")", _) => depth -= 1,
            _ => {}
        }
        if current == position {
            let token = span(create, token);
            found = Some(found.map_or(token.start, |found| found.start)..token.end);
        }
    }
    let found = found?;
    let (before, after) = (&create[..found.start], &create[found.end..]);
    Some(format!("{before}{definition}{after}"))
}

/// Returns the part of a `CREATE TABLE` text that follows the name, for a table named `to` instead
/// of `from`. A CHECK constraint may qualify its columns with the table's name.
pub(crate) fn body_for(create: &str, from: &str, to: &str) -> String {
    let all: Vec<&str> = tokens(create).skip_while(|token| *token != "(").collect();
    let mut copied = all.first().map_or(0, |token| span(create, token).start);
    let mut body = String::new();
    for (token, next) in all.iter().zip(all.iter().skip(1)) {
        if *next == "." && unquote(token).eq_ignore_ascii_case(from) {
            let name = span(create, token);
            body.push_str(&create[copied..name.start]);
            body.push_str(&quote(to));
            copied = name.end;
        }
    }
    body + &create[copied..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statement_ends_at_the_first_semicolon_outside_quotes_and_comments() {
        let sql =
            "; alter table Main.[t;] /* ; */ ALTER column `a``` to \"a`\" DEFAULT ';' --;\n;x";
        let (statement, rest) = AlterColumn::parse(sql).unwrap();
        let expected = AlterColumn {
            schema: Some("Main".to_owned()),
            table: "t;".to_owned(),
            column: "a`".to_owned(),
            definition: "\"a`\" DEFAULT ';'".to_owned(),
            is_explain: false,
        };
        assert_eq!((statement, rest), (expected, "x"));
        let explained = AlterColumn::parse("EXPLAIN QUERY PLAN ALTER TABLE t ALTER COLUMN a TO a");
        assert!(explained.is_some_and(|(one, rest)| one.is_explain() && rest.is_empty()));
    }

    #[test]
    fn other_statements_are_left_to_sqlite() {
        for sql in [
            "",
            "ALTER TABLE t ALTER COLUMN a SET NOT NULL",
            "ALTER TABLE t RENAME COLUMN a TO b",
            "ALTER TABLE t ALTER COLUMN a TO",
            "ALTER TABLE t ALTER COLUMN a TO; a",
            "SELECT; ALTER TABLE t ALTER COLUMN a TO a",
        ] {
            assert_eq!(AlterColumn::parse(sql), None, "{sql}");
        }
    }

    #[test]
    fn only_the_column_is_replaced() {
        let create = "CREATE TABLE \"(,\" (a CHECK (a IN (1, 2)), -- a, b\n b INT /* ) */) STRICT";
        assert_eq!(
            replace_column(create, 0, "a").unwrap(),
            "CREATE TABLE \"(,\" (a, -- a, b\n b INT /* ) */) STRICT"
        );
        assert_eq!(
            replace_column(create, 1, "b TEXT").unwrap(),
            create.replace("b INT", "b TEXT")
        );
        assert_eq!(replace_column(create, 2, "c"), None);
    }
}
