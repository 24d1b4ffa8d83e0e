//! The node's part in running its cluster: joining, membership, settings, health checks and
//! checkpoints.

mod checkpoint;
mod members;
mod membership_watcher;
mod probe;
mod retention_option;
mod roles;
mod safe_defaults;
mod secrets;
mod settings_change;
mod time_zone;
mod users;

pub(crate) use checkpoint::checkpoint_all;
pub(crate) use members::Members;
pub use membership_watcher::JoinState;
pub(crate) use membership_watcher::{MembershipWatcher, join_cluster};
pub(crate) use probe::Probes;
pub(crate) use retention_option::RetentionOption;
pub(crate) use roles::Roles;
pub(crate) use safe_defaults::apply_safe_defaults;
pub(crate) use secrets::Secrets;
pub(crate) use settings_change::{SettingOptions, SettingsChanges};
pub(crate) use time_zone::{founders_adopt_time_zone, leaves_time_zone_open};
pub(crate) use users::ClusterUsers;

use sqlrep_core::MemberError;
use sqlrep_service::AdminError;

fn admin_error(error: MemberError) -> AdminError {
    match error {
        MemberError::NotLeader { .. } => AdminError::NoLeader,
        MemberError::Timeout { waited } => AdminError::Timeout(waited),
        other => AdminError::Rejected(other.to_string()),
    }
}
