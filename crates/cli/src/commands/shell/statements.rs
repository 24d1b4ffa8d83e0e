//! Splits the shell's input into SQL statements and dot commands.
//!
//! As in SQLite's shell (<https://sqlite.org/c3ref/complete.html>), a statement ends at a `;` that
//! is outside of strings, quoted names, comments and trigger bodies. A `.` at a position where a
//! statement could start begins a dot command, which extends to the end of the line. Comments and
//! byte-order marks may precede both.
//!
//! Input arrives in chunks, and each byte is scanned only once.

use sqlrep_lexer::StatementSplitter;

/// Some editors write this at the start of a file. SQLite treats it as white space.
const BYTE_ORDER_MARK: char = '\u{feff}';

/// A unit of input that is executed on its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// A SQL statement, including its `;`.
    Statement(String),
    /// A dot command, including its dot.
    Command(String),
}

/// Splits text into statements and commands.
#[derive(Debug, Default)]
pub(crate) struct Statements {
    /// Input that has not been returned as a part yet.
    text: String,
    /// Number of bytes of `text` that have been scanned.
    scanned: usize,
    splitter: StatementSplitter,
}

impl Statements {
    pub(crate) fn push(&mut self, text: &str) {
        let text = match self.is_empty() {
            true => text.trim_start_matches(BYTE_ORDER_MARK),
            false => text,
        };
        self.text.push_str(text);
    }

    /// Adds a line without its line ending, and returns the parts that it completes.
    pub(crate) fn push_line(&mut self, line: &str) -> Vec<Part> {
        let mut parts = Vec::new();
        // Taking a statement moves the pending input after it, so a long line is added in chunks.
        for chunk in line.split_inclusive(';').chain(["\n"]) {
            self.push(chunk);
            parts.extend(std::iter::from_fn(|| self.pop()));
        }
        parts
    }

    /// Returns the next complete part. A dot command is complete at the end of its line.
    pub(crate) fn pop(&mut self) -> Option<Part> {
        while let Some(&byte) = self.text.as_bytes().get(self.scanned) {
            if byte == b'.' && self.splitter.is_between() {
                let line = self.text[self.scanned..].find('\n')?;
                // Only comments and white space precede the command.
                self.text.drain(..self.scanned);
                self.scanned = line;
                return Some(Part::Command(self.take()));
            }
            self.scanned += 1;
            if self.splitter.is_end(byte) {
                return Some(Part::Statement(self.take()));
            }
        }
        None
    }

    /// Returns whether the scanned input contains only white space and comments.
    pub(crate) fn is_empty(&self) -> bool {
        self.splitter.is_idle()
    }

    /// Returns the remaining input, even if it is incomplete, or `None` if it contains no
    /// statement.
    pub(crate) fn rest(&mut self) -> Option<String> {
        let nothing = self.is_empty();
        self.scanned = self.text.len();
        let rest = self.take();
        (!nothing).then_some(rest)
    }

    /// Discards the pending input.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    fn take(&mut self) -> String {
        let rest = self.text.split_off(self.scanned);
        let statement = std::mem::replace(&mut self.text, rest);
        (self.scanned, self.splitter) = (0, StatementSplitter::default());
        statement.trim().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn pop(statements: &mut Statements) -> Option<String> {
        statements.pop().map(|part| match part {
            Part::Statement(text) => text,
            Part::Command(text) => format!("command {text}"),
        })
    }

    fn split(text: &str) -> (Vec<String>, Option<String>) {
        let mut statements = Statements::default();
        statements.push(text);
        let complete = std::iter::from_fn(|| pop(&mut statements)).collect();
        (complete, statements.rest())
    }

    #[test]
    fn a_dot_begins_a_command_where_a_statement_could_begin() {
        let (all, rest) =
            split("\u{feff}.a b\n/* c\n */ .d\n-- e\nSELECT 1; .f ;\nSELECT t\n.x; SELECT 2\n.5");
        let expected = [
            "command .a b",
            "command .d",
            "-- e\nSELECT 1;",
            "command .f ;",
            "SELECT t\n.x;",
        ];
        assert_eq!(all, expected);
        assert_eq!(rest.as_deref(), Some("SELECT 2\n.5"));
        assert_eq!(split(".a").0, [""; 0], "the line is incomplete");
    }

    fn complete(text: &str) -> usize {
        let (all, rest) = split(text);
        assert_eq!(rest, None, "{text}");
        all.len()
    }

    #[test]
    fn semicolons_end_statements() {
        let (all, rest) = split("SELECT 1; SELECT 2 ;\n SELECT 3");
        assert_eq!(all, ["SELECT 1;", "SELECT 2 ;"]);
        assert_eq!(rest.as_deref(), Some("SELECT 3"));
        assert_eq!(complete(" ; "), 1);
    }

    #[test]
    fn semicolons_in_strings_names_and_comments_are_ignored() {
        for text in [
            "SELECT 'a;b';",
            "SELECT 'it''s; x';",
            "SELECT \"a;\", `b;`, [c;];",
            "SELECT 1 -- no; end\n;",
            "SELECT 1 /* no; end */;",
            "SELECT 1 /*; **/;",
            "SELECT 4-3, 4/2;",
            "SELECT '--'; ",
            "SELECT 1; -- trailing",
            "SELECT 1; /* trailing */ ",
            "select 'grüße;';",
        ] {
            assert_eq!(complete(text), 1, "{text}");
        }
    }

    #[test]
    fn an_unterminated_statement_stays_pending() {
        for text in [
            "SELECT 'a;",
            "SELECT \"a;",
            "SELECT [a;",
            "SELECT 1 /* ;",
            "SELECT 1 -- ;",
            "/* ;",
            "'",
            "x",
        ] {
            let (all, rest) = split(text);
            assert!(all.is_empty(), "{text}");
            assert_eq!(rest.as_deref(), Some(text));
        }
    }

    #[test]
    fn a_trigger_ends_after_its_end_keyword() {
        for begin in [
            "CREATE TRIGGER",
            "create temp trigger",
            "CREATE TEMPORARY TRIGGER",
            "EXPLAIN CREATE TRIGGER",
            "EXPLAIN QUERY PLAN CREATE TRIGGER",
            "CREATE /* c */ TRIGGER",
        ] {
            let text =
                format!("{begin} g AFTER INSERT ON t BEGIN SELECT 1; UPDATE t SET x = 1; END;");
            assert_eq!(complete(&text), 1, "{text}");
            let (all, rest) = split(&text[..text.len() - 5]);
            assert!(all.is_empty() && rest.is_some(), "{text}");
        }
        assert_eq!(complete("CREATE TABLE trigger_log (x); END;"), 2);
        let case = "CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT CASE WHEN 1 THEN 2 END; END;";
        assert_eq!(complete(case), 1);
    }

    #[test]
    fn comments_alone_are_not_a_statement() {
        assert_eq!(split("-- nothing\n  /* here */ "), (Vec::new(), None));
        assert_eq!(split("-- nothing"), (Vec::new(), None));
    }

    proptest! {
        #[test]
        fn chunk_boundaries_do_not_affect_the_result(text in "([a-z;'\"`\\[\\]/*\n -]|create |trigger |; end|é){0,40}", at in 0usize..60) {
            let whole = split(&text);
            let at = text.floor_char_boundary(at);
            let mut statements = Statements::default();
            let mut parts = Vec::new();
            for chunk in [&text[..at], &text[at..]] {
                statements.push(chunk);
                parts.extend(std::iter::from_fn(|| pop(&mut statements)));
            }
            prop_assert_eq!(whole, (parts, statements.rest()));
        }

        #[test]
        fn splitting_never_panics_or_adds_text(text in any::<String>()) {
            let (all, rest) = split(&text);
            let kept: usize = all.iter().chain(&rest).map(String::len).sum();
            prop_assert!(kept <= text.len());
        }
    }
}
