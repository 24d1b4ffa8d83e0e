//! The events of the change feed, their positions and encoding, and the log that stores them on
//! each node.
//!
//! ```text
//!   SQLite commit ─► Transaction ─► EntryChanges ─► the node's change log ─► Record ─► consumers
//! ```
//!
//! This crate doesn't know how changes are captured or delivered.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]
#![allow(clippy::missing_errors_doc, reason = "the crate is internal")]

mod codec;
pub mod encoded;
mod error;
mod event;
pub mod json;
mod log;
pub mod order;
mod position;

pub use error::ChangesError;
pub use event::{
    Column, EntryChanges, Event, GapReason, Item, Record, RowChange, SchemaChange, SchemaObject,
    Table, TableChanges, Transaction, Value,
};
pub use log::{ChangeLog, LogRead, LogStatus};
pub use position::{Cursor, Position};
