//! Compares the differ with plain SQLite.
#![cfg(test)]

mod copy;
mod corruption;
mod cost;
mod database;
mod equality;
mod memory;
mod model;
mod order;
mod random;
mod renames;
mod rows;
mod schema;
mod vectors;
