//! The reader connections of one named database, which run on the workers of the default database's
//! pool.

use crate::idle_list::IdleList;
use crate::{LocalReader, Replica};
use sqlrep_core::DatabaseId;
use sqlrep_env::Lock;
use sqlrep_sql::SqlSettings;
use std::sync::Arc;

/// The idle connections of all named databases. Each has a page cache, which no other budget
/// counts.
#[derive(Clone)]
pub(crate) struct IdleReaders(Arc<Lock<IdleList<Box<LocalReader>>>>);

impl IdleReaders {
    pub(crate) fn new(replica: &Replica, readers: usize) -> Self {
        let bytes_max = replica.sql_memory().idle_bytes_max();
        Self(Arc::new(Lock::new(IdleList::new(bytes_max, readers))))
    }
}

pub(crate) struct NamedReaders {
    replica: Arc<Replica>,
    settings: SqlSettings,
    idle: IdleReaders,
    /// The named database's ID wouldn't do, because a snapshot gives the named database another
    /// store.
    owner: u64,
}

impl NamedReaders {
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

impl Drop for NamedReaders {
    fn drop(&mut self) {
        while self.take().is_some() {}
    }
}

/// Calls `read` with a connection of `named` in place of `own`, or else with `own`.
pub(crate) fn with_reader<T>(
    own: &mut LocalReader,
    named: Option<&NamedReaders>,
    read: impl FnOnce(&mut LocalReader) -> T,
) -> T {
    let Some(named) = named else {
        return read(own);
    };
    let open = || Box::new(named.replica.reader(&named.settings));
    let mut reader = named.take().unwrap_or_else(open);
    reader.take_over_stop(own);
    let result = read(&mut reader);
    own.arm_stop();
    let bytes = reader.memory_bytes();
    let evicted = named.idle.0.lock().put(named.owner, reader, bytes);
    // Closing connections takes too long for the lock.
    drop(evicted);
    result
}
