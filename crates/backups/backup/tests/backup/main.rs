//! Integration tests of writing, compacting and restoring backups.

#![allow(clippy::unwrap_used, reason = "an error fails the test")]

mod faulty_store;
mod restore;
mod sqlite;
