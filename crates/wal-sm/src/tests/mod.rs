//! Tests of page mode state machines. The tests supply the log entries instead of Raft.

mod change_feed;
mod fixture;
mod interactive;
mod model;
mod page_commit;
mod shared;
mod speculation;
