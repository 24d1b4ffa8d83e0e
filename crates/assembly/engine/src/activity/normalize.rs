//! Removes the literals and comments from SQL, so that the text identifies a statement without
//! revealing its data.

use sqlrep_lexer::{Tokens, tokens};

/// Length after which a text is cut off.
pub(super) const BYTES_MAX: usize = 1000;

/// Number of tokens after which a text is cut off, even if its lists have been collapsed.
const TOKENS_MAX: usize = 20_000;

pub(super) const MORE: &str = "…";

/// The keywords that only a name can follow.
const BEFORE_NAME: [&str; 13] = [
    "AS",
    "COLUMN",
    "EXISTS",
    "FROM",
    "INDEX",
    "INTO",
    "JOIN",
    "REFERENCES",
    "SET",
    "TABLE",
    "TRIGGER",
    "UPDATE",
    "VIEW",
];

/// What a pair of parentheses contains.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Group {
    /// The right side of IN.
    List,
    /// The columns of an INSERT.
    Columns,
    Other,
}

#[derive(Default)]
struct Normalizer<'a> {
    out: String,
    /// The position in `out` of each open parenthesis.
    open: Vec<(usize, Group)>,
    /// The last two tokens, the newest first.
    before: [&'a str; 2],
    /// Whether the last token is part of a number or of a numbered parameter.
    in_number: bool,
    /// Whether the statement is a PRAGMA, whose value needs no quotes.
    in_pragma: bool,
}

/// Returns `sql` on one line, with `?` for each literal and `…` for repetitions. The result is
/// empty if `sql` has no statement.
pub(super) fn normalize(sql: &str) -> String {
    let mut normalizer = Normalizer::default();
    normalizer.out.reserve(sql.len().min(BYTES_MAX));
    let (mut rest, mut end, mut count) = (tokens(sql), sql.as_ptr(), 0);
    while let Some(token) = rest.next() {
        count += 1;
        let range = token.as_bytes().as_ptr_range();
        normalizer.push(token, range.start == end, &rest);
        end = range.end;
        if normalizer.out.len() > BYTES_MAX || count > TOKENS_MAX {
            let mut out = normalizer.out;
            out.truncate(out.floor_char_boundary(BYTES_MAX));
            return out + MORE;
        }
    }
    let mut out = normalizer.out;
    out.truncate(out.trim_end_matches([';', ' ']).len());
    out
}

fn is(token: &str, keyword: &str) -> bool {
    token.eq_ignore_ascii_case(keyword)
}

impl<'a> Normalizer<'a> {
    fn push(&mut self, token: &'a str, is_adjacent: bool, rest: &Tokens<'_>) {
        let first = token.as_bytes()[0];
        self.in_number &= is_adjacent && self.continues_number(token);
        if !self.in_number {
            if !is_adjacent && !self.out.is_empty() {
                self.out.push(' ');
            }
            match first {
                b'0'..=b'9' | b'?' => {
                    self.in_number = true;
                    self.push_value();
                }
                b'\'' => {
                    if is_adjacent && is(self.before[0], "x") {
                        self.out.pop();
                    }
                    self.push_value();
                }
                b'"' if !self.is_name(rest.clone()) => self.push_value(),
                b'(' => self.open_group(),
                b')' => self.close_group(),
                _ if self.is_pragma_value(token) => self.push_value(),
                _ => self.push_word(token),
            }
        }
        let last = self.before[0];
        self.in_pragma = match last {
            "" | ";" => is(token, "PRAGMA"),
            _ if is(token, "PRAGMA") => self.in_pragma || is(last, "EXPLAIN") || is(last, "PLAN"),
            _ => self.in_pragma,
        };
        self.before = [token, self.before[0]];
    }

    fn is_pragma_value(&self, token: &str) -> bool {
        self.in_pragma && ["=", "("].contains(&self.before[0]) && !["-", "+"].contains(&token)
    }

    /// The lexer splits a number such as `1.5e-3` at its punctuation.
    fn continues_number(&self, token: &str) -> bool {
        let last = self.before[0];
        match token.as_bytes()[0] {
            b'.' | b'0'..=b'9' => true,
            b'e' | b'E' => last == ".",
            b'+' | b'-' => last.ends_with(['e', 'E']) && !last.contains(['x', 'X']),
            _ => false,
        }
    }

    fn push_word(&mut self, token: &str) {
        let token = &token[..token.floor_char_boundary(BYTES_MAX + 4)];
        match token.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
            true => self.out.push_str(token),
            false => self.out.push_str(&token.replace(char::is_control, " ")),
        }
    }

    fn push_value(&mut self) {
        if let Some(&(start, Group::List)) = self.open.last()
            && ["", MORE].contains(&self.out[start + 1..].trim_matches([' ', ',', '-']))
        {
            self.out.truncate(start + 1);
            return self.out.push_str(MORE);
        }
        self.out.push('?');
    }

    fn open_group(&mut self) {
        let group = match self.before {
            [last, _] if is(last, "IN") => Group::List,
            [_, keyword] if is(keyword, "INTO") => Group::Columns,
            _ => Group::Other,
        };
        self.open.push((self.out.len(), group));
        self.out.push('(');
    }

    /// Collapses a row of VALUES that equals the row before it.
    fn close_group(&mut self) {
        self.out.push(')');
        let Some((start, _)) = self.open.pop() else {
            return;
        };
        let (before, row) = self.out.split_at(start);
        let Some(before) = before.trim_end().strip_suffix(',') else {
            return;
        };
        let before = before.trim_end();
        let before = before.strip_suffix(", …").unwrap_or(before);
        if before.ends_with(row) {
            self.out.truncate(before.len());
            self.out.push_str(", …");
        }
    }

    /// Returns whether a token in double quotes must be a name. SQLite reads it as a string if no
    /// column has that name, and rqlite's users write strings that way.
    fn is_name(&self, mut rest: Tokens<'_>) -> bool {
        let [last, earlier] = self.before;
        let follows_keyword = BEFORE_NAME.iter().any(|keyword| is(last, keyword));
        if last == "."
            || (follows_keyword && !is(earlier, "DISTINCT"))
            || matches!(self.open.last(), Some((_, Group::Columns)))
        {
            return true;
        }
        let is_comparison = |token: &str| ["=", "<", ">", "!"].contains(&token);
        let starts_operand = ["(", ","].contains(&last) || last.starts_with(char::is_alphabetic);
        match rest.next() {
            Some(".") => true,
            // Nobody compares two values.
            Some(next) if is_comparison(next) && starts_operand && !is(last, "LIKE") => {
                let other = rest.take(3).find(|token| !is_comparison(token));
                let is_value = |first: char| first.is_ascii_digit() || "?:@$'".contains(first);
                other.is_some_and(|other| other.starts_with(is_value))
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn literals_and_comments_are_removed_and_lists_are_collapsed() {
        for (sql, expected) in [
            (" -- hush\n;", ""),
            (
                "SELECT a1,\n 1.5e-3+2, 0xe-1, x'00', 'it''s' /* hush */ FROM t;",
                "SELECT a1, ?+?, ?-?, ?, ? FROM t",
            ),
            ("SELECT ?12, :name, $a, 1.e5", "SELECT ?, :name, $a, ?"),
            ("a IN (1, -2, 'c') OR b in (?)", "a IN (…) OR b in (…)"),
            ("a IN (SELECT 1, 2)", "a IN (SELECT ?, ?)"),
            ("VALUES (1, 'a'),(2, 'b'), (3, 'c')", "VALUES (?, ?), …"),
            (
                r#"INSERT INTO "t"("a") VALUES("hush")"#,
                r#"INSERT INTO "t"("a") VALUES(?)"#,
            ),
            (
                r#"SELECT "t"."a", "hush" FROM "t" WHERE "b" >= ? AND "hush" = c"#,
                r#"SELECT "t"."a", ? FROM "t" WHERE "b" >= ? AND ? = c"#,
            ),
            (r#"a IS DISTINCT FROM "hush""#, "a IS DISTINCT FROM ?"),
            (
                "EXPLAIN PRAGMA key=hush; explain query plan pragma key(hush)",
                "EXPLAIN PRAGMA key=?; explain query plan pragma key(?)",
            ),
            (
                "PRAGMA key=hush; pragma main.key([hush]); SELECT (a) = b",
                "PRAGMA key=?; pragma main.key(?); SELECT (a) = b",
            ),
            ("SELECT [a\n\u{1b}b], 'hush", "SELECT [a  b], ?"),
        ] {
            assert_eq!(normalize(sql), expected, "{sql}");
        }
    }

    #[test]
    fn result_is_bounded() {
        let list = format!("a IN ({}1)", "1,".repeat(2000));
        assert_eq!(normalize(&list), "a IN (…)");
        for long in ["é".repeat(5000), "a,".repeat(5000), "(".repeat(5000)] {
            let text = normalize(&long);
            assert!(
                text.len() <= BYTES_MAX + 3 && text.ends_with(MORE),
                "{text}"
            );
        }
    }

    proptest! {
        #[test]
        fn no_string_or_number_survives(
            parts in proptest::collection::vec("IN|\\(|\\)|,|\\.|…|x|e|-|=|'hush'| 777| ", 0..30),
        ) {
            let text = normalize(&parts.concat());
            prop_assert!(!text.contains("hush") && !text.contains('7'), "{text}");
        }
    }
}
