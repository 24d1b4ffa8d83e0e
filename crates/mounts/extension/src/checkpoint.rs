//! Keeps `PRAGMA wal_checkpoint` from locking itself out.
//!
//! A mount reports WAL mode without having a WAL. When SQLite checkpoints such a database, it tries
//! to open the WAL by running `PRAGMA table_list`, and ignores the result. That statement begins a
//! read transaction on each of the connection's databases, which lasts as long as the checkpoint.
//! The checkpoint of the next database would then fail with `SQLITE_LOCKED`.
//!
//! A mount that is the main database receives the nested pragma, and returns an empty result. An
//! attached mount doesn't receive it, but rejects its read lock. That ends the statement before it
//! reaches the later databases, and the earlier ones have been checkpointed already.
//!
//! One case remains for an attached mount: while SQLite prepares the nested pragma, it reads any
//! later database that has a virtual table that the connection hasn't used. The next checkpoint
//! succeeds.

use sqlrep_lexer::{StatementKind, classify, unquote};

/// Returns whether `sql` checkpoints all databases of its connection.
pub(crate) fn is_checkpoint_of_all(sql: &str) -> bool {
    let (kind, tokens) = classify(sql);
    if kind != StatementKind::Pragma {
        return false;
    }
    let mut words = tokens.map(unquote);
    let is_named = |word: String| word.eq_ignore_ascii_case("wal_checkpoint");
    words.next().is_some_and(is_named) && words.next().is_none_or(|word| word != ".")
}
