//! Tests of the whole API against a mock database. They check the responses and the calls that
//! reach the database.

mod auth;
mod browser;
mod changes;
mod databases;
mod fixture;
mod hrana;
mod jwt;
mod keys;
mod limits;
mod outcomes;
mod parameters;
mod queue;
mod sessions;
mod sockets;
mod vectors;
