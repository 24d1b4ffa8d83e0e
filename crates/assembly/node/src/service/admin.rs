//! The components of a node, and its implementation of [`Admin`].

use super::database::DatabaseService;
use super::extras::Extras;
use super::named_services::NamedServices;
use super::problems::Problems;
use super::rewind::Rewind;
use super::status::{NodeInfo, service_role};
use crate::cluster::{
    ClusterUsers, Members, Probes, Roles, Secrets, SettingsChanges, checkpoint_all,
};
use crate::files::find_missing_parts;
use sqlrep_async_impl::async_impl;
use sqlrep_core::{Binding, ClusterId, Comparison, LogIndex, NodeId};
use sqlrep_engine::lazy_worker::LazyWorker;
use sqlrep_engine::peer::Peers;
use sqlrep_engine::session::SessionRouter;
use sqlrep_service::{
    Admin, AdminError, AutoBackupStatus, Backup, BackupOptions, ByteStream, ChangeFeed, FileError,
    Health, LoadOptions, Loaded, NodeStatus, Role as ServiceRole, Status, Task, TaskStatus,
};
use sqlrep_sql::Counters;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The components that a node has once, and its databases.
pub(crate) struct NodeService {
    pub(crate) peers: Peers,
    pub(crate) info: NodeInfo,
    pub(crate) members: Members,
    pub(crate) settings: Arc<SettingsChanges>,
    pub(crate) users: Arc<ClusterUsers>,
    pub(crate) secrets: Arc<Secrets>,
    /// Inspects files for the tasks on Raft's thread.
    pub(crate) inspector: Arc<LazyWorker>,
    pub(crate) probes: Probes,
    pub(crate) problems: Problems,
    pub(crate) roles: Arc<Roles>,
    pub(crate) sessions: SessionRouter,
    /// The default database.
    pub(crate) database: Arc<DatabaseService>,
    pub(crate) extras: Extras,
    pub(crate) named_services: Arc<NamedServices>,
}

#[async_impl]
impl Admin for NodeService {
    fn status(&self) -> Status {
        self.info
            .status(&self.members, &self.database, &self.extras)
    }

    fn role(&self) -> ServiceRole {
        service_role(self.peers.member.role())
    }

    fn writer_holder(&self) -> Option<sqlrep_core::WriterHolder> {
        self.peers.member.writer_holder()
    }

    fn monitor(&self) -> Option<&dyn sqlrep_service::monitor::Monitor> {
        Some(self)
    }

    fn catalog(&self) -> Option<&dyn sqlrep_service::catalog::Catalog> {
        Some(self)
    }

    fn users(&self) -> Option<Arc<dyn sqlrep_service::users::UserStore>> {
        Some(self.users.clone())
    }

    fn cluster(&self) -> ClusterId {
        self.peers.member.cluster()
    }

    fn applied_index(&self) -> Option<LogIndex> {
        self.peers
            .member
            .applied()
            .borrow()
            .map(|entry| entry.index)
    }

    async fn nodes(&self, wait_max: Duration) -> Vec<NodeStatus> {
        self.members.nodes(wait_max).await
    }

    async fn health(&self, sync: bool, wait_max: Duration) -> Health {
        self.probes.health(sync, wait_max).await
    }

    async fn leader(&self, wait_max: Duration) -> Option<NodeStatus> {
        self.members.leader(wait_max).await
    }

    async fn advertised_address(
        &self,
        node: NodeId,
        protocol: &str,
        wait_max: Duration,
    ) -> Result<Option<String>, AdminError> {
        self.members
            .advertised_address(node, protocol, wait_max)
            .await
    }

    async fn compare(&self, wait_max: Duration) -> Comparison {
        self.members.compare(wait_max).await
    }

    async fn remove(&self, node: NodeId, wait_max: Duration) -> Result<(), AdminError> {
        self.members.remove(node, wait_max).await
    }

    async fn set_vote(
        &self,
        node: NodeId,
        votes: bool,
        wait_max: Duration,
    ) -> Result<(), AdminError> {
        self.members.set_vote(node, votes, wait_max).await
    }

    async fn step_down(&self, to: Option<NodeId>, wait_max: Duration) -> Result<(), AdminError> {
        self.members.step_down(to, wait_max).await?;
        Box::pin(self.extras.mounts.supervisors.overrule(wait_max)).await;
        Ok(())
    }

    async fn checkpoint(&self) -> Result<bool, AdminError> {
        Box::pin(checkpoint_all(&self.peers.member, &self.database.storage)).await
    }

    async fn change_settings(
        &self,
        values: BTreeMap<String, String>,
        wait_max: Duration,
    ) -> Result<BTreeMap<String, String>, AdminError> {
        self.settings.change(&values, wait_max).await
    }

    async fn backup(&self, options: BackupOptions) -> Result<Backup, FileError> {
        self.database.downloads.stream(options).await
    }

    fn auto_backup_status(&self) -> Option<AutoBackupStatus> {
        self.extras.backups.scheduled.borrow().clone()
    }

    fn tasks(&self) -> BTreeMap<Task, TaskStatus> {
        self.info.tasks.statuses()
    }

    fn extensions(&self) -> sqlrep_service::ExtensionStatus {
        self.info.extensions.status(&self.info.directory_path)
    }

    fn backed_up_index(&self) -> Option<LogIndex> {
        self.extras.backups.continuous.as_ref()?.index()
    }

    fn change_feed(&self) -> Option<Arc<dyn ChangeFeed>> {
        Some(self.extras.feed.of(Binding::default()))
    }

    async fn backed_up(&self, index: LogIndex, wait_max: Duration) -> Result<(), AdminError> {
        self.extras.backups.wait_until_stored(index, wait_max).await
    }

    async fn load(
        &self,
        file: Box<dyn ByteStream>,
        options: LoadOptions,
    ) -> Result<Loaded, FileError> {
        Ok(self.load_with_counters(file, options).await?.0)
    }

    async fn load_with_counters(
        &self,
        file: Box<dyn ByteStream>,
        options: LoadOptions,
    ) -> Result<(Loaded, Counters), FileError> {
        self.database.loads.load(file, options).await
    }

    async fn rewind(
        &self,
        options: sqlrep_service::RewindOptions,
    ) -> Result<sqlrep_service::Rewound, FileError> {
        let (database, backups) = (&*self.database, &*self.extras.backups);
        Rewind { database, backups }.run(options).await
    }

    async fn missing_parts(&self) -> Result<Vec<String>, FileError> {
        find_missing_parts(&self.database.storage.replica).await
    }
}
