//! Cluster settings: values that must be equal on all nodes, because the replicas would otherwise
//! diverge.
//!
//! The settings are chosen when the cluster is formed, stored in its log and in each node's
//! `identity` file, and shown by `/status`. Limits and switches can be changed later through a log
//! entry. All other settings are immutable, and a node that is started with a different value is
//! rejected with an error that names the setting. The settings are encoded as a JSON object, so
//! that operators can read them and newer releases can add keys.
//!
//! Per-node options, such as addresses, timeouts and queue sizes, are not cluster settings.

mod by_name;
mod cluster;
mod initial_data;
mod retention;
mod services;
mod shared;
mod singleton;
mod switches;
#[cfg(test)]
mod tests;

pub use by_name::Difference;
pub use by_name::Values;
pub use cluster::ClusterSettings;
pub use cluster::DEFAULT_ALIASES;
pub use initial_data::{Candidate, Phase, Record};
pub use retention::BACKUP_RETENTION;
pub use retention::Retention;
pub use services::{SERVICES, ServiceRevision};
pub use shared::SharedSettings;
pub use singleton::Instance;
pub use switches::{DATABASES, KEY_EXPIRY, LOCAL_TIME, SWITCHES, switch_rules};
