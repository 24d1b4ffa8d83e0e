//! The handle with which an operator or a client cancels one write.
//!
//! A cancellation never reaches a proposed entry, so it can't make nodes differ.

use crate::WriteError;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::Notify;

/// Follows a write from its caller to the leader's epoch. Clones share their state.
///
/// The leader withdraws a write from its queue by the write's [name](Self::name). After that, the
/// epoch decides whether it can still stop a canceled write.
#[derive(Clone, Debug, Default)]
pub struct Cancellation(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    name: AtomicU64,
    is_canceled: AtomicBool,
    canceled: Notify,
}

impl Cancellation {
    /// Returns the error with which a canceled write leaves the queue. Every release can decode its
    /// variant, and no client retries it.
    #[must_use]
    pub fn withdrawn() -> WriteError {
        let what = "not executed: the request was canceled".to_owned();
        WriteError::Unsupported { what }
    }

    /// Creates the handle of a write that is known as `name` until it has an idempotency key.
    #[must_use]
    pub fn new(name: u64) -> Self {
        let new = Self::default();
        new.rename(name);
        new
    }

    /// Returns the name under which the leader knows the write. All attempts with the same
    /// idempotency key have the same name, on every node.
    #[must_use]
    pub fn name(&self) -> u64 {
        self.0.name.load(Ordering::Relaxed)
    }

    pub(crate) fn rename(&self, name: u64) {
        self.0.name.store(name, Ordering::Relaxed);
    }

    /// Asks for the write to be stopped.
    pub fn cancel(&self) {
        self.0.is_canceled.store(true, Ordering::Release);
        self.0.canceled.notify_waiters();
    }

    /// Returns whether [`cancel`](Self::cancel) has been called.
    #[must_use]
    pub fn is_canceled(&self) -> bool {
        self.0.is_canceled.load(Ordering::Acquire)
    }

    /// Waits until [`cancel`](Self::cancel) has been called.
    pub async fn canceled(&self) {
        // The future receives every notification from its creation on.
        let notified = pin!(self.0.canceled.notified());
        if !self.is_canceled() {
            notified.await;
        }
    }
}
