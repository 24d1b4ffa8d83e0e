//! Backups and loads of the whole database.
//!
//! ```text
//!   backup: pinned state ─► raw pages, SQL dump or VACUUM ─► chunks with an end marker
//!   load:   upload ─► scratch file ─► validation ─► parts ─► log ─► installed on all nodes
//! ```
//!
//! | module | responsibility |
//! | --- | --- |
//! | `backup` | streaming one committed state as a file |
//! | `btrees` | checking and copying a file without the application's collations and functions |
//! | `load` | receiving one upload at a time, and running SQL scripts |
//! | `missing` | finding what the schema needs and this node lacks |
//! | `request` | converting SQL text into one request |
//! | `vacuum` | VACUUM of a database of any size |
//! | `validate` | validating and converting uploaded files with SQLite |
//! | `schema` | opening the schema of a replacement as the nodes would |
//! | `scratch` | temporary files |
//! | `replicate` | sending a file through the leader's log |
//! | `slots` | limiting concurrent exports |
//! | `turns` | ordering concurrent loads |
//!
//! # Invariants
//!
//! 1. SQLite opens an upload only as a separate file in `tmp/`, never as the live database.
//! 2. No node exposes any part of a load until all of it is installed.

mod backup;
mod btrees;
mod load;
mod missing;
mod replicate;
mod request;
mod schema;
mod scratch;
mod slots;
mod turns;
mod vacuum;
mod validate;

pub(crate) use backup::Downloads;
pub(crate) use load::{Announce, EMPTY, Loads, Prepared};
pub(crate) use missing::find_missing_parts;
pub(crate) use scratch::ScratchSpace;
pub(crate) use slots::Slots;
pub(crate) use turns::LoadTurns;
pub(crate) use vacuum::{Vacuum, is_vacuum};

use sqlrep_script::ScriptError;
use sqlrep_service::FileError;
use sqlrep_state_machine::ReplicaError;
use sqlrep_store::StoreError;

pub(crate) fn failed(what: impl ToString) -> FileError {
    FileError::Failed(what.to_string())
}

fn store_error(error: StoreError) -> FileError {
    failed(error)
}

fn replica_error(error: ReplicaError) -> FileError {
    failed(error)
}

fn script_error(error: ScriptError) -> FileError {
    let (is_input, line) = (error.is_input(), error.line());
    let what = error.to_string();
    match line {
        _ if !is_input => failed(what),
        Some(_) => FileError::Statement(what),
        None => FileError::Input(what),
    }
}
