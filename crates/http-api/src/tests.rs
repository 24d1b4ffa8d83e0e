//! The whole front against a database of fixed answers: requests in, bytes and what was asked of the database out.

mod admission;
mod browser;
mod fixture;
mod hrana;
mod keys;
mod limits;
mod outcomes;
mod parameters;
mod queue;
mod sessions;
mod sockets;
mod vectors;
