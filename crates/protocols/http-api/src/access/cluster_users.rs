//! Connects the node's replicated users to those of its file.

use crate::response::ApiError;
use sqlrep_access::{Credentials, UserSource, Users};
use sqlrep_service::users::{UserStore, UsersError};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Time for which a request waits for a node that is starting or catching up.
const WAIT_MAX: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct ClusterUsers(pub(super) Arc<dyn UserStore>);

impl UserSource for ClusterUsers {
    fn digest(&self) -> u64 {
        self.0.digest()
    }

    fn find(&self, name: &str) -> Option<Vec<u8>> {
        self.0.find(name).map(Vec::from)
    }
}

impl ClusterUsers {
    /// Waits until the node can check `credentials`. Until then it would admit a removed user, and
    /// answer a new one with 401, which no client retries.
    pub(super) async fn wait(
        &self,
        users: &Users,
        credentials: Credentials,
    ) -> Result<(), ApiError> {
        if users.is_in_file(&credentials).await {
            return Ok(());
        }
        let current = async {
            while !self.0.is_current() {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(WAIT_MAX, current).await.map_err(|_| {
            let why = "until this node has caught up with its cluster, it accepts only the users \
                       of its --auth file";
            UsersError::Unavailable(why.to_owned()).into()
        })
    }
}
