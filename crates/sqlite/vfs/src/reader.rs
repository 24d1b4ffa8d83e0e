//! The main file of a read-only connection, backed by a pinned version of the store.

use crate::code::Code;
use crate::context::Context;
use crate::page_source::{PageSource, read_from};
use sqlrep_store::{PageCount, PageNumber, Pin, PinKind};
use std::sync::Arc;

/// The version that a reader sees.
pub(crate) enum Reader {
    /// The latest applied entry, pinned while SQLite holds a lock.
    ///
    /// Invariant: `pinned` is set while the lock is SHARED, so a transaction sees a single version.
    Newest { pinned: Option<Pin> },
    /// A fixed version.
    At(Arc<dyn PageSource>),
}

impl Reader {
    /// Called when SQLite acquires the SHARED lock.
    pub(crate) fn lock_shared(&mut self, context: &Context) {
        if let Self::Newest { pinned } = self {
            pinned.get_or_insert_with(|| context.store().pin(PinKind::Sql));
        }
    }

    /// Called when SQLite releases its lock. SQLite also does this in the middle of a request if a
    /// statement exceeds a memory limit. The version then stays pinned for the next transaction,
    /// which continues the request.
    pub(crate) fn release(&mut self, context: &Context) {
        if let Self::Newest { pinned } = self
            && !context.meter().is_exceeded()
        {
            *pinned = None;
        }
    }

    /// Calls `act` with the pinned version. SQLite reads the header once without a lock when it
    /// opens the file; that read uses a temporary pin on the latest version.
    fn with_pin<T>(&self, context: &Context, act: impl FnOnce(&dyn PageSource) -> T) -> T {
        match self {
            Self::At(source) => act(&**source),
            Self::Newest { pinned: Some(pin) } => act(pin),
            Self::Newest { pinned: None } => act(&context.store().pin(PinKind::Sql)),
        }
    }

    pub(crate) fn count(&self, context: &Context) -> PageCount {
        self.with_pin(context, |pin| pin.page_count())
    }

    pub(crate) fn read(
        &self,
        context: &Context,
        page: PageNumber,
        offset: usize,
        buf: &mut [u8],
    ) -> Result<(), Code> {
        let read = self.with_pin(context, |pin| read_from(pin, page, offset, buf))?;
        read.map_err(|error| context.record_store_error(error, Code::READ))
    }
}
