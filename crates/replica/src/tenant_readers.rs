//! The reader connections of one tenant, which run on the workers of the default database's pool.

use crate::idle_list::IdleList;
use crate::{LocalReader, Replica};
use sqlrep_core::DatabaseId;
use sqlrep_env::Lock;
use sqlrep_sql::SqlSettings;
use std::sync::Arc;

/// The idle connections of all tenants. Each has a page cache, which no other budget counts.
#[derive(Clone)]
pub(crate) struct IdleReaders(Arc<Lock<IdleList<Box<LocalReader>>>>);

impl IdleReaders {
    pub(crate) fn new(replica: &Replica, readers: usize) -> Self {
        let bytes_max = replica.sql_memory().idle_bytes_max();
        Self(Arc::new(Lock::new(IdleList::new(bytes_max, readers))))
    }
}

pub(crate) struct TenantReaders {
    replica: Arc<Replica>,
    settings: SqlSettings,
    idle: IdleReaders,
    /// The tenant's ID wouldn't do, because a snapshot gives the tenant another store.
    owner: u64,
}

impl TenantReaders {
    pub(crate) fn new(
        replica: Arc<Replica>,
        settings: SqlSettings,
        idle: IdleReaders,
    ) -> Arc<Self> {
        let owner = idle.0.lock().new_owner();
        Arc::new(Self {
            replica,
            settings,
            idle,
            owner,
        })
    }

    pub(crate) fn id(&self) -> DatabaseId {
        self.replica.store().id()
    }

    fn take(&self) -> Option<Box<LocalReader>> {
        self.idle.0.lock().take(self.owner)
    }
}

impl Drop for TenantReaders {
    fn drop(&mut self) {
        while self.take().is_some() {}
    }
}

/// Calls `read` with a connection of `tenant` in place of `own`, or else with `own`.
pub(crate) fn with_reader<T>(
    own: &mut LocalReader,
    tenant: Option<&TenantReaders>,
    read: impl FnOnce(&mut LocalReader) -> T,
) -> T {
    let Some(tenant) = tenant else {
        return read(own);
    };
    let open = || Box::new(tenant.replica.reader(&tenant.settings));
    let mut reader = tenant.take().unwrap_or_else(open);
    reader.take_over_stop(own);
    let result = read(&mut reader);
    own.arm_stop();
    let bytes = reader.memory_bytes();
    let evicted = tenant.idle.0.lock().put(tenant.owner, reader, bytes);
    // Closing connections takes too long for the lock.
    drop(evicted);
    result
}
