//! Lines in the output of the `sqlite3` shell that every reader of a script has to tolerate.

use crate::script::first_words;

/// Returns whether a statement has failed with `message` because it clears a missing
/// `sqlite_sequence`. The `sqlite3` shell includes that DELETE in a dump even if the last
/// AUTOINCREMENT table was dropped, so that nothing in the dump creates `sqlite_sequence`.
#[must_use]
pub fn clears_missing_sequence(sql: &str, message: &str) -> bool {
    let words = first_words(sql).to_ascii_lowercase().replace('"', "");
    words == "delete from sqlite_sequence" && message.ends_with("no such table: sqlite_sequence")
}
