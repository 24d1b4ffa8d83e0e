//! The state of one replication, which all of its parts share.

use super::abandoned::Abandoned;
use super::control::ReplicateControl;
use super::options::ReplicateOptions;
use crate::store::Store;
use crate::succession::RestoreRecord;
use sqlrep_env::{Env, Lock};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::watch;

/// A copy of the local records. It outlives a replaced directory, and their removal by the
/// replication of the same database to another destination.
#[derive(Default)]
pub(super) struct Ownership {
    pub(super) writer: Option<u64>,
    pub(super) restore: Option<RestoreRecord>,
}

/// The state of one call of [`replicate`](crate::replicate) that is kept when the database is
/// reopened.
pub(super) struct Run {
    pub(super) path: PathBuf,
    pub(super) env: Env,
    pub(super) settings: ReplicateOptions,
    pub(super) control: ReplicateControl,
    pub(super) stop: watch::Receiver<bool>,
    pub(super) store: Arc<dyn Store>,
    /// See `LeaseGuard::tenure`.
    pub(super) tenure: Box<dyn Fn() -> Option<u64> + Send + Sync>,
    pub(super) abandoned: Abandoned,
    pub(super) ownership: Lock<Ownership>,
}

/// Completes when shutdown is requested.
pub(super) async fn wait_for_shutdown(stop: &mut watch::Receiver<bool>) {
    if stop.wait_for(|stop| *stop).await.is_err() {
        // The sender was dropped, so shutdown can no longer be requested.
        std::future::pending::<()>().await;
    }
}
