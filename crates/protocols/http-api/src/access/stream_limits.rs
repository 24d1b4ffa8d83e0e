//! The limits that all change streams of a server share, and the signal that ends the streams.
//!
//! Streams have their own memory budget, so that they never cause a query to be rejected.

use crate::Options;
use crate::response::ApiError;
use sqlrep_core::DatabaseId;
use sqlrep_env::{PoolShare, Shares};
use sqlrep_service::FeedError;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// Streams may use one in this many of the server's connections, and as large a share of the size
/// of its budget for responses.
const SERVER_SHARES: usize = 4;

/// A stream is charged at most one of this many shares, so that even a tiny budget serves several
/// streams. With the smallest `--memory`, a share exceeds what a stream holds.
const BUDGET_SHARES: usize = 4;

/// Memory for the buffers of a stream that is in the middle of a batch.
const BUFFER_BYTES: usize = 192 << 10;

/// Maximum number of chunks that are rendered from the disk at a time.
const RENDERERS_MAX: usize = 2;

/// The state that the streams of a server share.
pub(crate) struct Streams {
    slots: Arc<Shares>,
    /// One permit for each byte that streams hold between the chunks of a batch.
    memory: Arc<Semaphore>,
    charge_max: u32,
    /// One permit for each chunk that may be rendered from the disk.
    pub(crate) renderers: Arc<Semaphore>,
    is_closed: watch::Sender<bool>,
}

/// The admission of one stream. The stream counts as open until this value is dropped.
pub(crate) struct Slot {
    pub(crate) streams: Arc<Streams>,
    _share: PoolShare,
}

impl Streams {
    pub(crate) fn new(options: &Options) -> Arc<Self> {
        let share = |all: usize| (all / SERVER_SHARES).clamp(1, Semaphore::MAX_PERMITS);
        let (slots_max, bytes) = (
            share(options.connections_max),
            share(options.responses_bytes_max),
        );
        Arc::new(Self {
            slots: Shares::new(slots_max),
            memory: Arc::new(Semaphore::new(bytes)),
            charge_max: u32::try_from(bytes.div_ceil(BUDGET_SHARES)).unwrap_or(u32::MAX),
            renderers: Arc::new(Semaphore::new(RENDERERS_MAX)),
            is_closed: watch::Sender::new(false),
        })
    }

    /// Returns the number of open streams.
    pub(crate) fn count(&self) -> usize {
        self.slots.total()
    }

    /// Ends all streams, including those that open later.
    pub(crate) fn close(&self) {
        self.is_closed.send_replace(true);
    }

    /// Waits for [`close`](Self::close), and returns the error with which streams then end.
    pub(crate) async fn closed(&self) -> ApiError {
        let mut receiver = self.is_closed.subscribe();
        let closed = receiver.wait_for(|is_closed| *is_closed).await;
        drop(closed.expect("the sender outlives this call"));
        FeedError::Unavailable("the node is shutting down".to_owned()).into()
    }

    pub(crate) fn admit(self: &Arc<Self>, database: DatabaseId) -> Result<Slot, ApiError> {
        let limit = self.slots.limit();
        let share = self.slots.take(database, 1);
        Ok(Slot {
            _share: share.ok_or(ApiError::TooManyStreams { limit })?,
            streams: self.clone(),
        })
    }

    fn charge(&self, bytes: usize) -> u32 {
        u32::try_from(bytes + BUFFER_BYTES).map_or(self.charge_max, |all| all.min(self.charge_max))
    }

    /// Reserves the memory for a batch without waiting. `earlier` is used if it is large enough.
    pub(crate) fn try_reserve(
        &self,
        bytes: usize,
        earlier: Option<OwnedSemaphorePermit>,
    ) -> Option<OwnedSemaphorePermit> {
        let charge = self.charge(bytes);
        let enough = earlier.filter(|earlier| earlier.num_permits() >= charge as usize);
        enough.or_else(|| self.memory.clone().try_acquire_many_owned(charge).ok())
    }

    /// Waits until the memory for a batch is free, and reserves it.
    pub(crate) async fn reserve(&self, bytes: usize) -> OwnedSemaphorePermit {
        let permit = self.memory.clone().acquire_many_owned(self.charge(bytes));
        permit.await.expect("the semaphore is never closed")
    }
}
