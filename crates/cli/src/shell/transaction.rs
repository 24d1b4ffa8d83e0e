//! Recognizes BEGIN, COMMIT and ROLLBACK, which the shell translates to calls of the session API.
//!
//! Only the first tokens of a statement are examined.

use sqlrep_lexer::tokens;

/// A statement that begins or ends the shell's transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Control {
    /// Begins a transaction of this kind, as the API names it.
    Begin(&'static str),
    Commit,
    Rollback,
}

impl Control {
    /// Classifies a statement. Returns `None` if it doesn't begin or end the transaction, which
    /// includes `ROLLBACK TO` a savepoint.
    pub(super) fn of(statement: &str) -> Option<Self> {
        let words = tokens(statement).take_while(|token| *token != ";").take(4);
        let words: Vec<String> = words.map(str::to_ascii_uppercase).collect();
        let mut words: Vec<&str> = words.iter().map(String::as_str).collect();
        if words.last() == Some(&"TRANSACTION") && words.len() > 1 {
            words.pop();
        }
        match words[..] {
            ["BEGIN"] | ["BEGIN", "DEFERRED"] => Some(Self::Begin("deferred")),
            // The two are equivalent, because there is only one writer at a time.
            ["BEGIN", "IMMEDIATE" | "EXCLUSIVE"] => Some(Self::Begin("immediate")),
            ["BEGIN", "READ"] => Some(Self::Begin("read")),
            ["COMMIT" | "END"] => Some(Self::Commit),
            ["ROLLBACK"] => Some(Self::Rollback),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn transaction_control_statements_are_recognized() {
        for (text, control) in [
            ("BEGIN;", Some(Control::Begin("deferred"))),
            ("begin transaction ;", Some(Control::Begin("deferred"))),
            ("Begin Deferred", Some(Control::Begin("deferred"))),
            (
                "BEGIN\nIMMEDIATE TRANSACTION;",
                Some(Control::Begin("immediate")),
            ),
            ("BEGIN EXCLUSIVE", Some(Control::Begin("immediate"))),
            ("BEGIN READ", Some(Control::Begin("read"))),
            (
                "-- a transfer\nBEGIN /* at once */ IMMEDIATE;",
                Some(Control::Begin("immediate")),
            ),
            ("\u{feff}/* done */COMMIT--;", Some(Control::Commit)),
            ("/* ROLLBACK */ SELECT 1;", None),
            ("COMMIT", Some(Control::Commit)),
            ("end transaction;", Some(Control::Commit)),
            ("ROLLBACK;", Some(Control::Rollback)),
            ("ROLLBACK TO a;", None),
            ("ROLLBACK TRANSACTION TO a;", None),
            ("TRANSACTION", None),
            ("BEGIN CONCURRENT", None),
            ("SELECT 'BEGIN'", None),
            ("", None),
        ] {
            assert_eq!(Control::of(text), control, "{text}");
        }
    }

    proptest! {
        #[test]
        fn parsing_never_panics(text in "(BEGIN|END|ROLLBACK)?\\PC{0,20}") {
            Control::of(&text);
        }
    }
}
