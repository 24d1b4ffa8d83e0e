//! A minimal client of the protocol in `sqlrep_pages_wire`, for tests and the simulation.
//!
//! Unlike `libsqlrep`, it is asynchronous and leaves every step to its caller, so that a test can
//! inject a fault between any two messages. It keeps a copy of the whole database, and runs SQL on
//! that copy with plain SQLite.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]

mod client;
mod image;

pub use client::{Client, ClientError, hello, supervise};
pub use image::{Change, Image};
