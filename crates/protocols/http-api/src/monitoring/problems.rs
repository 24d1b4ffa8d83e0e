//! `/v1/problems`, and the problems that only the HTTP server can see.

use super::activity::{monitor, respond};
use crate::request::Call;
use crate::response::{ApiError, Response};
use crate::router::Router;
use serde_json::json;
use sqlrep_env::Env;
use sqlrep_service::monitor::{Problem, ProblemKind, RecentIncrease};
use std::sync::Arc;

pub(crate) async fn handle(router: &Router, call: &Call<'_>) -> Result<Response, ApiError> {
    let all = monitor(router)?.problems().await;
    let items = all.items.iter().map(|(node, problem)| {
        json!({ "node": node.to_string(), "kind": problem.kind, "message": problem.message })
    });
    Ok(respond(call, "problems", items, &all.missing))
}

/// Returns the problems of this node.
pub(super) fn own(router: &Router) -> Vec<Problem> {
    (router.api.admin.monitor()).map_or_else(Vec::new, |monitor| monitor.own_problems())
}

/// Adds the server's problems to the node's list.
pub(crate) fn register(router: &Arc<Router>) {
    let Some(monitor) = router.api.admin.monitor() else {
        return;
    };
    // The router owns the node's handles, so a strong reference would keep the node alive.
    let (router, queue_failures) = (Arc::downgrade(router), RecentIncrease::default());
    let clock = Env::real().clock;
    monitor.watch(Box::new(move || {
        let Some(router) = router.upgrade() else {
            return Vec::new();
        };
        let options = &router.api.options;
        let acceptor = options.tls.as_ref().map(|tls| &tls.acceptor);
        let expiry = acceptor.and_then(|acceptor| acceptor.expiry_warning(clock.wall()));
        let mut all = Vec::from_iter(expiry.map(|it| ProblemKind::CertificateExpiring.with(it)));
        let reloads = (acceptor.and_then(|it| it.reload_failure()).into_iter())
            .chain(router.authorizer.reload_failures());
        all.extend(reloads.map(|failure| ProblemKind::ReloadFailing.with(failure)));
        if queue_failures.observe(router.queue.counts()[1]) {
            let message = "a queued write failed after it was acknowledged; the log has the error";
            all.push(ProblemKind::QueuedWriteFailed.with(message));
        }
        all
    }));
}
