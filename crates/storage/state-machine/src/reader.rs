//! A reader connection that reopens itself after snapshot installs, failures and changes to the
//! cluster settings.
//!
//! Invariant: each result comes from a single generation. SQLite validates its page cache by the
//! change counter alone, and two generations can have equal counters but different pages, so a
//! connection is never reused across generations.

use crate::ReplicaError;
use crate::reader_settings::ReaderSettings;
use sqlrep_env::{Env, Lock};
use sqlrep_sql::{Functions, ReadLimits, Reader, Reply, Request, SqlFailure, SqlSettings};
use sqlrep_store::Store;
use sqlrep_vfs::MemoryPool;
use sqlrep_vfs::rusqlite::InterruptHandle;
use std::sync::{Arc, MutexGuard};

/// Reads the newest applied state, on the caller's thread.
pub struct LocalReader {
    store: Arc<Store>,
    env: Env,
    settings: ReaderSettings,
    functions: Functions,
    pool: Arc<MemoryPool>,
    open: Option<Open>,
    stop: Arc<Stop>,
}

struct Open {
    generation: u64,
    settings: Arc<SqlSettings>,
    reader: Reader,
}

/// A handle for interrupting a reader's query from another thread.
#[derive(Default)]
pub(crate) struct Stop(Lock<Option<InterruptHandle>>);

impl Stop {
    fn handle(&self) -> MutexGuard<'_, Option<InterruptHandle>> {
        self.0.lock()
    }

    pub(crate) fn interrupt(&self) {
        if let Some(handle) = &*self.handle() {
            handle.interrupt();
        }
    }
}

impl LocalReader {
    /// Creates a reader. The connection is opened by the first read.
    pub(crate) fn new(
        store: &Arc<Store>,
        env: &Env,
        settings: ReaderSettings,
        functions: &Functions,
        pool: &Arc<MemoryPool>,
    ) -> Self {
        Self {
            store: store.clone(),
            env: env.clone(),
            settings,
            functions: functions.clone(),
            pool: pool.clone(),
            open: None,
            stop: Arc::default(),
        }
    }

    /// Closes the connection. The next read reopens it.
    pub(crate) fn close(&mut self) {
        self.open = None;
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.open.as_ref().map_or(0, |it| it.reader.memory_bytes())
    }

    pub(crate) fn stop(&self) -> Arc<Stop> {
        self.stop.clone()
    }

    /// Makes the [`Stop`] of `other` interrupt this reader, until `other` arms it again.
    pub(crate) fn take_over_stop(&mut self, other: &Self) {
        self.stop = other.stop();
        self.arm_stop();
    }

    pub(crate) fn arm_stop(&self) {
        *self.stop.handle() = self
            .open
            .as_ref()
            .map(|open| open.reader.interrupt_handle());
    }

    /// Runs a read-only request. All of its statements see the same applied state.
    ///
    /// # Errors
    ///
    /// Returns failures that are local to this node. The next read opens a new connection.
    pub fn run(&mut self, request: &Request, limits: &ReadLimits) -> Result<Reply, ReplicaError> {
        self.with(|reader| reader.run(request, limits))
    }

    /// Returns whether SQLite considers `request` read-only under the current schema.
    ///
    /// # Errors
    ///
    /// See [`run`](Self::run).
    pub fn is_read_only(&mut self, request: &Request) -> Result<bool, ReplicaError> {
        self.with(|reader| reader.is_read_only(request))
    }

    /// Calls `act` with the connection. Retries if a snapshot was installed during the call,
    /// because the result could mix both generations.
    fn with<T>(
        &mut self,
        act: impl Fn(&mut Reader) -> Result<T, SqlFailure>,
    ) -> Result<T, ReplicaError> {
        loop {
            let generation = self.store.generation();
            let outcome = self
                .connection(generation)
                .and_then(|reader| Ok(act(reader)?));
            let same = self.store.generation() == generation;
            if outcome.is_err() || !same {
                self.open = None;
            }
            if same {
                return outcome;
            }
        }
    }

    fn connection(&mut self, generation: u64) -> Result<&mut Reader, ReplicaError> {
        let settings = self.settings.current();
        self.open.take_if(|open| {
            open.generation != generation
                || !Arc::ptr_eq(&open.settings, &settings)
                || !open.reader.is_reusable()
        });
        let open = match self.open.take() {
            Some(open) => open,
            None => {
                let reader = Reader::open(&self.store, &self.env, &settings)?;
                let reader = reader.with_functions(&self.functions)?;
                let reader = reader.with_memory_pool(&self.pool);
                *self.stop.handle() = Some(reader.interrupt_handle());
                Open {
                    generation,
                    settings,
                    reader,
                }
            }
        };
        Ok(&mut self.open.insert(open).reader)
    }
}
