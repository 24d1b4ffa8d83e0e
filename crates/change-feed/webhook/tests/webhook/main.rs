//! Tests of the webhook between a change feed in memory and a real receiver.
#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

mod bodies;
mod feed;
mod migrations;
mod position;
mod receiver;
mod requests;
