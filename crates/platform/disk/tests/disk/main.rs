//! Integration tests of the real, simulated and overlay disks.

#![allow(clippy::unwrap_used, reason = "an error fails the test")]

mod conformance;
mod example;
mod model;
mod overlay;
