//! The features that only the default database has.

use crate::backup::Backups;
use crate::changes::Feed;
use crate::initial_data::InitialState;
use crate::mirror::MirrorStatus;
use crate::mount::Mounts;
use std::sync::Arc;

pub(crate) struct Extras {
    pub(crate) mounts: Arc<Mounts>,
    pub(crate) initial_data: Arc<InitialState>,
    pub(crate) backups: Arc<Backups>,
    pub(crate) feed: Arc<Feed>,
    /// `None` if no mirror is configured.
    pub(crate) mirror: Option<Arc<MirrorStatus>>,
}
