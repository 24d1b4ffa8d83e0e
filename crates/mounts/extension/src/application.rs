//! The application's SQLite connection, as a replicated file sees it.

use crate::steps::Steps;

/// How the other files of a transaction constrain the commit of the replicated file.
///
/// SQLite runs phase one of a commit on each file in the order of attachment, and then phase two.
/// Phase one is already final for a file that has no rollback journal, as in WAL mode.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CommitOrder {
    /// All other files can still be rolled back in this file's phase two.
    PhaseTwo,
    /// SQLite is too old to list the attached files, so the file commits in phase one if it can.
    Unknown,
    /// Another file commits between this file's two phases.
    PhaseOne,
    /// Another file commits before SQLite has even written this file's pages.
    AfterOtherFile,
}

/// The SQLite connection that uses a replicated file.
pub(crate) trait ApplicationConnection: Steps {
    /// Returns whether the connection has an open transaction on this file, which prevents SQLite
    /// from beginning again after `SQLITE_BUSY`.
    fn has_read(&self) -> bool;

    /// Returns whether the application has run BEGIN.
    fn is_in_explicit_transaction(&self) -> bool;

    /// Returns whether the connection has neither a transaction nor an open cursor.
    fn is_idle(&self) -> bool;

    /// Returns whether a running statement appears to be `PRAGMA journal_mode`.
    fn is_setting_journal_mode(&self) -> bool;

    /// Returns whether the caller runs within a checkpoint of all of the connection's databases.
    fn is_checkpointing(&self) -> bool;

    /// Returns a hash of the text of the statements that are running.
    fn running_statements(&self) -> u64;

    /// Has the writer released when the explicit transaction ends. If that transaction has only
    /// read and a cursor is open, SQLite itself makes no call to the file.
    fn watch_for_end(&self);

    fn commit_order(&self) -> CommitOrder;

    /// Returns whether the connection is known to have no attached or temporary database, and to
    /// share its cache with no other connection.
    fn has_only_main(&self) -> bool;

    /// Calls the application's busy handler, and returns whether to keep waiting.
    fn call_busy_handler(&self) -> bool;

    /// Returns whether the file's name in the connection is known without a query. For an attached
    /// file, that takes SQLite 3.39.
    fn knows_schema(&self) -> bool;

    /// Returns the quoted name under which the connection has this file, if it is known. The
    /// session must not be in use.
    fn quoted_schema(&self) -> Option<String>;

    /// Runs statements, and returns the first value of the last row, or SQLite's result code.
    /// SQLite calls the file's methods meanwhile, so the session must not be in use.
    fn execute(&self, sql: &str) -> Result<String, i32>;

    /// Returns whether this file is the one that a VACUUM INTO writes.
    fn is_vacuum_output(&self) -> bool;

    /// Logs a warning about this file, once in each process.
    fn warn(&self, message: &str);
}
