//! The tables of the manifest of named databases, by which a restore recognizes it.

pub(crate) const SCHEMA: &str = "\
CREATE TABLE databases (id TEXT PRIMARY KEY, name TEXT NOT NULL, bytes_max INTEGER NOT NULL, \
deleted_ms INTEGER, purged_ms INTEGER, due_ms INTEGER, txid TEXT, cluster TEXT, log_index TEXT, \
checksum TEXT, page_bytes INTEGER, pages INTEGER, unix_ms INTEGER) WITHOUT ROWID;
CREATE TABLE settings (name TEXT PRIMARY KEY, value TEXT NOT NULL) WITHOUT ROWID;";

/// Returns whether this is the first page of a manifest.
pub(crate) fn is_manifest(first_page: &[u8]) -> bool {
    let has = |table: &str| {
        first_page
            .windows(table.len())
            .any(|it| it == table.as_bytes())
    };
    SCHEMA.lines().all(|table| has(table.trim_end_matches(';')))
}
