//! Deprecated aliases for renamed items.

use crate::{CheckpointBacklog, Installer, Metadata, PageCount, Pin, Position, Store, StoreError};

/// Former name of [`Metadata`].
#[deprecated(note = "renamed to `Metadata`")]
pub type Side = Metadata;

/// Former name of [`CheckpointBacklog`].
#[deprecated(note = "renamed to `CheckpointBacklog`")]
pub type Due = CheckpointBacklog;

impl Installer {
    /// Former name of [`received_pages`](Self::received_pages).
    #[deprecated(note = "renamed to `received_pages`")]
    #[must_use]
    pub fn came(&self) -> PageCount {
        self.received_pages()
    }

    /// Former name of [`set_position`](Self::set_position).
    ///
    /// # Errors
    ///
    /// See [`set_position`](Self::set_position).
    #[deprecated(note = "renamed to `set_position`")]
    pub fn becomes(&mut self, position: Position, side: Metadata) -> Result<(), StoreError> {
        self.set_position(position, side)
    }
}

impl Store {
    /// Former name of [`is_memory_full`](Self::is_memory_full).
    #[deprecated(note = "renamed to `is_memory_full`")]
    #[must_use]
    pub fn hold(&self) -> bool {
        self.is_memory_full()
    }
}

impl Pin {
    /// Former name of [`is_revoked`](Self::is_revoked).
    #[deprecated(note = "renamed to `is_revoked`")]
    #[must_use]
    pub fn ended(&self) -> bool {
        self.is_revoked()
    }
}
