//! Tests of page mode state machines. The tests supply the log entries instead of Raft.

mod fixture;
mod interactive;
mod model;
mod shared;
mod speculation;
