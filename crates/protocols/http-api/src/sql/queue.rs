//! The handler of `/db/execute?queue`, which passes a request to the write queue.

use crate::body_memory::BodyMemory;
use crate::queue::Queued;
use crate::request::{Call, idempotency, parse};
use crate::response::{ApiError, OUTCOME, Response, json, write_outcome_header};
use crate::router::Router;
use crate::sql::durable;
use serde_json::json;
use sqlrep_core::WriteError;
use sqlrep_service::Role;
use sqlrep_sql::Request;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

pub(crate) async fn accept(
    router: &Router,
    call: &Call<'_>,
    body: &[u8],
    reservation: BodyMemory,
) -> Result<Response, ApiError> {
    durable::is_requested(router, call)?;
    let waits = call.params.has("wait");
    let statements = match parse::statements(body, router.api.options.items_max) {
        // With `wait`, a body without statements waits for the requests that are already queued.
        Err(ApiError::BadRequest(why))
            if waits && (why == parse::NO_STATEMENTS || body.trim_ascii().is_empty()) =>
        {
            Vec::new()
        }
        parsed => parsed?,
    };
    let request = Request {
        statements,
        transaction: router.api.options.queue.transaction || call.params.has("transaction"),
        ..Request::default()
    };
    let key = idempotency::from_headers(call)?;
    let database = router.database(call).await?;
    database.check_limits(&request)?;
    if !call.params.has("noleader") && !leader_is_known(router).await {
        return Err(ApiError::NoLeader);
    }
    let until = Instant::now() + router.members_timeout(call);
    let (done, written) = oneshot::channel();
    let queued = Queued {
        number: 0,
        counted: None,
        listing: (!request.statements.is_empty())
            .then(|| database.list_queued(&request, &call.caller))
            .flatten(),
        request,
        key,
        run_max: call.params.duration("db_timeout"),
        bytes: body.len(),
        _reservation: reservation,
        done: waits.then_some(done),
    };
    let target = router.selected(call).await?;
    let number = router
        .queue
        .push(&router.api.admin, target, queued, until)
        .await?;
    let mut body = json!({ "results": [], "sequence_number": number });
    if !waits {
        return Ok(json(body.to_string().into_bytes(), call.pretty()));
    }
    let written = timeout_at(until, written).await;
    let written = written.map_err(|_| ApiError::QueueTimeout)?;
    let stopped = |_| WriteError::Unknown {
        cause: "the node stopped before the queued write had a result".to_owned(),
    };
    let completion = written.map_err(stopped)??;
    if let Some(error) = completion.errors.into_iter().next() {
        body["error"] = error.into();
    }
    let mut response = json(body.to_string().into_bytes(), call.pretty());
    let outcome = write_outcome_header(completion.failed);
    response.headers_mut().insert(OUTCOME, outcome);
    Ok(response)
}

/// A leader keeps its role while it is cut off, and doesn't learn that a user has been removed.
async fn leader_is_known(router: &Router) -> bool {
    let admin = &router.api.admin;
    match admin.role() {
        // This is cheaper than the whole status, but another node would contact the leader.
        Role::Leader => admin.leader(Duration::ZERO).await.is_some(),
        _ => admin.status().leader.is_some(),
    }
}
