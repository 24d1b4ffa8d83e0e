//! Deterministic tests of complete nodes, including SQLite, on a single thread.
//!
//! Disks, network, clock, randomness and threads are simulated, and everything else is production
//! code. The tests cover reproducibility from a seed, sessions, snapshots, slow and full disks,
//! divergence, bit rot, and a crash at every disk call.

mod crash;
mod divergence;
mod drafts;
mod forgotten;
mod full;
mod health;
mod holding;
mod mode;
mod schema;
mod sessions;
mod slow;
mod snapshot;
mod traces;
mod unforeseen;
mod world;
