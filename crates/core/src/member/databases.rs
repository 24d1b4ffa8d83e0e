//! The methods of [`Member`] for the named databases.

use crate::member::Member;
use crate::state::Catalog;
use crate::{Binding, CatalogChange, CatalogError, EntryId, ReadError, StateMachine, WriteError};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The database that a handle's reads, writes, transactions and loads concern.
#[derive(Clone, Copy, Default)]
pub(super) struct Scope {
    pub(super) binding: Binding,
    /// Number of snapshots that had been installed when the database's machine was opened.
    installs: u64,
}

impl<M: StateMachine> Member<M> {
    /// Returns a channel for watching the catalog as of the last entry applied on this node.
    #[doc(hidden)]
    #[must_use]
    pub fn catalog(&self) -> watch::Receiver<Catalog> {
        self.inner.state.catalog.subscribe()
    }

    /// Changes the catalog exactly once, through the leader. Returns the database's new binding,
    /// and the entry of the change, which this node may not have applied yet. An open transaction
    /// of the database is rolled back. All members must run a release that supports such entries.
    ///
    /// # Errors
    ///
    /// Can return any [`CatalogError`].
    #[doc(hidden)]
    pub async fn change_catalog(
        &self,
        change: CatalogChange,
        wait_max: Duration,
    ) -> Result<(Binding, EntryId), CatalogError> {
        Box::pin(self.inner.writes.change_catalog(change, wait_max)).await
    }

    /// Returns a handle for a named database, and the machine from which to read it. Once the
    /// handle is no longer [bound](Self::is_bound), it can't read or write.
    ///
    /// # Errors
    ///
    /// Returns [`ReadError::Unbound`] unless this node's catalog has `binding`. Also fails if this
    /// node is out of service, or can't open the database.
    #[doc(hidden)]
    pub async fn open_database(&self, binding: Binding) -> Result<(Self, Arc<M>), ReadError> {
        let state = &self.inner.state;
        if !state.serves() {
            return Err(ReadError::Quarantined);
        }
        if !state.catalog.borrow().is_bound(binding) {
            return Err(ReadError::Unbound);
        }
        let opened = state.open_machine(binding.id).await;
        let (machine, installs) = opened.map_err(|error| match error {
            WriteError::Overloaded => ReadError::Overloaded,
            WriteError::Failed { what } => ReadError::Failed { what },
            _ => ReadError::Stopped,
        })?;
        let scope = Scope { binding, installs };
        Ok((
            Self {
                scope,
                ..self.clone()
            },
            machine,
        ))
    }

    /// Returns the database that this handle concerns.
    #[doc(hidden)]
    #[must_use]
    pub const fn binding(&self) -> Binding {
        self.scope.binding
    }

    /// Returns whether this handle's database still has its binding and its machine.
    #[doc(hidden)]
    #[must_use]
    pub fn is_bound(&self) -> bool {
        let (state, Scope { binding, installs }) = (&self.inner.state, self.scope);
        binding == Binding::default()
            || (state.is_bound(binding) && installs == state.writing.installs())
    }

    /// Must follow the wait of a read, which brings the catalog up to date too.
    pub(super) fn check_bound(&self) -> Result<(), ReadError> {
        self.is_bound().then_some(()).ok_or(ReadError::Unbound)
    }
}
