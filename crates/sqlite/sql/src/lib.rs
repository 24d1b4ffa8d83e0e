//! SQL execution: requests, replies and the restrictions on client SQL. This crate is independent
//! of how requests are replicated.
//!
//! A [`Request`] runs as one SQLite transaction, or as one transaction per statement if it is not
//! transactional. Its [`Reply`] has one [`Outcome`] per executed statement. SQL errors are outcomes
//! and are identical on every node. A node-local failure is an [`SqlFailure`] and never becomes an
//! outcome (safety rule 36: replies and failures).
//!
//! ```text
//!  Request ─┬─ Writer::run           a write, with the time, seed and step budget of its entry
//!           ├─ OpenTransaction::run  a session's statements on the leader's writer
//!           ├─ Draft::run            a session's statements on a private writer; COMMIT replays
//!           └─ Reader::run           a read on one snapshot, with time, row and byte limits
//!                 │
//!                 ├─ outline         checks the statement list as a whole
//!                 ├─ compile         compiles one statement at a time
//!                 ├─ guard           authorizes access to tables, functions and pragmas
//!                 ├─ step            binds parameters, steps and collects rows
//!                 └─ classify_error  separates SQL errors from node-local failures
//! ```
//!
//! # Rejected SQL
//!
//! | SQL | alternative |
//! | --- | --- |
//! | BEGIN, COMMIT or ROLLBACK that does not enclose the request | a transaction or a session |
//! | SAVEPOINT outside a transaction | a transaction or a session |
//! | ATTACH, DETACH, extensions, functions that access files | none |
//! | VACUUM INTO | the server's backup |
//! | VACUUM together with other statements | a separate request |
//! | TEMP virtual tables, and any TEMP object in a query | WITH, or ordinary tables |
//! | pragma values that the `pragma` module rejects | cluster settings ([`SqlSettings`]) |
//! | names that begin with `sqlrep_` | other names |
//! | version functions and build information in a write | a query |
//! | MATCH on a `vec0` table in a write | a query, or the distance functions |
//! | rowid 2^63-1 | other rowids |
//! | more than four duplicates of a column name in CREATE TABLE AS | column aliases |
//!
//! The last four restrictions do not apply in page mode, where only the leader executes writes
//! ([`Writer::lead`]). Page mode also allows application-defined [`Functions`].
//!
//! Each request runs with its own current time and random seed ([`ExecutionContext`]), and its
//! change counters start at zero or at the values that it carries ([`Request::with_counters`]).
//!
//! Only the names that the manual shows are stable. The rest of this crate is internal to sqlrep.
#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "the crate is internal")]

pub mod binding;
mod budget;
mod built_ins;
mod classify_error;
mod client_message;
mod compile;
mod control;
mod error;
mod extensions;
mod functions;
mod guard;
mod memory;
mod modules;
mod nondeterminism;
mod outline;
mod panics;
mod parameter_names;
mod pragma;
mod procedure;
mod reader;
mod replay;
mod reply;
mod request;
mod result_memory;
mod rules;
mod schema;
mod settings;
mod shadow_tables;
mod stale_index;
mod step;
mod text;
mod vacuum;
mod value;
mod writer;

pub use budget::Stop;
pub use error::SqlFailure;
pub use functions::Functions;
pub use reader::{Cancel, InterruptHandle, READ_BYTES_MAX, READ_ROWS_MAX, ReadLimits, Reader};
pub use replay::{Digest, Replay, ReplayContext};
pub use reply::{Outcome, Reply, Rows, SqlError, Written};
pub use request::{Begin, Parameter, Request, Shape, Statement};
pub use rules::Rules;
pub use schema::SchemaCheck;
pub use settings::SqlSettings;
pub use sqlrep_lexer::{StatementSplitter, shorten_message, tokens};
pub use sqlrep_vfs::ConnectionCounters;
pub use text::makes_temporary;
pub use value::Value;
pub use writer::{
    Counters, Draft, ExecutionContext, IdleDraft, OpenTransaction, SharedOutcome, TransactionReply,
    Writer, uses_fail,
};

use classify_error::{Halt, reject};
use rusqlite::ffi;
use std::time::Duration;

fn check_count(request: &Request, statements_max: u32) -> Result<(), Halt> {
    let count = request.statements.len();
    if count as u64 <= u64::from(statements_max) {
        return Ok(());
    }
    Err(reject(
        ffi::SQLITE_TOOBIG,
        format!(
            "the request has {count} statements, more than {statements_max} (statements_max); split it"
        ),
    ))
}

/// Converts an SQL error to an outcome, and propagates a node-local failure.
fn into_outcome(halt: Halt) -> Result<Outcome, SqlFailure> {
    match halt {
        Halt::Rejected(error) => Ok(Outcome::Failed(error)),
        Halt::Failed(failure) => Err(failure),
    }
}

fn write_in_query_error() -> Halt {
    reject(
        ffi::SQLITE_READONLY,
        "attempt to change database via query operation",
    )
}

fn with_duration(mut outcome: Outcome, duration: Duration) -> Outcome {
    match &mut outcome {
        Outcome::Written(Written { took, .. }) | Outcome::Rows(Rows { took, .. }) => {
            *took = duration;
        }
        Outcome::Failed(_) => {}
    }
    outcome
}
