//! Integration tests of TLS and user authentication.
#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

mod jwt;
mod tls;
mod users;
