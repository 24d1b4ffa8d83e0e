//! Tests of whole client connections against a mock cluster.

mod client;
mod statements;
mod transactions;
