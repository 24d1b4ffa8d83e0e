//! Tests of page mode state machines. The tests supply the log entries instead of Raft.

mod bed;
mod held;
mod model;
mod scenes;
mod shared;
