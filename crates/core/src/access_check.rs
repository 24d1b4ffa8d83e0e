//! Lets the layer that has authorized a request decide again after that request has waited for a
//! leader.
//!
//! A node that is cut off doesn't learn that a user was removed, and the leader trusts what other
//! nodes forward. The check belongs to the request's task, so that it reaches every such wait
//! without being an argument of every call.

use crate::Term;
use futures_util::future::BoxFuture;
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

tokio::task_local! {
    static CURRENT: Scope;
}

struct Scope {
    check: Option<Arc<dyn AccessCheck>>,
    /// The term of the request's first attempt, or of its last admitted one.
    term: Cell<Option<Term>>,
}

/// The access of one request's client.
pub trait AccessCheck: Send + Sync {
    /// Returns whether the client still has its access after all committed entries. Returns false
    /// if that isn't known within `wait_max`.
    fn is_valid(&self, wait_max: Duration) -> BoxFuture<'_, bool>;
}

/// Runs `request` under `check`.
pub fn scope<F: Future>(
    check: Option<Arc<dyn AccessCheck>>,
    request: F,
) -> impl Future<Output = F::Output> {
    let term = Cell::default();
    CURRENT.scope(Scope { check, term }, request)
}

/// Returns the check of the current request.
#[must_use]
pub fn current() -> Option<Arc<dyn AccessCheck>> {
    CURRENT.try_with(|scope| scope.check.clone()).ok()?
}

/// Returns whether the current request may continue. Otherwise it must give up as at a timeout.
pub async fn passes(wait_max: Duration) -> bool {
    match current() {
        // The check waits for a leader too.
        Some(check) => scope(None, check.is_valid(wait_max)).await,
        None => true,
    }
}

/// Like [`passes`], before an attempt in `term`. Under the leader that the request began with, that
/// needs no check. The request must be in a scope.
pub(crate) async fn passes_in(term: Term, has_leader: bool, wait_max: Duration) -> bool {
    let is_same = CURRENT.with(|scope| scope.term.get().is_none_or(|first| first == term));
    let is_admitted = (is_same && has_leader) || passes(wait_max).await;
    if is_admitted {
        CURRENT.with(|scope| scope.term.set(Some(term)));
    }
    is_admitted
}
