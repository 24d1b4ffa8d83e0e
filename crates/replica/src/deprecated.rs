//! Deprecated aliases of renamed public items.
#![allow(
    clippy::missing_errors_doc,
    reason = "errors are documented under the new names"
)]

use crate::{ContextGenerator, DatabaseImage, Readers, Replica, ReplicaError, Sink};
use bytes::Bytes;
use sqlrep_sql::{ExecutionContext, ReadLimits, Reply, Request};

/// Renamed to [`ContextGenerator`].
#[deprecated(note = "renamed to `ContextGenerator`")]
pub type Scenes = ContextGenerator;

impl ContextGenerator {
    /// Renamed to [`generate`](Self::generate).
    #[deprecated(note = "renamed to `generate`")]
    pub fn draw(&mut self) -> ExecutionContext {
        self.generate()
    }
}

impl DatabaseImage {
    /// Renamed to [`next_chunk`](Self::next_chunk).
    #[deprecated(note = "renamed to `next_chunk`")]
    pub fn next_piece(&mut self) -> Result<Option<Bytes>, ReplicaError> {
        self.next_chunk()
    }
}

impl Readers {
    /// Renamed to [`run_inline`](Self::run_inline).
    #[deprecated(note = "renamed to `run_inline`")]
    #[must_use]
    pub fn at_once(
        &self,
        request: &Request,
        limits: &ReadLimits,
    ) -> Option<Result<Reply, ReplicaError>> {
        self.run_inline(request, limits)
    }

    /// Renamed to [`run_inline_limited`](Self::run_inline_limited).
    #[deprecated(note = "renamed to `run_inline_limited`")]
    #[must_use]
    pub fn at_once_limited(
        &self,
        request: &Request,
        limits: &ReadLimits,
        concurrency_max: usize,
    ) -> Option<Result<Reply, ReplicaError>> {
        self.run_inline_limited(request, limits, concurrency_max)
    }
}

impl Replica {
    /// Renamed to [`record_internal_error`](Self::record_internal_error).
    #[deprecated(note = "renamed to `record_internal_error`")]
    pub fn failed_inside(&self, what: &str) {
        self.record_internal_error(what);
    }

    /// Renamed to [`internal_error_count`](Self::internal_error_count).
    #[deprecated(note = "renamed to `internal_error_count`")]
    #[must_use]
    pub fn failures_inside(&self) -> u64 {
        self.internal_error_count()
    }

    /// Renamed to [`mode_metadata`](Self::mode_metadata).
    #[deprecated(note = "renamed to `mode_metadata`")]
    #[must_use]
    pub fn mode_side(&self) -> Bytes {
        self.mode_metadata()
    }
}

impl Sink {
    /// Renamed to [`mode_metadata`](Self::mode_metadata).
    #[deprecated(note = "renamed to `mode_metadata`")]
    #[must_use]
    pub fn mode_side(&self) -> &[u8] {
        self.mode_metadata()
    }
}
