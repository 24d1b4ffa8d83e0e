//! The current `libsqlite3-sys`, under the version that sqlx and Diesel ask for.

pub use current::*;
