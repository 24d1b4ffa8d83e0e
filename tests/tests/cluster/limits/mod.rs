//! A node's resources: memory, descriptors, processor time and large requests.

mod admission;
mod descriptors;
#[cfg(target_os = "linux")]
mod idle;
mod large_transactions;
mod memory;
mod requests;
mod stalled_log;
