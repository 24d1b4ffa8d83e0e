//! The components of the named databases that are in use.
//!
//! Invariant: a [`DatabaseService`] has no state that a later call depends on, so it can be dropped
//! at any time, and two can exist for one database.

use super::database::DatabaseService;
use super::extras::Extras;
use super::factory::DatabaseFactory;
use crate::QUERY_WAIT_MAX;
use sqlrep_core::{Binding, DatabaseId, ReadBound, ReadError, ReadLevel};
use sqlrep_engine::peer::Peers;
use sqlrep_engine::storage::Storage;
use sqlrep_env::{Capacity, Lock};
use sqlrep_feed::Feed;
use sqlrep_uploader::Backups;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Default)]
struct Open {
    /// The services, each with the value of `uses` at its last use.
    services: BTreeMap<DatabaseId, (Arc<DatabaseService>, u64)>,
    uses: u64,
}

pub(crate) struct NamedServices {
    pub(super) peers: Peers,
    pub(super) default: Arc<DatabaseService>,
    pub(super) backups: Arc<Backups>,
    pub(super) feed: Arc<Feed>,
    factory: DatabaseFactory,
    open: Lock<Open>,
}

impl NamedServices {
    pub(crate) fn new(
        peers: Peers,
        default: Arc<DatabaseService>,
        extras: &Extras,
        factory: DatabaseFactory,
    ) -> Arc<Self> {
        Arc::new(Self {
            peers,
            default,
            backups: extras.backups.clone(),
            feed: extras.feed.clone(),
            factory,
            open: Lock::default(),
        })
    }

    /// Returns the binding of a live database in this node's catalog, which may be outdated.
    pub(super) fn find(&self, name: &str) -> Option<Binding> {
        match name {
            sqlrep_service::catalog::DEFAULT_DATABASE => Some(Binding::default()),
            _ => Some(self.peers.member.catalog().borrow().find(name)?.binding),
        }
    }

    /// Waits until this node's catalog has every change that had completed before the call.
    pub(super) async fn refresh(&self) -> Result<(), ReadError> {
        let bound = ReadBound {
            wait_max: Some(QUERY_WAIT_MAX),
            ..ReadBound::default()
        };
        let permit = self.peers.member.permit(ReadLevel::Linearizable, bound);
        Box::pin(permit).await.map(drop)
    }

    /// Returns the components of a database, if this node's catalog has `binding`.
    pub(crate) async fn service(
        &self,
        binding: Binding,
    ) -> Result<Arc<DatabaseService>, ReadError> {
        match self.cached(binding) {
            Some(service) => Ok(service),
            None => Box::pin(self.open(binding)).await,
        }
    }

    fn cached(&self, binding: Binding) -> Option<Arc<DatabaseService>> {
        if binding.id == DatabaseId::DEFAULT {
            return Some(self.default.clone());
        }
        let Open { services, uses } = &mut *self.open.lock();
        let (service, used) = services.get_mut(&binding.id)?;
        *uses += 1;
        *used = *uses;
        (service.member.binding() == binding && service.member.is_bound()).then(|| service.clone())
    }

    async fn open(&self, binding: Binding) -> Result<Arc<DatabaseService>, ReadError> {
        let (member, machine) = self.peers.member.open_database(binding).await?;
        let storage = Storage {
            replica: machine.replica().clone(),
            ..self.default.storage.clone()
        };
        let settings = storage.settings.get().sql.clone();
        let readers = (self.default.queries.readers).for_named(storage.replica.clone(), settings);
        let peers = Peers {
            member,
            ..self.peers.clone()
        };
        let service = Arc::new(self.factory.create(&peers, storage, readers, false));
        let mut open = self.open.lock();
        let mut closed = Vec::new();
        // Otherwise the catalog may have changed since `close_unbound` last looked.
        if service.member.is_bound() {
            let entry = (service.clone(), open.uses);
            closed.extend(open.services.insert(binding.id, entry));
        }
        let executor = &self.default.storage.env().executor;
        if executor.exceeds(Capacity::OpenDatabases, open.services.len()) {
            let oldest = open.services.iter().min_by_key(|(_, (_, used))| *used);
            let oldest = oldest.map_or(binding.id, |(id, _)| *id);
            closed.extend(open.services.remove(&oldest));
        }
        // Closing connections takes too long for the lock.
        drop(open);
        Ok(service)
    }

    /// Closes the databases that lose their binding, whose files could otherwise not be deleted.
    pub(crate) async fn close_unbound(self: Arc<Self>) {
        let mut catalog = self.peers.member.catalog();
        while catalog.changed().await.is_ok() {
            let mut open = self.open.lock();
            let unbound = open
                .services
                .extract_if(.., |_, (it, _)| !it.member.is_bound());
            let _closed: Vec<_> = unbound.collect();
            drop(open);
        }
    }
}
