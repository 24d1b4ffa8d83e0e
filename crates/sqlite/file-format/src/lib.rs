//! Parses and encodes [SQLite's file format](https://sqlite.org/fileformat2.html), without I/O.
//!
//!
//! Corrupt contents never cause a panic, but callers must pass whole headers, pages and frames.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]
#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    reason = "the crate is internal"
)]

pub mod btree;
pub mod header;
pub mod page;
pub mod record;
#[cfg(test)]
mod tests;
pub mod wal;
pub mod wal_index;

/// The directory of this package at build time, for the extension's build script.
pub const PACKAGE_DIRECTORY: &str = env!("CARGO_MANIFEST_DIR");
