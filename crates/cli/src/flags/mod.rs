//! The flags and types of values that several commands share.

pub(crate) mod address;
pub(crate) mod singleton;
pub(crate) mod text;
pub(crate) mod units;
