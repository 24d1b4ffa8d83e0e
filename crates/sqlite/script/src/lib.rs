//! Dumps SQLite databases as SQL text, runs SQL scripts, and reads CSV and TSV files. This crate
//! works on a plain connection and is independent of the cluster.
//!
//! ```text
//!  database ─► dump ─► SQL text ─► run ─► an equal database
//! ```
//!
//! | item | guarantee | memory use |
//! | --- | --- | --- |
//! | [`dump`] | one snapshot, which older SQLite versions also read back exactly | one row |
//! | [`Script`] | splits statements as the SQLite shell does | one statement |
//! | [`Lines`] | returns the lines of any file that [`Script`] reads | one line |
//! | [`run()`] | atomic; rejects access to anything outside the database | one statement |
//! | [`Table`] | returns the rows that a spreadsheet shows, with line numbers | one row |
//!
//! [`missing_parts`] and [`check_integrity`] examine a database that may need extensions.
//!
//! Files are UTF-8 unless they have a byte-order mark, and [`Encoding`] converts any others. They
//! may be compressed with gzip. Every error reports whether the input is at fault, and the line
//! number if there is one.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]

mod application;
mod dump;
mod error;
mod integrity;
mod lines;
mod missing;
mod raw;
mod run;
mod script;
mod source;
mod sqlite3;
mod table;
mod text;

pub use dump::{Dumped, dump};
pub use dump::{dump_and_warn, dump_warning};
pub use error::{ENCODING_REMEDY, ScriptError};
pub use integrity::{Integrity, check_integrity};
pub use lines::Lines;
pub use missing::{MissingPart, PartKind, missing_parts};
pub use raw::RawText;
pub use run::{PROGRESS_BYTES, run, run_script};
pub use script::DEFENSIVE_OFF;
pub use script::{STATEMENT_BYTES_MAX, Script, Statement};
pub use sqlite3::clears_missing_sequence;
pub use sqlrep_alter::rebuild::REJECTION as REBUILD_REJECTION;
pub use table::{COLUMNS_MAX, ROW_BYTES_MAX, Row, Table, TableOptions};
pub use text::Encoding;
