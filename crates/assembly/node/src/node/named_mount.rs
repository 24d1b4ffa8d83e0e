//! Finds the database of a mount by its name.

use crate::service::NodeService;
use crate::{NodeError, PageService, PageServiceOptions};
use futures_util::future::BoxFuture;
use sqlrep_core::{Binding, DatabaseId};
use sqlrep_page_server::{MountRecord, Mounts, check_mode};
use sqlrep_pages_wire::singleton::{Reply, Request};
use sqlrep_service::catalog::{DEFAULT_DATABASE, DatabaseError};
use std::sync::{Arc, Weak};
use tokio::sync::watch;

/// The source of the page services for mounts. A service stops when its database loses
/// its name, or when this node installs a snapshot. The caller then starts another one.
pub struct NamedMounts {
    service: Weak<NodeService>,
    stop: Weak<watch::Sender<bool>>,
}

/// The database that has a mount's name.
pub struct MountedDatabase {
    id: DatabaseId,
    mounts: Arc<Mounts>,
    stop: Weak<watch::Sender<bool>>,
}

impl NamedMounts {
    pub(super) fn new(
        service: &Arc<NodeService>,
        stop: Weak<watch::Sender<bool>>,
    ) -> Result<Self, NodeError> {
        check_mode(service.database.storage.mode)?;
        Ok(Self {
            service: Arc::downgrade(service),
            stop,
        })
    }

    /// Serves the supervisor of a singleton. Returns `None` if the node has stopped.
    pub fn supervise(&self, request: Request) -> BoxFuture<'_, Option<Reply>> {
        Box::pin(async move {
            let mounts = self.service.upgrade()?.extras.mounts.clone();
            let mut stopping = self.stop.upgrade()?.subscribe();
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => None,
                reply = mounts.supervisors.serve(request) => Some(reply),
            }
        })
    }

    /// Sets or clears the problem of a directory's unreplicated files. It must be repeated.
    pub fn report_unreplicated(&self, directory: String, problem: Option<String>) {
        if let Some(node) = self.service.upgrade() {
            node.extras.mounts.unreplicated.report(directory, problem);
        }
    }

    /// Adds a mount to the node's status, with the name of its application and the revision of
    /// that application's set-up. Returns `None` if the node has stopped.
    #[must_use]
    pub fn list(
        &self,
        path: String,
        database: Option<String>,
        application: Option<(String, u64)>,
    ) -> Option<Arc<MountRecord>> {
        let node = self.service.upgrade()?;
        Some(node.extras.mounts.listing.add(path, database, application))
    }

    /// Looks a database up in the current catalog. The default database needs no leader.
    pub fn find<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<MountedDatabase, DatabaseError>> {
        Box::pin(async move {
            let node = self
                .service
                .upgrade()
                .filter(|_| self.stop.upgrade().is_some_and(|stop| !*stop.borrow()))
                .ok_or(sqlrep_core::ReadError::Stopped)?;
            let binding = match name {
                DEFAULT_DATABASE => Binding::default(),
                _ => node.named_services.look_up_usable(name).await?.binding,
            };
            let database = node.named_services.service(binding).await?;
            Ok(MountedDatabase {
                id: binding.id,
                mounts: node.extras.mounts.of(&database.peers, &database.storage),
                stop: self.stop.clone(),
            })
        })
    }
}

impl MountedDatabase {
    /// Returns the database's ID.
    #[must_use]
    pub fn id(&self) -> DatabaseId {
        self.id
    }

    /// Like [`Node::page_service`](crate::Node::page_service). The board must be a new file.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Rejected`] if the node is stopping, or if the board can't be written.
    pub fn serve(self, options: PageServiceOptions) -> Result<PageService, NodeError> {
        PageService::start(self.mounts, &self.stop, options)
    }
}
