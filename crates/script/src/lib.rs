//! SQLite databases as SQL text and back, and the tables of spreadsheets. Knows a connection and files; nothing of clusters.
//!
//! ```text
//!  database ─► dump ─► SQL text ─► run ─► database        equal to the first one
//!                        │
//!                     [Script]   the statements of any SQL text, as people and programs save it
//!                     [Table]    the rows of CSV and TSV files, for an import
//! ```
//!
//! | | promises | memory |
//! | --- | --- | --- |
//! | [`dump`] | one snapshot; SQL that this SQLite, older ones and the `sqlite3` program read back exactly | a row |
//! | [`Script`] | statements end where SQLite's shell ends them | the longest statement |
//! | [`run()`] | all of a script or nothing; what reaches out of the database is refused | the longest statement |
//! | [`Table`] | what a spreadsheet shows, with line numbers | a row |
//!
//! Files may be in UTF-8 or UTF-16, packed by gzip or not. Every error tells whether the file is to blame, and its line.
#![forbid(unsafe_code)]

mod dump;
mod error;
mod run;
mod script;
mod source;
mod table;
mod text;

pub use dump::{Dumped, dump};
pub use error::ScriptError;
pub use run::{PROGRESS_BYTES, run, run_with_foreign_keys};
pub use script::{STATEMENT_BYTES_MAX, Script, Statement};
pub use table::{COLUMNS_MAX, ROW_BYTES_MAX, Row, Table};
