//! Parsing of requests: query parameters, bodies and idempotency keys.

pub(crate) mod body;
pub(crate) mod idempotency;
pub(crate) mod params;
pub(crate) mod parse;
