//! An emulated SQLite connection on top of [`sqlrep_service::Database`], for client protocols.
//!
//! A cluster executes independent requests and transactions. A [`Connection`] adds the state that
//! SQLite keeps between them: the open transaction, savepoints, pragmas, counters and TEMP tables.
//!
//! ```text
//!   statement ─► Connection ─┬─ connection pragma:      handled locally
//!                            ├─ autocommit statement:   Database::query or Database::execute
//!                            ├─ atomic batch:           one request
//!                            └─ in a transaction:       a session, on any node
//! ```
//!
//! A protocol whose clients stay connected keeps one [`Connection`] per client. Other protocols
//! [save](Connection::save) the [`State`] after each request, and [resume](Connector::resume) it
//! for the next one.
//!
//! # Invariants
//!
//! 1. A statement has the same result as on a SQLite connection, or fails with an explicit error.
//! 2. A connection depends on a node only for its open transaction. Any node can therefore resume a
//!    connection, and a connection without a transaction never expires.
//! 3. If the cluster aborts a transaction, all further statements fail until the client ends the
//!    transaction too. No statement runs in autocommit mode by accident.
//! 4. A [`Retryable`] request that is repeated from the same state, on any node, writes nothing
//!    twice.
//! 5. A [`State`] may come from the client, so it never grants a permission or causes a panic.
//!
//! The crate is independent of wire formats, users and the replication mode.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]

mod atomic_batch;
mod begin;
mod classify;
mod commit;
mod connection;
mod counters;
mod describe;
mod error;
mod execute;
mod outgoing;
mod output;
mod pragmas;
mod retry;
mod session_token;
mod state;
mod temp_dump;
mod temp_tables;
#[cfg(test)]
mod tests;
mod transaction;

pub use atomic_batch::AtomicBatch;
pub use classify::{is_rollback, may_commit, single_statement};
pub use connection::{Connection, Connector, Limits, Options};
pub use error::{ConnectionError, LOCKED_MESSAGE};
pub use output::{Column, Description, Output, Rows};
pub use retry::Retryable;
pub use sqlrep_lexer::statements;
pub use sqlrep_sql::binding::parameter_names;
pub use state::State;
