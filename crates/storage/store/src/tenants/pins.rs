//! A pin on all tenants at one anchor, which opens a tenant only to read it or before it changes.

use super::{Rows, TenantState, Tenants};
use crate::{Pin, PinKind, StoreError};
use sqlrep_env::{DatabaseId, Lock};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// The state of every tenant at one anchor.
#[derive(Clone)]
pub struct TenantPins {
    pub(super) tenants: Arc<Tenants>,
    pub(super) pinned: Arc<Pinned>,
}

pub(super) struct Pinned {
    pub(super) rows: Rows,
    pub(super) kind: PinKind,
    /// The pins of the tenants whose anchors have moved on.
    pub(super) held: Lock<BTreeMap<DatabaseId, Arc<Pin>>>,
}

impl Pinned {
    /// Pins a tenant whose anchor is about to move. A tenant that isn't open can only be replaced
    /// or removed, which leaves its files as they are.
    pub(super) fn hold(&self, id: DatabaseId) {
        if let Some(generation) = self.rows.get(&id).and_then(|row| row.files.if_open()) {
            let pin = || {
                Arc::new(Pin::new(generation, self.kind, |state| {
                    state.anchor.clone()
                }))
            };
            self.held.lock().entry(id).or_insert_with(pin);
        }
    }
}

impl TenantPins {
    /// Returns the number of tenants.
    #[must_use]
    pub fn count(&self) -> usize {
        self.pinned.rows.size()
    }

    /// Returns the tenants in ascending order of their IDs, beginning with the one after `last`.
    pub fn after(
        &self,
        last: Option<DatabaseId>,
    ) -> impl Iterator<Item = (DatabaseId, &TenantState)> {
        let start = last.map_or(Bound::Unbounded, Bound::Excluded);
        let rows = self.pinned.rows.range((start, Bound::Unbounded));
        rows.map(|(id, row)| (*id, &row.state))
    }

    /// Returns a pin of the tenant `id`, which must be one of these tenants.
    ///
    /// # Errors
    ///
    /// Fails if the tenant's files are damaged or can't be read.
    pub fn pin(&self, id: DatabaseId) -> Result<Arc<Pin>, StoreError> {
        let Pinned { rows, kind, held } = &*self.pinned;
        let generation = rows[&id].files.open()?;
        // No anchor moves under this lock.
        let _state = self.tenants.state();
        let held = held.lock().get(&id).cloned();
        let anchor = || Arc::new(Pin::new(generation, *kind, |state| state.anchor.clone()));
        let pin = held.unwrap_or_else(anchor);
        assert_eq!(TenantState::of(pin.end()), rows[&id].state);
        Ok(pin)
    }

    /// Reads every page of the tenant `id`.
    ///
    /// # Errors
    ///
    /// Returns the first damage that it finds, or a disk error.
    pub fn verify(&self, id: DatabaseId) -> Result<(), StoreError> {
        let pin = self.pin(id)?;
        let damaged = pin.generation.damaged_pages(&pin.end)?;
        // Reading the page again returns its error, unless the cause was the pin's revocation.
        damaged
            .first()
            .map_or(Ok(()), |page| pin.read(*page, 0, &mut []))
    }
}
