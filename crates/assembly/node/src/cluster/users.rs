//! Changes the replicated users, and decides whether this node's copy of them may be used.
//!
//! A node forwards the writes of the users that it knows. It must therefore not use a copy that it
//! is still bringing up to date. A node that has lost its leader keeps using its copy, because its
//! data is just as old.

use bytes::Bytes;
use futures_util::future::join_all;
use sqlrep_async_impl::async_impl;
use sqlrep_core::{Catalog, CatalogChange, NodeId, UserChange, UserRecords};
use sqlrep_engine::peer::{self, MonitorCall, MonitorResponse, PeerRequest, PeerResponse, Peers};
use sqlrep_engine::settings::{ClusterSettings, SharedSettings};
use sqlrep_service::users::{USERS_MAX, UserStore, UsersError};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// Time for which a change waits for a member that doesn't respond.
const CONFIRM_MAX: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct ClusterUsers {
    peers: Peers,
    settings: SharedSettings,
    catalog: watch::Receiver<Catalog>,
    /// Whether the data directory belonged to a cluster at startup.
    was_member: bool,
    has_caught_up: AtomicBool,
}

fn unavailable(error: impl ToString) -> UsersError {
    UsersError::Unavailable(error.to_string())
}

impl ClusterUsers {
    pub(crate) fn new(peers: Peers, settings: SharedSettings, was_member: bool) -> Self {
        Self {
            catalog: peers.member.catalog(),
            peers,
            settings,
            was_member,
            has_caught_up: AtomicBool::new(false),
        }
    }

    /// Runs until this node has caught up for the first time.
    pub(crate) async fn watch_start(self: Arc<Self>) {
        while !self.peers.is_caught_up() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.has_caught_up.store(true, Ordering::Release);
    }

    /// Commits `changes`, after the setting which records that the cluster has users.
    pub(crate) async fn commit(
        &self,
        changes: Vec<UserChange>,
        wait_max: Duration,
    ) -> Result<(), UsersError> {
        let member = &self.peers.member;
        let from = member.status().settings;
        let current = ClusterSettings::decode(&from).map_err(unavailable)?;
        let mut settings = current.clone();
        settings.has_users = true;
        settings.mark_reconfigured();
        if settings != current {
            let changed = member.change_settings(from, settings.encode().into(), wait_max);
            changed.await.map_err(unavailable)?;
        }
        member
            .change_catalog(CatalogChange::Users(changes), wait_max)
            .await?;
        Ok(())
    }

    async fn confirm(&self, node: NodeId) -> bool {
        let member = &self.peers.member;
        if node == self.peers.node {
            return member.catch_up(CONFIRM_MAX).await.is_ok();
        }
        let request = PeerRequest::Monitor(MonitorCall::CatchUp);
        let response = peer::call(member, node, &request, CONFIRM_MAX).await;
        matches!(
            response,
            Ok(PeerResponse::Monitor(MonitorResponse::CaughtUp(true)))
        )
    }
}

#[async_impl]
impl UserStore for ClusterUsers {
    fn is_current(&self) -> bool {
        let (member, settings) = (&self.peers.member, self.settings.get());
        match self.has_caught_up.load(Ordering::Acquire) {
            _ if settings.is_loading() => false,
            true => !settings.has_users || member.keeps_up() || member.status().leader.is_none(),
            false => (self.was_member && !settings.has_users) || self.peers.is_caught_up(),
        }
    }

    fn digest(&self) -> u64 {
        self.catalog.borrow().users().digest()
    }

    fn find(&self, name: &str) -> Option<Bytes> {
        self.catalog.borrow().users().get(name).cloned()
    }

    async fn read(&self, wait_max: Duration) -> Result<UserRecords, UsersError> {
        self.peers
            .member
            .catch_up(wait_max)
            .await
            .map_err(unavailable)?;
        Ok(self.catalog.borrow().users().clone())
    }

    async fn change(
        &self,
        change: UserChange,
        wait_max: Duration,
    ) -> Result<Vec<NodeId>, UsersError> {
        if self.settings.get().is_loading() {
            return Err(unavailable(sqlrep_engine::requests::Closed::Pending));
        }
        if change.from.is_none() && self.catalog.borrow().users().all().len() >= USERS_MAX {
            return Err(UsersError::Rejected(format!(
                "the cluster has its maximum of {USERS_MAX} users"
            )));
        }
        self.commit(vec![change], wait_max).await?;
        let cluster = self.peers.member.membership().borrow().clone();
        let if_missing =
            |node: NodeId| async move { (!self.confirm(node).await).then(|| node.name()) };
        let missing = join_all(
            Vec::from_iter(cluster.members.keys().copied())
                .into_iter()
                .map(if_missing),
        )
        .await;
        Ok(missing.into_iter().flatten().collect())
    }
}
