//! Replication and failover, while nodes and disks fail.

mod determinism;
mod disk;
pub(crate) mod divergence;
mod faults;
mod forwarding;
mod poison;
mod reads;
mod schemas;
mod single_node;
mod snapshot;
mod time_zones;
