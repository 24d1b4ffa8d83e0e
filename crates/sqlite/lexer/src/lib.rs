//! Splits SQLite SQL text into statements and classifies them, without compiling the text.
//!
//! - [`statements`] and [`StatementSplitter`] find statement boundaries.
//! - [`tokens`] splits a statement into tokens.
//! - [`classify`] returns the [`StatementKind`] of a statement.
//!
//! Nothing here checks syntax, and no input causes a panic. SQLite reports syntax errors when it
//! compiles the statement.
//!
//! # Stability
//!
//! In statement mode, every node uses this crate while it applies log entries, including entries
//! that an earlier release wrote. Changing the result for any input can make replicas diverge, so
//! such a change requires a new version of the execution rules (`sqlrep_sql::Rules`).
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]

mod excerpt;
mod kind;
mod split;
mod token;

pub use excerpt::shorten_message;
pub use kind::{Pragma, StatementKind, classify};
pub use split::{Boundary, StatementSplitter, statements, terminator};
pub use token::{Tokens, WHITESPACE, quote, tokens, unquote};

/// The directory of this package at build time, for the extension's build script.
pub const PACKAGE_DIRECTORY: &str = env!("CARGO_MANIFEST_DIR");
