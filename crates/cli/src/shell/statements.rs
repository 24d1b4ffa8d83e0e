//! Where one SQL statement ends and the next begins, as SQLite's own shell decides it
//! (<https://sqlite.org/c3ref/complete.html>): at a `;` outside of strings, names, comments and trigger bodies. No statement begins with a `.`:
//! where one could, that is a command for the shell, to the end of its line. Comments and byte-order marks before either hide nothing.
//!
//! Text comes in pieces and each byte is looked at once.

use sqlrep_lexer::StatementSplitter;

/// What some editors begin a file with; SQLite takes it for white space.
const BYTE_ORDER_MARK: char = '\u{feff}';

/// A part of a text that is run by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// With its `;`.
    Statement(String),
    /// From its dot on.
    Command(String),
}

/// Splits text into statements and commands.
#[derive(Debug, Default)]
pub(crate) struct Statements {
    /// Text that no finished statement contains.
    text: String,
    /// How much of it has been looked at.
    seen: usize,
    ends: StatementSplitter,
}

impl Statements {
    pub(crate) fn push(&mut self, text: &str) {
        let text = match self.is_empty() {
            true => text.trim_start_matches(BYTE_ORDER_MARK),
            false => text,
        };
        self.text.push_str(text);
    }

    /// The next complete part. A command is complete with its line.
    pub(crate) fn pop(&mut self) -> Option<Part> {
        while let Some(&byte) = self.text.as_bytes().get(self.seen) {
            if byte == b'.' && self.ends.is_between() {
                let line = self.text[self.seen..].find('\n')?;
                // Nothing but comments stands before it.
                self.text.drain(..self.seen);
                self.seen = line;
                return Some(Part::Command(self.take()));
            }
            self.seen += 1;
            if self.ends.is_end(byte) {
                return Some(Part::Statement(self.take()));
            }
        }
        None
    }

    /// Whether nothing waits for its end but white space and comments.
    pub(crate) fn is_empty(&self) -> bool {
        self.ends.is_idle()
    }

    /// The rest, complete or not; none if there is no statement in it.
    pub(crate) fn rest(&mut self) -> Option<String> {
        let nothing = self.is_empty();
        self.seen = self.text.len();
        let rest = self.take();
        (!nothing).then_some(rest)
    }

    /// Forgets what waits.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    fn take(&mut self) -> String {
        let rest = self.text.split_off(self.seen);
        let statement = std::mem::replace(&mut self.text, rest);
        (self.seen, self.ends) = (0, StatementSplitter::default());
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
        assert_eq!(split(".a").0, [""; 0], "its line isn't over");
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
    fn strings_names_and_comments_hide_semicolons() {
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
    fn what_is_open_waits() {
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
    fn a_trigger_ends_behind_its_end() {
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
    fn comments_alone_are_no_statement() {
        assert_eq!(split("-- nothing\n  /* here */ "), (Vec::new(), None));
        assert_eq!(split("-- nothing"), (Vec::new(), None));
    }

    proptest! {
        #[test]
        fn pieces_split_as_the_whole_does(text in "([a-z;'\"`\\[\\]/*\n -]|create |trigger |; end|é){0,40}", at in 0usize..60) {
            let whole = split(&text);
            let at = text.floor_char_boundary(at);
            let mut statements = Statements::default();
            let mut parts = Vec::new();
            for piece in [&text[..at], &text[at..]] {
                statements.push(piece);
                parts.extend(std::iter::from_fn(|| pop(&mut statements)));
            }
            prop_assert_eq!(whole, (parts, statements.rest()));
        }

        #[test]
        fn no_text_panics_or_is_lost(text in any::<String>()) {
            let (all, rest) = split(&text);
            let kept: usize = all.iter().chain(&rest).map(String::len).sum();
            prop_assert!(kept <= text.len());
        }
    }
}
