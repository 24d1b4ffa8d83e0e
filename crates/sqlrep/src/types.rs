//! Conversions between Rust's and SQLite's values.
//!
//! These are rusqlite's traits, so every type that works with rusqlite works here. To convert the
//! types of chrono, uuid or `serde_json`, enable that feature of rusqlite in your own manifest.

pub use rusqlite::types::{
    Assign, FromSql, FromSqlError, FromSqlResult, Null, ToSql, Type, Value, ValueRef,
};

/// The error of [`ToSql::to_sql`]. Wrap your own error in its variant `ToSqlConversionFailure`.
pub type ToSqlError = rusqlite::Error;

use sqlrep_sql::Value as Stored;

pub(crate) fn borrow(value: &Stored) -> ValueRef<'_> {
    match value {
        Stored::Null => ValueRef::Null,
        Stored::Integer(integer) => ValueRef::Integer(*integer),
        Stored::Real(real) => ValueRef::Real(*real),
        Stored::Text(text) => ValueRef::Text(text.as_bytes()),
        Stored::Blob(bytes) => ValueRef::Blob(bytes),
    }
}
