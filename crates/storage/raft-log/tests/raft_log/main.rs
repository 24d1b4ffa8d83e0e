//! Integration tests of the Raft log.

#![allow(clippy::unwrap_used, reason = "an error fails the test")]

mod common;
mod conformance;
mod corruption;
mod crash;
mod differential;
mod example;
mod rules;
mod simulated_time;
