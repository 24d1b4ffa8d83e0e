//! Compares the differ with plain SQLite.
#![cfg(test)]

mod corruption;
mod cost;
mod database;
mod equality;
mod memory;
mod model;
mod random;
mod rows;
mod schema;
mod vectors;
