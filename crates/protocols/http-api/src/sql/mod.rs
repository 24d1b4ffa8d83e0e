//! Handlers that run SQL.

pub(crate) mod durable;
pub(crate) mod empty_statements;
pub(crate) mod hrana;
mod hrana_options;
pub(crate) mod queue;
pub(crate) mod rewrite;
pub(crate) mod sessions;
pub(crate) mod split;
pub(crate) mod statements;
