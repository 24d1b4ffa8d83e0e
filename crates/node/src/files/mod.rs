//! Whole databases in and out.
//!
//! ```text
//!   backup:  pinned state ─► as it is, or through SQLite (SQL text, VACUUM) ─► pieces, with an end that says so
//!   load:    upload ─► scratch file ─► SQLite makes of it what the cluster takes ─► parts ─► the log ─► live on all nodes
//! ```
//!
//! | part | owns |
//! | --- | --- |
//! | `backup` | one committed state as a file |
//! | `load` | one upload at a time, and what of it is SQL |
//! | `request` | the conversion of SQL text into one request |
//! | `vacuum` | VACUUM that preserves rowids |
//! | `fit` | what SQLite does with files of people |
//! | `scratch` | the files in between |
//! | `replicate` | the way of a file into the log, whoever leads |
//!
//! Invariant 1: what people send is opened by SQLite as a file of its own, in `tmp/`, and never as the database.
//! Invariant 2: nothing of a load is seen before all of it is in place, on any node.

mod backup;
mod fit;
mod load;
mod replicate;
mod request;
mod scratch;
#[cfg(test)]
mod tests;
mod vacuum;

pub(crate) use replicate::{LoadStep, Stepped};
pub(crate) use scratch::ScratchRoom;

use sqlrep_replica::ReplicaError;
use sqlrep_script::ScriptError;
use sqlrep_service::FileError;
use sqlrep_store::StoreError;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;

/// How long a load tries to get into the log.
const REPLICATE_MAX: Duration = Duration::from_secs(600);

/// A database that is loaded through this node, one at a time, and how far it is, in pages.
#[derive(Debug, Default)]
pub(crate) struct Loading {
    turn: Mutex<()>,
    pub(crate) pages: AtomicU64,
    pub(crate) replicated: AtomicU64,
}

impl Loading {
    fn tell(&self, pages: u32, replicated: u32) {
        self.pages.store(pages.into(), Ordering::Relaxed);
        self.replicated.store(replicated.into(), Ordering::Relaxed);
    }
}

fn failed(what: impl ToString) -> FileError {
    FileError::Failed(what.to_string())
}

fn of_store(error: StoreError) -> FileError {
    failed(error)
}

fn of_replica(error: ReplicaError) -> FileError {
    failed(error)
}

fn of_script(error: ScriptError) -> FileError {
    let (is_input, line) = (error.is_input(), error.line());
    let what = error.to_string();
    match line {
        _ if !is_input => failed(what),
        Some(_) => FileError::Statement(what),
        None => FileError::Input(what),
    }
}
