//! The methods through which an application uses mounts and initial data, and runs background tasks
//! such as VACUUM and uploads of the whole database.

use super::handle::Node;
use super::named_mount::NamedMounts;
use crate::initial_data::InitialData;
use crate::{NodeError, PageService, PageServiceOptions};
use futures_util::future::BoxFuture;
use sqlrep_backup::BackupError;
use sqlrep_core::{ReadLevel, Term};
use sqlrep_service::{AutoBackupStatus, FileError, Task, TaskOutcome};
use sqlrep_uploader::confirm_leadership;

impl Node {
    /// Returns a service for the connections of `libsqlrep`. Its background task runs on the
    /// current runtime, and the service ends when the node stops.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Rejected`] in statement mode, or if the board can't be written.
    pub fn page_service(&self, options: PageServiceOptions) -> Result<PageService, NodeError> {
        let database = &self.service.database;
        let mounts = (self.service.extras.mounts).of(&database.peers, &database.storage);
        PageService::start(mounts, &self.pages_stop.downgrade(), options)
    }

    /// Returns the source of the page services for named databases.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Rejected`] in statement mode.
    pub fn named_mounts(&self) -> Result<NamedMounts, NodeError> {
        NamedMounts::new(&self.service, self.pages_stop.downgrade())
    }

    /// Returns the databases of the cluster.
    #[must_use]
    pub fn catalog(&self) -> &dyn sqlrep_service::catalog::Catalog {
        &*self.service
    }

    /// Returns a handle to the cluster's initial data.
    #[must_use]
    pub fn initial_data(&self) -> InitialData {
        let database = &self.service.database;
        InitialData {
            state: self.service.extras.initial_data.clone(),
            gate: database.gate.clone(),
            loads: database.loads.clone(),
            named: self.service.named_services.clone(),
            settings: self.service.settings.clone(),
            users: self.service.users.clone(),
        }
    }

    /// Compacts the cluster's database like `VACUUM`, but preserves the rowids of all tables. Other
    /// writes wait in the meantime.
    ///
    /// # Errors
    ///
    /// Nothing has changed unless the error is [`FileError::Unknown`].
    pub async fn vacuum(&self) -> Result<(), FileError> {
        self.vacuum_boxed().await
    }

    fn vacuum_boxed(&self) -> BoxFuture<'_, Result<(), FileError>> {
        Box::pin(self.service.database.vacuum.run())
    }

    /// Confirms with a majority that this node is the leader, and returns its term. On success the
    /// node has applied every write that was acknowledged before the call.
    ///
    /// # Errors
    ///
    /// Fails if this node isn't the leader, or if no majority responds within ten seconds.
    pub fn confirm_leadership(&self) -> BoxFuture<'_, Result<Term, BackupError>> {
        let member = &self.service.peers.member;
        Box::pin(confirm_leadership(member, ReadLevel::Linearizable))
    }

    /// Publishes the state of scheduled uploads in this node's status.
    pub fn report_auto_backup(&self, status: AutoBackupStatus) {
        self.service
            .extras
            .backups
            .scheduled
            .send_replace(Some(status));
    }

    /// Records a run of a background task in this node's status and metrics.
    pub fn report_task(&self, task: Task, outcome: TaskOutcome) {
        self.service.info.tasks.record(task, outcome);
    }
}
