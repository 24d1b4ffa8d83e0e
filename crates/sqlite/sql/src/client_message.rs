//! Rewords frozen error messages before they are shown to a client.
//!
//! The message of every [`SqlError`] that a write can return is replicated state, for two reasons:
//!
//! - Idempotency records store replies, and their length determines when records are evicted.
//! - The [`Digest`](crate::Digest) of a session hashes the messages that the session saw.
//!
//! If two releases worded such a message differently, the nodes of a mixed cluster could disagree
//! on whether to execute a request, and so could a node that replays an old log. The stored
//! messages are therefore frozen. This module improves their wording at the protocol boundary,
//! where it cannot affect replication.

use crate::SqlError;
use rusqlite::ffi;
use sqlrep_lexer::shorten_message;
use std::borrow::Cow;

/// Fragments of the messages with code `SQLITE_AUTH`, and their replacements.
const AUTHORIZATION: &[(&str, &str)] = &[
    (
        "with BEGIN before and COMMIT behind them",
        "enclose them in BEGIN and COMMIT",
    ),
    (
        crate::outline::NO_FOLLOWING_STATEMENT,
        "a foreign key pragma applies only to the rest of its request or session, and no \
         statement follows it: send it together with the statements that depend on it. The default \
         for all requests is a setting of the whole cluster",
    ),
    (
        "aren't allowed; these are:",
        "aren't allowed; the allowed modules are:",
    ),
    ("can't be set so:", "can't be set to this value:"),
    ("SQLite has none of this name", "SQLite has no such pragma"),
    (
        "the format of the file is fixed when the database is made",
        "the file format is fixed when the database is created",
    ),
    (
        "memory and files are the server's business",
        "the server manages memory and files",
    ),
    (
        "SQLite keeps it for old programs only",
        "the pragma is deprecated in SQLite",
    ),
    (
        "it would break what protects the database",
        "it would disable a safeguard of the database",
    ),
    (
        "the log and other nodes keep what was deleted for a while",
        "the log and the other nodes retain deleted data for some time",
    ),
];

/// Returns the fragments to replace in messages with this extended result code. Matching the code
/// keeps the text of `RAISE` and of application-defined functions unchanged.
fn replacements(code: i32) -> &'static [(&'static str, &'static str)] {
    match code {
        ffi::SQLITE_AUTH => AUTHORIZATION,
        ffi::SQLITE_CONSTRAINT_ROWID => &[(
            "behind it SQLite would choose rowids",
            "SQLite would then choose later rowids",
        )],
        ffi::SQLITE_BUSY_SNAPSHOT => &[(
            crate::reply::CONFLICT,
            "the transaction conflicts with a concurrent write and was rolled back",
        )],
        ffi::SQLITE_INTERNAL => &[(
            crate::reply::INTERNAL_ERROR,
            "internal server error; the statement had no effect. The server log has the details; \
             please report this error",
        )],
        ffi::SQLITE_FULL => &[(
            "(transaction_pages_max); split it into smaller ones",
            "(transaction_pages_max); split it into smaller ones, or raise the limit with `sqlrep \
             settings transaction_pages_max=PAGES`, as a large index or migration may require",
        )],
        _ => &[],
    }
}

/// Applies the replacements for `code` to `message`.
pub(crate) fn reword(code: i32, message: &str) -> Cow<'_, str> {
    let mut message = Cow::Borrowed(message);
    for (frozen, replacement) in replacements(code) {
        if message.contains(frozen) {
            message = message.replace(frozen, replacement).into();
        }
    }
    message
}

impl SqlError {
    /// Returns the message to show to a client.
    ///
    /// [`message`](Self::message) is replicated state, so its wording can never change. This method
    /// rewords some of the server's own messages, and omits most of a huge value. Do not store or
    /// compare the result.
    #[must_use]
    pub fn client_message(&self) -> Cow<'_, str> {
        shorten_message(reword(self.code, &self.message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{classify_error, guard, nondeterminism, reply};

    fn error(code: i32, message: &str) -> SqlError {
        let message = message.to_owned();
        SqlError { code, message }
    }

    #[test]
    fn frozen_messages_are_reworded() {
        for (code, message, expected) in [
            (
                ffi::SQLITE_AUTH,
                &*guard::transaction_control(),
                "transaction=true, or enclose them in BEGIN and COMMIT, or use a session",
            ),
            (
                ffi::SQLITE_CONSTRAINT_ROWID,
                nondeterminism::LARGEST_ROWID,
                "isn't allowed: SQLite would then choose later rowids at random",
            ),
            (
                ffi::SQLITE_FULL,
                &*classify_error::too_large(9),
                "may require",
            ),
            (ffi::SQLITE_BUSY_SNAPSHOT, reply::CONFLICT, "rolled back"),
            (ffi::SQLITE_INTERNAL, reply::INTERNAL_ERROR, "this error"),
        ] {
            let error = error(code, message);
            let reworded = error.client_message();
            assert!(reworded.ends_with(expected), "{reworded}");
        }
    }

    #[test]
    fn only_the_start_of_a_huge_value_is_shown() {
        let message = format!("near \"{}\": syntax error", "é".repeat(1 << 20));
        let error = error(ffi::SQLITE_ERROR, &message);
        let shown = error.client_message();
        assert!(shown.len() < 5000, "{}", shown.len());
        assert!(shown.starts_with("near \"é") && shown.ends_with("é\": syntax error"));
    }

    #[test]
    fn messages_with_other_codes_are_unchanged() {
        let raised = error(ffi::SQLITE_CONSTRAINT_TRIGGER, reply::CONFLICT);
        assert_eq!(raised.client_message(), reply::CONFLICT);
    }
}
