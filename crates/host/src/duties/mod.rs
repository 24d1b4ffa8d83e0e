//! What every durable member must do around `core`. `sqlrep-node` and [`Host`](crate::Host) both
//! consist of these steps, so that there is one implementation of each.

mod exposure;
mod identity;
mod identity_writer;
mod lineage;
mod locked_disk;
mod log;
mod network;
mod new_cluster;
mod release;
mod replace;
#[cfg(feature = "sql")]
mod sql;
mod superseded;
#[cfg(feature = "sql")]
mod time_zone;

pub use exposure::{ExposureError, OpenPorts, Port, check_exposure};
pub use identity::{IdentityFile, check_no_data, create_subdirectories};
pub use identity_writer::IdentityWriter;
pub use lineage::Lineage;
pub use locked_disk::DirectoryLock;
pub use log::{check_log_present, checkpoint_and_close, explain_start_failure, open_log};
pub use network::{ClusterWatch, REJOIN_WAIT, bind, enter_cluster};
pub use new_cluster::{NOT_JOINED, append_new_cluster, close_log, has_genesis, wait_for_log};
pub use release::RELEASE_TOO_OLD;
pub(crate) use release::check_release;
pub use replace::replace;
#[cfg(feature = "sql")]
pub use sql::{
    common_rules, follow_rules, follow_sql_memory, handle_read_failure, oldest_known_rules,
    oldest_peer_rules, read_on_worker, transaction_pages_default,
};
pub use superseded::{RivalWatch, SUPERSEDED, check_not_superseded, clear_superseded};
#[cfg(feature = "sql")]
pub use time_zone::with_machine_time_zone;
