//! Integration tests of the page store.

#![allow(clippy::unwrap_used, reason = "an error fails the test")]

mod crash;
mod fuzz;
mod large;
mod model;
mod open_version;
mod pins;
mod sharing;
mod slices;
mod spilling;
mod tenants;
