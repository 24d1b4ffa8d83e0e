//! Whole conversations over a mock of the cluster.

mod client;
mod statements;
mod transactions;
