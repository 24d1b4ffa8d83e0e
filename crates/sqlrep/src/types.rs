//! Conversions between Rust's and SQLite's values.
//!
//! These are rusqlite's traits, so every type that works with rusqlite works here. To convert the
//! types of chrono, uuid or `serde_json`, enable that feature of rusqlite in your own manifest.

pub use rusqlite::types::{
    FromSql, FromSqlError, FromSqlResult, Null, ToSql, ToSqlOutput, Type, Value, ValueRef,
};

/// The error of [`ToSql::to_sql`]. Wrap your own error in its variant `ToSqlConversionFailure`.
pub type ToSqlError = rusqlite::Error;

use sqlrep_sql::Value as Stored;

/// SQLite's default limit on the size of a value.
const VALUE_BYTES_MAX: usize = 1_000_000_000;

pub(crate) fn borrow(value: &Stored) -> ValueRef<'_> {
    match value {
        Stored::Null => ValueRef::Null,
        Stored::Integer(integer) => ValueRef::Integer(*integer),
        Stored::Real(real) => ValueRef::Real(*real),
        Stored::Text(text) => ValueRef::Text(text.as_bytes()),
        Stored::Blob(bytes) => ValueRef::Blob(bytes),
    }
}

pub(crate) fn convert(value: &dyn ToSql) -> Result<Stored, String> {
    match value.to_sql().map_err(|error| error.to_string())? {
        ToSqlOutput::Borrowed(ValueRef::Text(bytes)) => String::from_utf8(bytes.to_vec())
            .map(Stored::Text)
            .map_err(|error| format!("{error}; bind the bytes as a BLOB")),
        ToSqlOutput::Borrowed(value) => Ok(value.into()),
        ToSqlOutput::Owned(value) => Ok(ValueRef::from(&value).into()),
        ToSqlOutput::ZeroBlob(bytes) => match usize::try_from(bytes) {
            Ok(bytes @ ..=VALUE_BYTES_MAX) => Ok(Stored::Blob(vec![0; bytes])),
            _ => Err(format!("a BLOB of {bytes} bytes is too large")),
        },
        _ => Err("a pointer or a function's argument can't be replicated".to_owned()),
    }
}
