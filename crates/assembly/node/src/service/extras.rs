//! The features that a node has once. The feed serves only the default database.

use crate::initial_data::InitialState;
use sqlrep_feed::Feed;
use sqlrep_feed::mirror::MirrorStatus;
use sqlrep_page_server::NodeMounts;
use sqlrep_uploader::Backups;
use std::sync::Arc;

pub(crate) struct Extras {
    pub(crate) mounts: Arc<NodeMounts>,
    pub(crate) initial_data: Arc<InitialState>,
    pub(crate) backups: Arc<Backups>,
    pub(crate) feed: Arc<Feed>,
    /// In the order of `NodeOptions::mirrors`.
    pub(crate) mirrors: Vec<Arc<MirrorStatus>>,
}
