//! Finds the rows that differ between two versions of a SQLite database file.
//!
//! [`RowDiffer::diff_encoded`] takes the file before and after one commit, and returns the commit's
//! net effect as an encoded [`Transaction`](sqlrep_changes::Transaction). It reads the [file
//! format](https://sqlite.org/fileformat2.html) directly, so it doesn't matter which connection,
//! process or SQLite version wrote the pages.
//!
//! # Method
//!
//! 1. Each written page is located in the earlier version: in a b-tree, in an overflow chain or on
//!    the freelist. Pages don't point to their parents, so the differ keeps a map of parents. The
//!    map holds only hints, which are verified on every use and rebuilt if they are wrong.
//! 2. The highest written pages of each table are the tops of the subtrees that may differ. Within
//!    those subtrees, the unchanged pages that both versions contain are skipped.
//! 3. The remaining cells of both versions are merged in key order. Only cells whose bytes differ
//!    are decoded.
//! 4. If the commit wrote to `sqlite_schema`, the objects whose rows differ are paired first, and
//!    the earlier rows of an altered table are converted to its new columns.
//! 5. The changes are ordered so that a copy with the same UNIQUE constraints can apply them.
//!
//! # Cost
//!
//! A commit costs a few page reads for each written page. There are these exceptions:
//!
//! - A written overflow page is located by reading the pages that precede it in its chain.
//! - If the hints are missing or stale, the differ reads the schema and all interior pages.
//! - If an overflow page without a valid hint changed, and the page that holds its cell did not,
//!   the differ reads one b-tree after another until it finds the page. The next such search
//!   continues from there.
//! - If a schema change alters the meaning of a table's stored records, as `DROP COLUMN` or a new
//!   default does, the differ reads that table. It may also read the whole schema, and a table
//!   whose rename is in doubt.
//!
//! # Interpretation
//!
//! Two versions don't show which statements led from one to the other. Where several explanations
//! fit, such as a renamed column or a dropped and an added column, the differ reports a rename only
//! if it has evidence. The row changes always match that choice, so [`replay`] arrives at the later
//! version in every case.
//!
//! A primary key is compared by exact value. Changing `'a'` to `'A'` in a `NOCASE` key is therefore
//! a delete and an insert. Tables whose names start with `sqlite_` and automatic indexes are
//! ignored. A virtual table has only schema changes, and its shadow tables are ordinary tables,
//! except that the vectors of a `vec0` table are reported as [partial
//! blobs](sqlrep_changes::Value::PartialBlob).
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]

mod catalog;
mod conversion;
mod cursor;
mod differ;
mod dirty;
mod encoded;
mod error;
mod evidence;
mod file;
mod handover;
mod layout;
mod locate;
mod node;
mod oversized;
mod pairing;
mod parents;
mod record;
pub mod replay;
mod row_order;
mod rows;
mod schema_order;
mod size;
mod sweep;
mod tuple;
mod unique;
mod vectors;
mod versions;

pub use differ::{RowDiffer, is_logically_equal};
pub use encoded::EncodedChanges;
pub use error::{ReadError, RowDiffError};
pub use file::{Image, Page, Pages};
