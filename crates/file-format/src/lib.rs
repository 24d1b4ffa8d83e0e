//! Parses and encodes [SQLite's file format](https://sqlite.org/fileformat2.html), without I/O.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
//!
//! Corrupt contents never cause a panic, but callers must pass whole headers, pages and frames.
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod btree;
#[doc(hidden)]
pub mod header;
#[doc(hidden)]
pub mod page;
#[doc(hidden)]
pub mod record;
#[cfg(test)]
mod tests;
#[doc(hidden)]
pub mod wal;
#[doc(hidden)]
pub mod wal_index;

/// The directory of this package at build time, for the extension's build script.
#[doc(hidden)]
pub const PACKAGE_DIRECTORY: &str = env!("CARGO_MANIFEST_DIR");
