//! Finds the rows that differ between two versions of a SQLite database file.
