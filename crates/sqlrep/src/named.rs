//! Opens, creates and deletes databases by name.

use crate::backend::{Backend, QUEUED_TRANSACTIONS_MAX, Stage};
use crate::database::{DEFAULT_TIMEOUT, Database};
use crate::error::{Error, Result};
use crate::{Node, Pending};
use sqlrep_service::catalog::{Catalog, DatabaseError, Handle};
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// What the clones of a handle to a database share. It holds no resource of the node.
#[derive(Debug)]
pub(crate) struct Named {
    pub(crate) name: String,
    /// Limits the write transactions that wait for this database's writer.
    pub(crate) transactions: Semaphore,
}

impl Named {
    pub(crate) fn new(name: &str) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_owned(),
            transactions: Semaphore::new(QUEUED_TRANSACTIONS_MAX as usize),
        })
    }
}

#[derive(Clone, Copy)]
enum Action {
    Open,
    Create,
    Delete,
}

impl Node {
    /// Returns a handle to the database with this name, or [`Error::Rejected`] if there is none.
    /// The cluster setting `databases` must be on. Each call and each transaction reaches the
    /// database that has the name when it begins.
    pub fn open_database(&self, name: &str) -> Pending<'static, Database> {
        self.act(Action::Open, name)
    }

    /// Creates an empty database and returns a handle to it, or [`Error::Rejected`] if the name is
    /// taken or invalid.
    pub fn create_database(&self, name: &str) -> Pending<'static, Database> {
        self.act(Action::Create, name)
    }

    /// Deletes a database. `sqlrep db undelete` can bring it back for 24 hours.
    pub fn delete_database(&self, name: &str) -> Pending<'static, ()> {
        let deleted = self.act(Action::Delete, name);
        Box::pin(async move { deleted.await.map(drop) })
    }

    fn act(&self, action: Action, name: &str) -> Pending<'static, Database> {
        let (lifecycle, name) = (self.lifecycle.clone(), name.to_owned());
        let named = match name == self.default.name {
            true => self.default.clone(),
            false => Named::new(&name),
        };
        Box::pin(async move {
            let backend = lifecycle.borrow().clone()?;
            let own = backend.clone();
            let done = backend.run(async move {
                let _call = own.calls.try_read().map_err(|_| Error::Stopped)?;
                own.act(action, &name, Instant::now() + DEFAULT_TIMEOUT)
                    .await
            });
            let done = done.await;
            done.ok_or_else(|| Error::interrupted(&Error::Stopped))??;
            Ok(Database::new(lifecycle, named))
        })
    }
}

impl Backend {
    /// Looks up the database that has `name` now.
    pub(crate) async fn open(&self, name: &str, deadline: Instant) -> Result<Handle> {
        if let Some(handle) = self.handles.permanent(name) {
            return Ok(handle.clone());
        }
        self.with_catalog(name, deadline, |_| self.handles.open(name))
            .await
    }

    async fn act(&self, action: Action, name: &str, deadline: Instant) -> Result<()> {
        let changed = match action {
            Action::Open => return self.open(name, deadline).await.map(drop),
            Action::Create => {
                self.with_catalog(name, deadline, |catalog| catalog.create(name))
                    .await
            }
            Action::Delete => {
                self.with_catalog(name, deadline, |catalog| catalog.delete(name))
                    .await
            }
        };
        changed.map(drop)
    }

    /// Runs `call`, and repeats it while that is safe.
    async fn with_catalog<'a, T, F: Future<Output = Result<T, DatabaseError>>>(
        &'a self,
        name: &str,
        deadline: Instant,
        call: impl Fn(&'a dyn Catalog) -> F,
    ) -> Result<T> {
        self.wait_for(Stage::Joined, deadline).await?;
        let convert = |error: DatabaseError| {
            Error::by_retry(error.retry(), format!("database {name:?}: {error}"))
        };
        let catalog = self.admin.catalog().ok_or(DatabaseError::Disabled);
        let (catalog, mut failures) = (catalog.map_err(convert)?, 0);
        loop {
            match call(catalog).await {
                Ok(done) => return Ok(done),
                Err(error) => self.back_off(convert(error), failures, deadline).await?,
            }
            failures += 1;
        }
    }
}
