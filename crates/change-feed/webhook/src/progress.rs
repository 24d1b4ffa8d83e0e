//! The state of the delivery, which is published as a [`WebhookStatus`] whenever it changes.

use crate::Webhook;
use sqlrep_changes::Cursor;
use sqlrep_env::{Clock, Lock, UnixMillis};
use sqlrep_service::{ChangeFeed, WebhookStatus};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

/// The state that is valid for one period of leadership.
#[derive(Default)]
pub(crate) struct Term {
    /// The cursor up to which the endpoint has accepted every event.
    pub(crate) delivered: Option<Cursor>,
    /// The time of the oldest undelivered event.
    pub(crate) oldest: Option<UnixMillis>,
    /// When the request that is in flight was started.
    pub(crate) request_started: Option<Instant>,
    /// Whether the node is shutting down or has lost leadership, and must not start a request.
    pub(crate) is_ending: bool,
    pub(crate) request_failure: Option<String>,
    pub(crate) feed_failure: Option<String>,
}

pub(crate) struct State {
    /// The counters and the fields that describe the configuration. The rest is derived.
    pub(crate) status: WebhookStatus,
    pub(crate) term: Term,
    /// Why the leader doesn't deliver. It is shown only while this node doesn't deliver either.
    pub(crate) leader_failure: Option<String>,
}

pub(crate) struct Progress {
    pub(crate) feed: Arc<dyn ChangeFeed>,
    pub(crate) clock: Arc<dyn Clock>,
    state: Lock<State>,
}

impl Progress {
    pub(crate) fn new(webhook: &Webhook, feed: Arc<dyn ChangeFeed>, clock: Arc<dyn Clock>) -> Self {
        let mut status = WebhookStatus::default();
        status.endpoint = webhook.endpoint.to_string();
        status.service_id.clone_from(&webhook.service_id);
        feed.report_webhook(status.clone());
        let state = State {
            status,
            term: Term::default(),
            leader_failure: None,
        };
        Self {
            feed,
            clock,
            state: Lock::new(state),
        }
    }

    /// Locks the state, for access that doesn't affect the status.
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns the time since `time`, or zero if that is in the future.
    pub(crate) fn age(&self, time: UnixMillis) -> Duration {
        Duration::from_millis(self.clock.wall().0.saturating_sub(time.0))
    }

    /// Changes the state, and publishes the resulting status.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut guard = self.lock();
        let result = change(&mut guard);
        let State {
            status,
            term,
            leader_failure,
        } = &mut *guard;
        if let Some(delivered) = term.delivered {
            status.delivered_index = delivered.position.index;
        }
        status.lag = term.oldest.map_or(Duration::ZERO, |time| self.age(time));
        status.failure = match status.is_leader {
            true => term.request_failure.clone().or(term.feed_failure.clone()),
            false => leader_failure.clone(),
        };
        self.feed.report_webhook(status.clone());
        result
    }
}

/// Stores the current failure, and logs it if it differs from the previous one.
pub(crate) fn set_failure(stored: &mut Option<String>, failure: Option<String>) {
    match (&*stored, &failure) {
        (previous, Some(error)) if *previous != failure => {
            tracing::warn!(%error, "webhook delivery failed; retrying");
        }
        (Some(_), None) => tracing::warn!("webhook delivery has recovered"),
        _ => {}
    }
    *stored = failure;
}
