//! JSON, dates and durations in the formats of Go's standard library, as rqlite uses them.

pub(crate) mod date;
pub(crate) mod duration;
pub(crate) mod json;
