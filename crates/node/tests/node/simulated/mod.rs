//! The seams are real: whole nodes, SQLite inside, in one process on one thread. Disks, network, clock, randomness and
//! threads are simulated; the code between them is the product's. Equal traces from one seed, a slow disk, databases that
//! differ, pages that rot, full disks, processes that die at any call of the disk.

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
