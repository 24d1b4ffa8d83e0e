//! Deterministic tests of complete nodes, including SQLite, on a single thread.
//!
//! Disks, network, clock, randomness and threads are simulated, and everything else is production
//! code. The tests cover reproducibility from a seed, sessions, snapshots, slow and full disks,
//! divergence, bit rot, and a crash at every disk call.

mod activity;
mod changes;
mod crash;
pub(crate) mod databases;
mod determinism;
mod disk_full;
mod divergence;
mod failover;
mod health;
mod hung_disk;
mod idle_backup;
mod internal_error;
mod locking_transactions;
mod lost_log;
mod memory_store;
mod mode;
mod optimistic_transactions;
mod pages;
mod removed_users;
mod roles;
mod schema;
mod sessions;
mod settings;
mod slow_disk;
mod snapshot;
mod users;
mod world;
mod writer_wait;
