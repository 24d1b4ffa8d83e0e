//! The whole protocol over a database that is one SQLite connection: JSON in, JSON out.

mod fixture;
mod http;
mod socket;
mod transactions;
