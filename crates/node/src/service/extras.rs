//! The features that a node has once. The feed serves only the default database.

use crate::backup::Backups;
use crate::changes::Feed;
use crate::initial_data::InitialState;
use crate::mirror::MirrorStatus;
use crate::mount::NodeMounts;
use std::sync::Arc;

pub(crate) struct Extras {
    pub(crate) mounts: Arc<NodeMounts>,
    pub(crate) initial_data: Arc<InitialState>,
    pub(crate) backups: Arc<Backups>,
    pub(crate) feed: Arc<Feed>,
    /// In the order of `NodeOptions::mirrors`.
    pub(crate) mirrors: Vec<Arc<MirrorStatus>>,
}
