//! Tests of the whole protocol, from JSON request to JSON response, against a mock backed by
//! SQLite.

mod fixture;
mod http;
mod transactions;
mod websocket;
